//! Implements `rekindle protocol analyze`, which estimates how much work a crash costs on average, compared with restarting all roles.

mod app;
mod weights;

use anyhow::Result;
use rekindle_console::preflight::{Warning, unbounded_history};
use rekindle_console::terminal::format::Format;
use rekindle_console::terminal::output::Output;
use rekindle_protocol::recovery::analysis::{NamedAnalysis, advise, analyse, analysis_text, heat_map, named_analysis};
use serde::Serialize;

use super::deployed::{self, Subject};
use crate::args::ProtocolAnalyze;

pub(super) fn run(args: &ProtocolAnalyze, output: &Output) -> Result<()> {
    let needs_table = output.format() == Format::Svg || args.weights.is_some() || args.options.has_overrides();
    let (image, mut deployment, has_settings) = match deployed::subject(&args.file, &args.options)? {
        Subject::Table(image, deployment) => (image, deployment, true),
        Subject::AppTable(image, deployment) => (image, deployment, false),
        Subject::App(_, reason) if needs_table => return Err(reason),
        Subject::App(spec, _) => return app::print(&spec, output),
    };
    if let Some(file) = &args.weights {
        deployment.event_us = Some(weights::read(file, &image)?);
    }
    let analysis = analyse(&image, &deployment);
    if output.format() == Format::Svg {
        output.line(heat_map(&analysis, &image).trim_end())?;
        return Ok(());
    }
    let policy: Vec<_> = deployment.roles.iter().map(|role| (role.mode, role.fresh_at_borders)).collect();
    let advice = has_settings.then(|| advise(&image, &deployment, &analysis)).flatten();
    let analysis = named_analysis(&analysis, advice.as_ref(), &image);
    let warnings = if has_settings { unbounded_history(&image, &policy) } else { Vec::new() };
    output.value(&Report { analysis, warnings }, text)
}

#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    analysis: NamedAnalysis,
    /// The reasons, if any, why the history cannot be garbage-collected.
    warnings: Vec<Warning>,
}

fn text(report: &Report) -> String {
    let mut text = analysis_text(&report.analysis);
    for warning in &report.warnings {
        text.push_str(&format!("\nwarning: {}\nhint: {}\n", warning.message, warning.hint));
    }
    text
}
