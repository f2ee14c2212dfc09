//! Reads protocol files and their imports from disk for the protocol compiler, which itself does no I/O. For a protocol that an app cannot
//! run, it renders the diagnostics and searches for a fix.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rekindle_protocol::Releases;
use rekindle_protocol::advice::OnDemandFix;
use rekindle_protocol::diagnostics::{Colour, Located, Report};
use rekindle_protocol::program::{Dialect, Program, ProtocolSummary, load_as};

/// Size limit for a module file. The cluster would refuse to register a larger one anyway.
const MAX_MODULE_BYTES: u64 = 16 << 20;

/// Bounds a search for advice, in which each attempt repeats the whole check.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// External roles are tried alone and in pairs, if the protocol has at most so many roles.
const MAX_SEARCHED_ROLES: usize = 6;

/// Reads a module and all that it imports.
///
/// The outer error is about the file itself, the inner one about its content.
pub fn read(file: &Path, include: &[PathBuf]) -> Result<Result<Program, Report>> {
    read_as(Dialect::Lenient, file, include)
}

/// Like [`read`], in a dialect.
pub fn read_as(dialect: Dialect, file: &Path, include: &[PathBuf]) -> Result<Result<Program, Report>> {
    let main = utf8(file)?;
    let include = include.iter().map(|folder| utf8(folder)).collect::<Result<Vec<_>>>()?;
    // The main file must exist and be text. Missing imports are reported by the front end.
    module(&main).with_context(|| format!("cannot read the protocol {}", file.display()))?;
    let mut unreadable = None;
    let loaded = load_as(dialect, &main, &include, &mut |path| match module(path) {
        Ok(text) => Some(text),
        Err(error) => {
            if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::PermissionDenied | ErrorKind::FileTooLarge) {
                unreadable = Some(anyhow::Error::new(error).context(format!("cannot read the imported module {path}")));
            }
            None
        }
    });
    // The front end would report such a module as not found.
    unreadable.filter(|_| loaded.is_err()).map_or(Ok(loaded), Err)
}

/// The text of a module.
pub fn module(path: &str) -> std::io::Result<String> {
    rekindle_files::read_document(Path::new(path), MAX_MODULE_BYTES)
}

/// The path as a string. Paths are sent over the wire, so they must be UTF-8.
fn utf8(path: &Path) -> Result<String> {
    path.to_str().map(str::to_owned).with_context(|| format!("the path {} is not UTF-8", path.display()))
}

/// The sizes at which an app is checked. A family without a size gets one when a session starts, so a typical one stands for it.
pub fn checked_sizes(program: &Program, protocol: Option<&str>) -> BTreeMap<String, u16> {
    program.typical_sizes(protocol).into_iter().flatten().chain(program.sizes().clone()).collect()
}

/// Compiles a protocol as the runtime does, with its patches on and off.
pub fn compile(program: &Program, protocol: Option<&str>) -> Result<Releases, InvalidProtocol> {
    program.compile_releases(protocol, &checked_sizes(program, protocol)).map_err(|report| {
        let fix = on_demand_fix(program, protocol);
        let report = if let Some(fix) = &fix { fix.explain(report) } else { report };
        InvalidProtocol { report, fix: fix.map(Box::new), file: PathBuf::new() }
    })
}

/// The edit after which the runtime accepts a protocol, if one is found in time.
pub fn on_demand_fix(program: &Program, protocol: Option<&str>) -> Option<OnDemandFix> {
    time_limited(program).on_demand_fix(protocol, &checked_sizes(program, protocol))
}

/// A copy whose search for an edit gives up after a while.
pub(crate) fn time_limited(program: &Program) -> Program {
    let started = Instant::now();
    program.clone().with_continue_check(move || started.elapsed() < SEARCH_TIMEOUT)
}

/// The fewest roles that an app must declare external to run a protocol, if they are found in time. An app needs one role with code.
pub fn needed_external_roles(program: &Program, protocol: &ProtocolSummary) -> Option<Vec<String>> {
    let ProtocolSummary { name, roles, .. } = protocol;
    let mut sets = vec![Vec::new()];
    if roles.len() <= MAX_SEARCHED_ROLES {
        sets.extend(roles.iter().map(|role| vec![role.clone()]));
        for (at, first) in roles.iter().enumerate().filter(|_| roles.len() > 2) {
            sets.extend(roles[at + 1..].iter().map(|second| vec![first.clone(), second.clone()]));
        }
    }
    let started = Instant::now();
    let has_time = move || started.elapsed() < SEARCH_TIMEOUT;
    let sizes = checked_sizes(program, Some(name));
    sets.into_iter().find(|external| {
        let with_code = roles
            .iter()
            .filter(|role| !external.contains(role) && !protocol.external.contains(role))
            .cloned()
            .collect();
        let app = program.clone().with_continue_check(has_time).with_external(external.clone());
        has_time() && app.with_code_for(with_code).compile_releases(Some(name), &sizes).is_ok() && has_time()
    })
}

/// The error for an invalid protocol. It displays every diagnostic.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.render(false))]
pub struct InvalidProtocol {
    pub report: Report,
    /// The edit that would make it valid.
    pub fix: Option<Box<OnDemandFix>>,
    /// The file to which the edit applies, if the protocol is an app's.
    pub file: PathBuf,
}

impl InvalidProtocol {
    /// The findings with their locations, for JSON output.
    pub fn located(&self) -> Vec<Located> {
        self.report.located()
    }

    /// Renders the findings, with or without colour.
    pub fn render(&self, colour: bool) -> String {
        self.report.render(if colour { Colour::On } else { Colour::Off })
    }
}

/// A report as an error.
pub fn invalid(report: Report) -> anyhow::Error {
    anyhow::Error::new(InvalidProtocol { report, fix: None, file: PathBuf::new() })
}
