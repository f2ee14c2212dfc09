//! Implements `rekindle check`, which checks an app's protocols and lints its roles' code, and prints the same warnings in other commands.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, anyhow, bail};
use rekindle_console::apps::app_file::{self, AppFile, is_app_file};
use rekindle_console::apps::lint::{Finding, Lint, Report};
use rekindle_console::exit;
use rekindle_console::protocols::InvalidProtocol;
use rekindle_console::terminal::output::{Output, Tone, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_model::printable;
use rekindle_node::apps::service_revision;
use rekindle_protocol::Releases;
use rekindle_protocol::diagnostics::Colour;
use rekindle_protocol::network::Network;
use serde::Serialize;
use serde_json::{Map, Value};

use super::protocol_check;
use crate::args::apps::Check;
use crate::commands::block_on;

const FINDING_CHARS: usize = 2_000;

#[derive(Serialize)]
struct Checked<'a> {
    app: String,
    passed: bool,
    /// All are valid, or the app would not have loaded.
    protocols: Vec<String>,
    #[serde(flatten)]
    report: &'a Report,
    /// The roles whose code the lint has not read.
    unchecked: Vec<String>,
    /// The roles that the app leaves to other services.
    undeclared: Vec<String>,
    /// Such as for an empty branch. As for a protocol alone, they do not fail the check.
    protocol_warnings: String,
}

pub(crate) fn run(args: &Check, output: &Output) -> Result<ExitCode> {
    if rekindle_files::has_extension(&args.file, "scr") {
        return protocol_check::run(args, output);
    }
    if args.file.exists() && !is_app_file(&args.file) {
        return Err(exit::usage(
            "`check` takes a protocol (.scr) or an app file, such as app.py\nhint: `rekindle protocol check` takes a deployment file",
        ));
    }
    if !(args.external.is_empty() && args.include.is_empty() && args.sizes.size.is_empty()) {
        return Err(exit::usage(
            "--external, --include and --size apply only to a protocol (.scr); an app declares these itself",
        ));
    }
    let app = read(args)?;
    let checked = judge(&app)?;
    if let Some(failure) = &app.description.lint.failure {
        bail!("cannot check the roles: {failure}");
    }
    output.value(&checked, |checked| text(checked, output))?;
    Ok(if checked.passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Loads the app. With `--fix`, it first edits each protocol that needs it.
fn read(args: &Check) -> Result<AppFile> {
    let mut written = BTreeSet::new();
    loop {
        let app = block_on(AppFile::read_local(&args.file, &args.env, Lint::Full));
        match app.as_ref().err().and_then(anyhow::Error::downcast_ref) {
            Some(InvalidProtocol { fix: Some(fix), file, .. }) if args.fix && written.insert(fix.text.clone()) => {
                protocol_check::apply(file, fix)?;
            }
            Some(InvalidProtocol { .. }) if args.fix => return app.inspect_err(|_| say(protocol_check::NO_FIX)),
            _ => return app,
        }
    }
}

/// Validates the manifest as a node does, and lists the roles that the lint has left out.
fn judge(app: &AppFile) -> Result<Checked<'_>> {
    let request = app.in_place()?;
    let manifest: Value = serde_json::from_str(&request.manifest)?;
    let workflows = manifest["workflows"].as_object().into_iter().flat_map(Map::values);
    let declared = workflows.chain([&manifest]).filter_map(|keys| keys["roles"].as_object());
    let own: BTreeSet<String> = declared.flat_map(Map::keys).cloned().collect();
    let revision = service_revision(&request.manifest, &own, |path| request.sources.get(path).cloned());
    let revision = revision.map_err(|error| anyhow!(error))?;
    let mut specs: Vec<_> = revision.workflows.values().map(|workflow| &*workflow.0).collect();
    if specs.is_empty() {
        specs.push(&revision);
    }

    let (mut protocols, mut unchecked, mut undeclared) = (Vec::new(), Vec::new(), Vec::new());
    let mut protocol_warnings = String::new();
    for spec in specs {
        let keys = manifest["workflows"].get(&spec.workflow).unwrap_or(&manifest);
        if keys["protocol"].is_null() {
            continue;
        }
        protocols.push(spec.network.name.clone());
        let (program, name) = (spec.source.load(), spec.source.global_protocol.as_deref());
        let releases = program
            .and_then(|it| it.with_external(spec.external_roles()).compile_releases(name, &spec.network.sizes()));
        protocol_warnings.extend(releases.map(|it| it.notes.render(Colour::Off)));
        for role in spec.network.declared() {
            let name = if spec.workflow.is_empty() { role.to_owned() } else { format!("{}.{role}", spec.workflow) };
            match keys["roles"].get(role) {
                None if !spec.is_external(role) => undeclared.push(name),
                Some(settings) if settings["external"] != true && !app.description.lint.covers(&name) => {
                    unchecked.push(name);
                }
                _ => {}
            }
        }
    }
    let passed = app.description.lint.warnings.iter().all(|finding| finding.advisory);
    let report = &app.description.lint;
    Ok(Checked { app: revision.app, passed, protocols, report, unchecked, undeclared, protocol_warnings })
}

fn text(checked: &Checked<'_>, output: &Output) -> String {
    let Report { warnings, followed, not_followed, .. } = checked.report;
    let warning = output.paint(Tone::Change, "warning:");
    let mut lines: Vec<String> = warnings.iter().map(|finding| labelled(&warning, finding)).collect();
    lines.extend(not_followed.iter().map(|finding| labelled("note:", finding)));
    let lists = [
        ("note: not checked, because the check reads only your Python roles", &checked.unchecked),
        ("note: not declared, so another service must serve them", &checked.undeclared),
        ("valid protocols", &checked.protocols),
        ("followed roles", followed),
    ];
    for (title, names) in lists.into_iter().filter(|(_, names)| !names.is_empty()) {
        lines.push(format!("{title}: {}", printable::lines(&names.join(", "), FINDING_CHARS)));
    }
    let verdict = match warnings.len() {
        0 if checked.protocols.is_empty() => output.paint(Tone::Good, "no protocol to check"),
        0 if !checked.protocol_warnings.is_empty() => {
            output.paint(Tone::Change, "no warnings, except for its protocol")
        }
        0 => output.paint(Tone::Good, "no warnings"),
        1 => output.paint(Tone::Bad, "1 warning"),
        count => output.paint(Tone::Bad, format!("{count} warnings")),
    };
    lines.push(format!("app {}: {verdict}", shown(&checked.app)));
    checked.protocol_warnings.clone() + &lines.join("\n")
}

fn labelled(label: &str, finding: &Finding) -> String {
    format!("{label} {}", printable::lines(&finding.text, FINDING_CHARS))
}

/// Prints an app's warnings to standard error.
pub(crate) fn warn(app: &AppFile, output: &Output) {
    for finding in &app.description.lint.warnings {
        say(&labelled(&output.paint_error(Tone::Change, "warning:"), finding));
    }
}

/// `rekindle stand-in networks`, from which the lint gets the state machines.
pub(in crate::commands) fn print_networks(directory: &Path) -> Result<ExitCode> {
    #[derive(Serialize)]
    struct Printed {
        #[serde(flatten)]
        newest: Network,
        /// With some patches off.
        older: Vec<Network>,
    }
    let networks = app_file::networks(directory, &std::io::read_to_string(std::io::stdin())?)?;
    let printed = |(name, Releases { newest, older, .. })| (name, Printed { newest, older });
    let networks: BTreeMap<String, Printed> = networks.into_iter().map(printed).collect();
    let mut stdout = std::io::stdout().lock();
    serde_json::to_writer(&mut stdout, &networks)?;
    stdout.flush()?;
    Ok(ExitCode::SUCCESS)
}
