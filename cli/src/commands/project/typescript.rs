//! Implements `rekindle test` and `protocol codegen` for TypeScript apps. The tests run in Node.js.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::apps::describe::node;
use rekindle_console::apps::target::Target;
use rekindle_console::terminal::output::Output;
use rekindle_console::{exit, protocols};
use rekindle_protocol::codegen::typescript;
use serde_json::json;
use tokio::process::Command;

use crate::args::ProtocolCodegen;
use crate::args::test::Test;
use crate::commands::block_on;
use crate::commands::inputs::{read_payload, refuse_flags};

pub(crate) fn command(file: &Path, verb: &str) -> Result<Command> {
    let target = Target::resolve(file)?;
    block_on(node::command(&target, verb))
}

/// Crashes an app at each event, or runs a file of `node:test` cases.
pub(in crate::commands) fn test(args: &Test, output: &Output) -> Result<ExitCode> {
    let flags = [("--role", args.role.is_some()), ("--at", !args.at.is_empty()), ("--app", !args.app.is_empty())];
    refuse_flags(&flags, "`testing.run` has the options `crash` and `apps`")?;
    let input = rekindle_files::temporary_file()?;
    std::fs::write(input.path(), read_payload("--input", args.input.as_deref())?.unwrap_or_default().data)?;
    let entry = |file| block_on(node::compile(&Target::resolve(file)?)).map(|[_, entry]| entry);
    let services = args.services.iter().map(PathBuf::as_path).map(entry).collect::<Result<Vec<_>>>()?;
    let options = json!({
        "inputFile": input.path().to_string_lossy(),
        "workflow": args.workflow,
        "signals": args.signal,
        "labels": args.label,
        "sizes": args.sizes.by_family(),
        "patchesOff": Some(&args.patch_off).filter(|names| !names.is_empty()),
        "maxCrashes": args.events,
        "services": services,
        "play": args.play,
        "choose": args.choose,
        "bounds": args.explore.then(|| json!({"maxRuns": args.max_runs, "maxRounds": args.max_rounds})),
        "isText": output.is_text(),
    });
    let mut command = command(&args.file, "test")?;
    command.arg(options.to_string()).envs(args.env.iter().cloned());
    let status = command.as_std_mut().status().context("cannot run node")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the name of the generated file, and its code.
pub(in crate::commands) fn codegen(args: &ProtocolCodegen) -> Result<(String, String)> {
    let flags = [("--role", args.role.is_some()), ("--mode", args.mode.is_some())];
    refuse_flags(&flags, "`--lang typescript` generates the states of all roles")?;
    if !rekindle_files::has_extension(&args.file, "scr") {
        return Err(exit::usage("`--lang typescript` takes the app's Scribble file (.scr)"));
    }
    let program = protocols::read(&args.file, &args.include)?.map_err(protocols::invalid)?;
    let program = program.with_sizes(args.sizes.by_family());
    let sizes = program.typical_sizes(args.protocol.as_deref()).into_iter().flatten().chain(program.sizes().clone());
    let network = program.outline(args.protocol.as_deref(), &sizes.collect()).map_err(protocols::invalid)?;
    let source = args.file.file_name().unwrap_or_default().to_string_lossy();
    let code = typescript::module(&network, &source, args.types.as_deref());
    let name = format!("{}.states.ts", args.file.file_stem().unwrap_or_default().display());
    Ok((name, code))
}
