//! Implements `rekindle protocol check`, which validates protocols, and `protocol explain`, which describes a diagnostic's code.

mod runtime;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow};
use rekindle_console::apps::app_file::AppFile;
use rekindle_console::deployment::DeploymentFile;
use rekindle_console::preflight::{self, Warning};
use rekindle_console::terminal::output::{Output, Tone};
use rekindle_console::{exit, protocols};
use rekindle_model::printable;
use rekindle_node::apps::local_revision;
use rekindle_protocol::check::{Accepted, CheckOptions, Method, Verdict, sizes_text};
use rekindle_protocol::code::Code;
use rekindle_protocol::corpus::{self, CorpusReport};
use rekindle_protocol::diagnostics::{Colour, Diagnostic, Located, Report, Severity, SourceFile, Span};
use rekindle_protocol::explain::Explanation;
use rekindle_protocol::program::{Dialect, Program};
use serde::Serialize;

use self::runtime::{RunsAsApp, SecondOpinion};
use crate::args::{Deny, ProtocolCheck};
use crate::commands::block_on;

/// Maximum size of a manifest or a baseline.
const MAX_LIST_BYTES: u64 = 16 << 20;

pub(super) fn run(args: &ProtocolCheck, output: &Output) -> Result<ExitCode> {
    if let Some(manifest) = &args.corpus {
        return against_corpus(manifest, args.baseline.as_deref(), output);
    }
    let mut all_valid = true;
    for file in &args.files {
        let deployed = rekindle_files::has_extension(file, "toml");
        all_valid &= if deployed { check_deployment(file, args, output)? } else { check(file, args, output)? };
    }
    Ok(if all_valid { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[derive(Serialize)]
struct FileVerdict {
    file: PathBuf,
    verdict: &'static str,
    errors: Vec<Located>,
    /// Warnings and notes.
    warnings: Vec<Located>,
    /// The valid protocols, each with the method that validated it.
    accepted: Vec<Accepted>,
    /// The valid protocols that exceed a cluster's limits, with the reason.
    not_run: Vec<NotRun>,
    /// The invalid protocols that an app can run nevertheless.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    runs_as_app: Vec<RunsAsApp>,
    /// The number of errors beyond those listed.
    more_errors: usize,
    /// The number of warnings and notes beyond those listed.
    more_warnings: usize,
}

/// A valid protocol that exceeds a cluster's limits.
#[derive(Serialize)]
struct NotRun {
    protocol: String,
    why: String,
}

/// The valid protocols that `run` would reject for their size.
fn not_run(program: &Program, accepted: &[Accepted]) -> Vec<NotRun> {
    let refused = |accepted: &Accepted| {
        let image = program.compile(Some(&accepted.protocol)).ok()?;
        let why = rekindle_model::import::image::check(&image).err()?.to_string();
        Some(NotRun { protocol: accepted.protocol.clone(), why })
    };
    accepted.iter().filter_map(refused).collect()
}

fn check(file: &Path, args: &ProtocolCheck, output: &Output) -> Result<bool> {
    let options = CheckOptions { fair: args.fair, complete: args.complete };
    let dialect = if args.strict { Dialect::Strict } else { Dialect::Lenient };
    let mut opinion = SecondOpinion::default();
    let (Verdict { mut report, accepted }, not_run) = match protocols::read_as(dialect, file, &args.include) {
        Ok(Ok(program)) => {
            let program = program.with_sizes(args.sizes.by_family());
            let mut verdict = program.verdict(options);
            let not_run = not_run(&program, &verdict.accepted);
            opinion = SecondOpinion::of(&program, &verdict.accepted, &mut verdict.report);
            (verdict, not_run)
        }
        Ok(Err(report)) => {
            if let Ok(Ok(lenient)) = protocols::read(file, &args.include) {
                opinion = SecondOpinion::of(&lenient.with_sizes(args.sizes.by_family()), &[], &mut Report::default());
            }
            (Verdict { report, accepted: Vec::new() }, Vec::new())
        }
        // An unreadable file does not stop the other files from being checked.
        Err(error) => (Verdict { report: unreadable(file, &error), accepted: Vec::new() }, Vec::new()),
    };
    if args.deny == Some(Deny::Warnings) {
        report = report.deny_warnings();
    }
    let valid = !report.has_errors() && (not_run.is_empty() || args.deny != Some(Deny::Warnings));
    let (errors, warnings): (Vec<_>, Vec<_>) =
        report.located().into_iter().partition(|finding| finding.severity == Severity::Error);
    let more_errors = report.count(Severity::Error) - errors.len();
    let reservation = if not_run.is_empty() { opinion.reservation() } else { "" };
    let verdict = FileVerdict {
        file: file.to_owned(),
        verdict: if valid { "valid" } else { "invalid" },
        more_errors,
        more_warnings: report.more() - more_errors,
        errors,
        warnings,
        accepted,
        not_run,
        runs_as_app: opinion.runs_as_app,
    };
    output.value(&verdict, |verdict| text(verdict, &report, reservation, output))?;
    Ok(valid)
}

/// Checks whether a deployment file would run: the file, its protocol, their consistency, and a cluster's limits.
fn check_deployment(file: &Path, args: &ProtocolCheck, output: &Output) -> Result<bool> {
    #[derive(Serialize)]
    struct DeploymentVerdict<'a> {
        file: &'a Path,
        verdict: &'static str,
        error: Option<String>,
        warnings: Vec<Warning>,
    }
    let checked = block_on(deployment_warnings(file, &args.sizes.by_family()));
    let (error, warnings) = match checked {
        Ok(warnings) => (None, warnings),
        Err(error) => (Some(exit::bounded(&format!("{error:#}"))), Vec::new()),
    };
    let valid = error.is_none() && (warnings.is_empty() || args.deny != Some(Deny::Warnings));
    let verdict = DeploymentVerdict { file, verdict: if valid { "valid" } else { "invalid" }, error, warnings };
    output.value(&verdict, |verdict| {
        let tone = if valid { Tone::Good } else { Tone::Bad };
        let mut text: String = verdict.warnings.iter().map(|warning| warning.text(output) + "\n").collect();
        text.extend(
            verdict.error.iter().map(|error| {
                format!("{} {}\n", output.paint(Tone::Bad, "error:"), printable::lines(error, usize::MAX))
            }),
        );
        text + &format!("{}: {}", file.display(), output.paint(tone, verdict.verdict))
    })?;
    Ok(valid)
}

async fn deployment_warnings(path: &Path, sizes: &BTreeMap<String, u16>) -> Result<Vec<Warning>> {
    let file = DeploymentFile::read(path)?;
    let app = AppFile::read(path).await?;
    let request = app.in_place()?;
    local_revision(&request.manifest, |path| request.sources.get(path).cloned()).map_err(|error| anyhow!(error))?;
    if !sizes.is_empty() {
        let program = file.program(app.directory(), sizes)?;
        program.compile_network(file.name.as_deref(), program.sizes()).map_err(protocols::invalid)?;
    }
    Ok([preflight::history(&app, path, sizes)?, preflight::programs(&app)?].concat())
}

fn unreadable(file: &Path, error: &anyhow::Error) -> Report {
    let finding = Diagnostic::new(Code::ImportNotFound, Span::default(), exit::bounded(&format!("{error:#}")));
    let source = SourceFile { path: file.display().to_string(), text: String::new() };
    Report::new(vec![finding], vec![source])
}

fn text(verdict: &FileVerdict, report: &Report, reservation: &str, output: &Output) -> String {
    let file = verdict.file.display();
    let mut text = report.render(if output.colour() { Colour::On } else { Colour::Off });
    for NotRun { protocol, why } in &verdict.not_run {
        let warning = output.paint(Tone::Change, "warning:");
        text.push_str(&format!("{warning} protocol `{protocol}` cannot be run: {why}\n"));
    }
    if verdict.verdict == "invalid" {
        text.extend(verdict.runs_as_app.iter().map(RunsAsApp::note));
        text.push_str(&format!("{file}: {}{reservation}", output.paint(Tone::Bad, "invalid")));
        return text;
    }
    text.push_str(&format!("{file}: {}", output.paint(Tone::Good, "valid")));
    for accepted in verdict.accepted.iter().filter(|accepted| !accepted.sizes.is_empty()) {
        let sizes: Vec<String> = accepted.sizes.iter().map(sizes_text).collect();
        let how = format!("  {}: checked with {}", accepted.protocol, sizes.join(", "));
        text.push_str(&format!("\n{}", output.paint(Tone::Dim, how)));
    }
    for accepted in verdict.accepted.iter().filter(|accepted| accepted.method == Method::Implementability) {
        let how = format!("  {}: accepted by the complete check", accepted.protocol);
        text.push_str(&format!("\n{}", output.paint(Tone::Dim, how)));
    }
    text
}

/// Explains an error code.
pub(super) fn explain(code: &str, output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct Explained {
        code: &'static str,
        kind: &'static str,
        rule: &'static str,
        bad: &'static str,
        good: &'static str,
        why: &'static str,
    }
    let known = Code::parse(&code.to_ascii_uppercase()).with_context(|| {
        format!("no error code `{code}`\nhint: codes look like S012; errors of `protocol check` show theirs")
    })?;
    let Explanation { rule, bad, good, why } = known.explanation();
    let explained = Explained { code: known.as_str(), kind: known.kind(), rule, bad, good, why };
    output.value(&explained, |_| known.explain())
}

#[derive(Serialize)]
struct Agreement {
    cases: usize,
    agreed: usize,
    disagreed: usize,
    disagreements: Vec<Disagreement>,
    /// Disagreements that the baseline does not have.
    new: Vec<String>,
}

#[derive(Serialize)]
struct Disagreement {
    path: String,
    expected: String,
    got: String,
}

fn against_corpus(manifest: &Path, baseline: Option<&Path>, output: &Output) -> Result<ExitCode> {
    let text = rekindle_files::read_document(manifest, MAX_LIST_BYTES)
        .with_context(|| format!("cannot read {}", manifest.display()))?;
    let root = manifest.parent().unwrap_or(Path::new("")).to_str().context("the path of the corpus is not UTF-8")?;
    let root = if root.is_empty() { "." } else { root };
    let report = corpus::run(&text, root, &mut |path| protocols::module(path).ok());
    let known = baseline.map(known_disagreements).transpose()?.unwrap_or_default();
    let agreement = Agreement::new(report, &known);
    output.value(&agreement, |agreement| agreement_text(agreement, output))?;
    Ok(if agreement.new.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Paths at the start of the lines of a list; lines that start with `#` are comments.
fn known_disagreements(list: &Path) -> Result<BTreeSet<String>> {
    let text = rekindle_files::read_document(list, MAX_LIST_BYTES)
        .with_context(|| format!("cannot read {}", list.display()))?;
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    Ok(lines.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect())
}

impl Agreement {
    fn new(report: CorpusReport, known: &BTreeSet<String>) -> Self {
        let (cases, agreed) = (report.total, report.agreed());
        let disagreements = report.disagreements.into_iter().map(|case| Disagreement {
            path: case.path,
            expected: case.expected,
            got: case.got,
        });
        let disagreements: Vec<_> = disagreements.collect();
        let new = disagreements.iter().map(|case| case.path.clone()).filter(|path| !known.contains(path));
        Agreement { cases, agreed, disagreed: disagreements.len(), new: new.collect(), disagreements }
    }
}

fn agreement_text(agreement: &Agreement, output: &Output) -> String {
    let mut text = String::new();
    for case in &agreement.disagreements {
        text.push_str(&format!("{}: expected {}, got {}\n", case.path, case.expected, case.got));
    }
    let counts = format!("{} cases: {} agreed, {} disagreed", agreement.cases, agreement.agreed, agreement.disagreed);
    let tone = if agreement.new.is_empty() { Tone::Good } else { Tone::Bad };
    text.push_str(&output.paint(tone, counts));
    text
}
