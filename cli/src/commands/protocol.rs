//! `rekindle protocol …`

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
use rekindle_console::start::registration;
use rekindle_console::terminal::output::{Output, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use rekindle_protocol::Program;
use rekindle_protocol::check::sizes_text;
use rekindle_protocol::network::folded;
use serde::Serialize;
use serde_json::json;

use super::{block_on, client};
use crate::args::{Global, Protocol, ProtocolFile, Sizes};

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
        Protocol::Register(file) => register(&file, global, output)?,
        Protocol::List { stale } => list(stale, global, output)?,
        Protocol::Delete { protocol_id } => delete(&protocol_id, global, output)?,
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

fn register(file: &ProtocolFile, global: &Global, output: &Output) -> Result<()> {
    let program =
        protocols::read(&file.file, &file.include)?.map_err(protocols::invalid)?.with_sizes(file.sizes.by_family());
    program.compile(file.protocol.as_deref()).map_err(protocols::invalid)?;
    let request = registration(&program, &file.include, file.protocol.as_deref());
    let protocol_id = block_on(async { Ok(client(global)?.register_protocol(request).await?) })?;
    output.value(&json!({"protocol_id": protocol_id}), |_| protocol_id.clone())
}

fn delete(protocol_id: &str, global: &Global, output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct Deleted<'a> {
        protocol_id: &'a str,
        deleted: bool,
    }
    let request = v1::DeleteProtocolRequest { protocol_id: protocol_id.to_owned(), ..Default::default() };
    block_on(async { Ok(client(global)?.delete_protocol(request).await?) })?;
    output.value(&Deleted { protocol_id, deleted: true }, |_| format!("protocol {protocol_id} is deleted"))
}

fn list(stale: bool, global: &Global, output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct List {
        protocols: Vec<Row>,
    }
    #[derive(Serialize)]
    struct Row {
        protocol_id: String,
        name: String,
        roles: Vec<String>,
    }
    let protocols = block_on(async { Ok(client(global)?.list_protocols(stale).await?) })?;
    let rows = protocols.into_iter().map(|protocol| Row {
        protocol_id: protocol.protocol_id,
        name: protocol.name,
        roles: protocol.roles,
    });
    output.value(&List { protocols: rows.collect() }, |list| {
        if list.protocols.is_empty() {
            return "no protocols".to_owned();
        }
        let rows = list
            .protocols
            .iter()
            .map(|row| vec![row.protocol_id.clone(), row.name.clone(), folded(&row.roles).replace(' ', "")]);
        tabulate(&["PROTOCOL", "NAME", "ROLES"], rows)
    })
}
