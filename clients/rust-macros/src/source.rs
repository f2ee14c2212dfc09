//! Reads a protocol, and checks it as the deployment of an app does.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use rekindle_protocol::diagnostics::Report;
use rekindle_protocol::network::Network;
use rekindle_protocol::program::DeclaredSize;
use rekindle_protocol::{Program, load};
use syn::{Error, LitStr, Result};

use crate::arguments::Arguments;

/// How many larger sizes of each family are compared with the typical one.
const LARGER_SIZES: u16 = 2;

/// A protocol that an app can run.
pub(crate) struct Source {
    /// The paths of the program's sources are relative to it, as in a revision.
    pub(crate) directory: PathBuf,
    pub(crate) program: Program,
    /// The protocol's outline at the typical sizes of its families.
    pub(crate) network: Network,
    /// The protocol at other sizes, since each session chooses its own.
    pub(crate) resized: Vec<Network>,
    /// The roles and families that get types.
    pub(crate) roles: Vec<String>,
}

impl Source {
    pub(crate) fn compile(arguments: &Arguments) -> Result<Self> {
        let file = arguments.file.value();
        let error = |message: String| Error::new(arguments.file.span(), message);
        let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
        let main = fs::canonicalize(package.join(&file)).map_err(|cause| {
            error(format!("cannot read `{file}`: {cause}\nhint: the path is relative to Cargo.toml"))
        })?;
        crate::text::read(&main).map_err(|cause| error(format!("cannot read `{file}`: {cause}")))?;
        let directory = main.with_file_name("");
        let invalid = |report| error(explain(report, &directory));
        let mut read = |path: &str| crate::text::read(&directory.join(path)).ok();
        let program = load(&main.file_name().unwrap_or_default().to_string_lossy(), &[], &mut read).map_err(invalid)?;

        let global = arguments.global.as_ref().map(LitStr::value);
        let global = global.as_deref();
        let candidates =
            program.protocols().filter(|protocol| global.map_or(!protocol.aux, |name| protocol.name == name));
        let (declared, external) = match &candidates.collect::<Vec<_>>()[..] {
            // The checker reports this.
            [] => (Vec::new(), Vec::new()),
            [protocol] => {
                check_roles(arguments, &protocol.roles)?;
                (protocol.roles.clone(), protocol.external.clone())
            }
            [first, ..] => {
                return Err(error(format!(
                    "`{file}` has several protocols\nhint: select one, as in `global = {}`",
                    first.name
                )));
            }
        };
        let (external, mut roles): (Vec<_>, Vec<_>) =
            declared.into_iter().partition(|role| lists(&arguments.external, role) || external.contains(role));
        let program = program.with_code_for(roles.clone()).with_external(external);
        roles.retain(|role| arguments.roles.as_ref().is_none_or(|selected| lists(selected, role)));

        let sizes = program.typical_sizes(global).unwrap_or_default();
        let network =
            program.outline(global, &sizes).map_err(|report| match program.on_demand_fix(global, &sizes) {
                Some(fix) => invalid(fix.explain(report)),
                None => invalid(report),
            })?;
        let resized = resized(&program, global, &sizes);
        Ok(Source { directory, program, network, resized, roles })
    }
}

/// The checker's diagnostics, with paths that an editor can open.
fn explain(mut report: Report, directory: &Path) -> String {
    for source in &mut report.sources {
        source.path = directory.join(&source.path).display().to_string();
    }
    format!("the protocol is invalid\n\n{}", report.to_string().trim_end())
}

fn lists(names: &[LitStr], role: &str) -> bool {
    names.iter().any(|name| name.value() == role)
}

fn check_roles(arguments: &Arguments, declared: &[String]) -> Result<()> {
    let named: Vec<LitStr> = arguments.external.iter().chain(arguments.roles.iter().flatten()).cloned().collect();
    for (position, name) in named.iter().enumerate() {
        let role = name.value();
        if !declared.contains(&role) {
            let message = format!("the protocol has no role `{role}`\nhint: its roles are {}", declared.join(", "));
            return Err(Error::new(name.span(), message));
        }
        if lists(&named[..position], &role) {
            return Err(Error::new(name.span(), format!("the role `{role}` is listed twice")));
        }
    }
    Ok(())
}

/// Raises one size parameter at a time. Omits the sizes at which the protocol is invalid, because no session can have them.
fn resized(program: &Program, global: Option<&str>, typical: &BTreeMap<String, u16>) -> Vec<Network> {
    let mut parameters: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for family in program.families(global) {
        if let DeclaredSize::Parameter(parameter) = family.size {
            parameters.entry(parameter).or_default().push(family.name);
        }
    }
    let mut networks = Vec::new();
    for families in parameters.values() {
        let mut sizes = typical.clone();
        for _ in 0..LARGER_SIZES {
            sizes.iter_mut().filter(|(family, _)| families.contains(family)).for_each(|(_, size)| *size += 1);
            networks.extend(program.outline(global, &sizes).ok());
        }
    }
    networks
}
