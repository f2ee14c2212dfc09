//! Implements `rekindle protocol graph`, which draws a global protocol as text, SVG or DOT, or prints its graph as JSON.

use anyhow::Result;
use rekindle_console::protocols;
use rekindle_console::terminal::format::Format;
use rekindle_console::terminal::output::{Output, Tone};
use rekindle_console::terminal::stderr_log::say;
use rekindle_protocol::check::CheckOptions;
use rekindle_protocol::graph::Graph;

use crate::args::ProtocolFile;

pub(super) fn run(source: &ProtocolFile, output: &Output) -> Result<()> {
    let wanted = source.protocol.as_deref();
    let program = super::read(&source.file, &source.include, wanted, &source.sizes)?;
    let graph = program.graph(wanted).map_err(protocols::invalid)?;
    match output.format() {
        Format::Svg => output.line(graph.to_svg().trim_end())?,
        Format::Dot => output.line(graph.to_dot().trim_end())?,
        Format::Text | Format::Json => output.value(&graph, Graph::to_text)?,
    }
    // An invalid protocol is still drawn, since that helps to fix it.
    if !program.flaws(wanted, CheckOptions { fair: true, complete: true }).diagnostics.is_empty() {
        say(&note(source, &graph, output));
    }
    Ok(())
}

fn note(source: &ProtocolFile, graph: &Graph, output: &Output) -> String {
    let note = output.paint_error(Tone::Change, "note:");
    let include: String = source.include.iter().map(|folder| format!(" -I {}", folder.display())).collect();
    let file = source.file.display();
    format!("{note} `{}` is invalid; `rekindle protocol check {file}{include}` says why", graph.protocol())
}
