//! Implements `rekindle check FILE.scr`, which reports whether the runtime accepts the file's protocols, and its `--fix` flag.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use rekindle_console::protocols::{self, InvalidProtocol};
use rekindle_console::terminal::output::{Output, Tone, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_protocol::Program;
use rekindle_protocol::advice::OnDemandFix;
use rekindle_protocol::diagnostics::{Colour, Located, Report, Severity};
use serde::Serialize;

use crate::args::apps::Check;

#[derive(Serialize)]
struct Checked<'a> {
    file: &'a Path,
    passed: bool,
    /// The valid protocols.
    protocols: Vec<String>,
    errors: Vec<Located>,
    /// Warnings and notes.
    warnings: Vec<Located>,
    /// The roles that `--fix` has declared `on demand`.
    fixed: Vec<String>,
}

pub(super) const NO_FIX: &str = "note: `--fix` cannot repair this: it only declares roles `on demand`, in a .scr file";

/// The verdict on all protocols of a file.
#[derive(Default)]
struct Judged {
    report: Report,
    valid: Vec<String>,
    /// The edit for the first protocol that has one.
    fix: Option<OnDemandFix>,
    /// Roles with which an invalid protocol would be valid if they were external.
    external: Vec<String>,
}

pub(super) fn run(args: &Check, output: &Output) -> Result<ExitCode> {
    let mut fixed = Vec::new();
    let mut judged = judge(args)?;
    while let Some(fix) = judged.fix.take().filter(|_| args.fix) {
        apply(&args.file, &fix)?;
        fixed.extend(fix.roles);
        judged = judge(args)?;
    }
    let Judged { report, valid, external, .. } = judged;
    let passed = !report.has_errors();
    if args.fix && !passed {
        say(NO_FIX);
    }
    let (errors, warnings) = report.located().into_iter().partition(|finding| finding.severity == Severity::Error);
    let checked = Checked { file: &args.file, passed, protocols: valid, errors, warnings, fixed };
    output.value(&checked, |_| {
        let mut text = report.render(if output.colour() { Colour::On } else { Colour::Off });
        if !external.is_empty() {
            let flags = external.join(" --external ");
            text +=
                &format!("note: it is valid if an app declares external roles; check that with --external {flags}\n");
            let declarations = external.join(" external` and `role ");
            text += &format!("hint: to declare that for every service, write `role {declarations} external`\n");
        }
        let verdict = if passed { output.paint(Tone::Good, "valid") } else { output.paint(Tone::Bad, "invalid") };
        text + &format!("{}: {verdict}", shown(&args.file.to_string_lossy()))
    })?;
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn judge(args: &Check) -> Result<Judged> {
    let program = match protocols::read(&args.file, &args.include)? {
        Ok(program) => program,
        Err(report) => return Ok(Judged { report, ..Judged::default() }),
    };
    let protocols: Vec<_> = program.protocols().filter(|protocol| !protocol.aux).collect();
    let is_role = |name: &&String| protocols.iter().any(|protocol| protocol.roles.contains(name));
    if let Some(name) = args.external.iter().find(|name| !is_role(name)) {
        bail!("--external: {} has no role `{}`", shown(&args.file.to_string_lossy()), shown(name));
    }
    let mut judged = Judged::default();
    let mut findings = program.warnings().diagnostics;
    if protocols.is_empty() {
        findings.extend(program.compile(None).err().into_iter().flat_map(|report| report.diagnostics));
    }
    for protocol in &protocols {
        let has_code = |role: &&String| !args.external.contains(role) && !protocol.external.contains(role);
        let with_code = protocol.roles.iter().filter(has_code).cloned().collect();
        let own = sized(&program, &protocol.name, args, protocols.len() > 1);
        let own = own.with_external(args.external.clone()).with_code_for(with_code);
        match protocols::compile(&own, Some(&protocol.name)) {
            Ok(releases) => {
                findings.extend(releases.notes.diagnostics);
                judged.valid.push(protocol.name.clone());
            }
            Err(InvalidProtocol { report, fix, .. }) => {
                findings.extend(report.diagnostics);
                if fix.is_none() && args.external.is_empty() {
                    judged.external.extend(protocols::needed_external_roles(&own, protocol).unwrap_or_default());
                }
                judged.fix = judged.fix.or(fix.map(|fix| *fix));
            }
        }
    }
    Ok(Judged { report: Report::new(findings, program.sources().to_vec()), ..judged })
}

/// Sets the sizes. Among several protocols, each gets only those of its own families.
fn sized(program: &Program, protocol: &str, args: &Check, has_others: bool) -> Program {
    let families = program.families(Some(protocol));
    let mut sizes = args.sizes.by_family();
    sizes.retain(|name, _| !has_others || families.iter().any(|family| family.name == *name));
    program.clone().with_sizes(sizes)
}

pub(super) fn apply(file: &Path, fix: &OnDemandFix) -> Result<()> {
    let name = shown(&file.to_string_lossy());
    rekindle_files::rewrite(file, &fix.text, rekindle_files::UserFile::Source)
        .with_context(|| format!("cannot write {name}"))?;
    say(&format!("fixed {name}: declared `{}` on demand", fix.roles.join("`, `")));
    Ok(())
}
