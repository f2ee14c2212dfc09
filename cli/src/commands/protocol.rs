//! Dispatches the subcommands of `rekindle protocol`, such as `check`, `graph` and `codegen`, and reads Scribble files for them.

mod analyze;
mod app_file;
mod check;
mod codegen;
mod deployed;
mod graph;
mod plan;
mod project;
mod table;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::protocols;
use rekindle_console::terminal::output::Output;
use rekindle_console::terminal::stderr_log::say;
use rekindle_protocol::Program;
use rekindle_protocol::check::sizes_text;

use crate::args::{Global, Protocol, Sizes};

pub(crate) fn run(protocol: Protocol, global: &Global, output: &Output) -> Result<ExitCode> {
    match protocol {
        Protocol::Check(check) => return check::run(&check, output),
        Protocol::Graph(source) => graph::run(&source, output)?,
        Protocol::Project(project) => project::run(&project, output)?,
        Protocol::Table(table) => table::run(&table, global, output)?,
        Protocol::Analyze(source) => analyze::run(&source, output)?,
        Protocol::Plan { file, sizes } => plan::run(&file, &sizes, output)?,
        Protocol::Codegen(codegen) => codegen::run(&codegen, output)?,
        Protocol::Explain { code } => check::explain(&code, output)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads a module to display one of its protocols. A family without a size gets a small default, which is reported in a note.
pub(super) fn read(file: &Path, include: &[PathBuf], protocol: Option<&str>, sizes: &Sizes) -> Result<Program> {
    let program = protocols::read(file, include)?.map_err(protocols::invalid)?.with_sizes(sizes.by_family());
    let Some(typical) = program.typical_sizes(protocol) else { return Ok(program) };
    say(&format!("note: using {}; choose another size with --size", sizes_text(&typical)));
    let sizes = typical.into_iter().chain(program.sizes().clone()).collect();
    Ok(program.with_sizes(sizes))
}
