//! Runs `rekindle test` and `protocol codegen` for Python apps, by starting the Python package, which implements them.

use std::ffi::OsStr;
use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::apps::python::Python;
use rekindle_console::apps::target::Target;
use rekindle_console::terminal::output::Output;
use rekindle_console::{exit, protocols};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use crate::args::ProtocolCodegen;
use crate::args::test::Test;
use crate::commands::block_on;
use crate::commands::inputs::{read_payload, refuse_flags};

pub(in crate::commands) fn test(args: &Test, output: &Output) -> Result<ExitCode> {
    #[derive(Serialize)]
    struct Passed {
        passed: bool,
        result: Box<RawValue>,
    }
    let flags = [("--role", args.role.is_some()), ("--at", !args.at.is_empty())];
    refuse_flags(&flags, "each role of an app is crashed at each event; `rekindle.testing.run` can narrow that")?;
    // Pass the input in a file, which has no length limit, unlike an argument.
    let input = rekindle_files::temporary_file()?;
    std::fs::write(input.path(), read_payload("--input", args.input.as_deref())?.unwrap_or_default().data)?;
    block_on(async {
        let target = Target::resolve(&args.file)?;
        let python = Python::for_target(&target)?.able_to_import(&target).await?;
        // Keep the path as the user typed it, because it appears in messages.
        let file = if args.file.is_file() { &args.file } else { &target.file };
        let mut command = python.command(&[OsStr::new("test"), file.as_os_str()])?;
        command.args(target.flags());
        command.arg(format!("--input=@{}", input.path().display())).envs(args.env.iter().cloned());
        command.arg(format!("--events={}", args.events));
        command.args(args.workflow.iter().map(|name| format!("--workflow={name}")));
        command.args(args.signal.iter().map(|signal| format!("--signal={signal}")));
        command.args(args.label.iter().map(|(name, value)| format!("--label={name}={value}")));
        command.args(args.patch_off.iter().map(|name| format!("--patch-off={name}")));
        command.args(args.app.iter().map(|file| format!("--app={file}")));
        command.args(args.sizes.flags());
        command.args(args.services.iter().map(|file| format!("--service={}", file.display())));
        command.args(args.play.iter().map(|part| format!("--play={part}")));
        command.args(args.choose.iter().map(|choices| format!("--choose={choices}")));
        if args.explore {
            command.arg("--explore");
            command.args([format!("--max-runs={}", args.max_runs), format!("--max-rounds={}", args.max_rounds)]);
        }
        if output.is_text() {
            // The test keeps the terminal, so that a debugger works.
            let status = command.status().await.context("cannot run Python")?;
            return Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        let printed = String::from_utf8_lossy(&python.output(command).await?).into_owned();
        let last = printed.lines().last().unwrap_or("null");
        let result = RawValue::from_string(last.to_owned()).or_else(|_| to_raw_value(last))?;
        output.value(&Passed { passed: true, result }, |_| String::new())?;
        Ok(ExitCode::SUCCESS)
    })
}

/// Returns the name of the generated file, and its code.
pub(in crate::commands) fn codegen(args: &ProtocolCodegen) -> Result<(String, String)> {
    let flags =
        [("--role", args.role.is_some()), ("--mode", args.mode.is_some()), ("--include", !args.include.is_empty())];
    refuse_flags(&flags, "`--lang python-app` generates the states of all roles")?;
    if !rekindle_files::has_extension(&args.file, "scr") {
        return Err(exit::usage("`--lang python-app` takes the app's Scribble file (.scr)"));
    }
    let program = protocols::read(&args.file, &[])?.map_err(protocols::invalid)?.with_sizes(args.sizes.by_family());
    let sizes = program.typical_sizes(args.protocol.as_deref()).into_iter().flatten().chain(program.sizes().clone());
    program.compile_network(args.protocol.as_deref(), &sizes.collect()).map_err(protocols::invalid)?;
    let code = block_on(async {
        let python = Python::for_file(&args.file)?;
        let mut command = python.command(&[OsStr::new("codegen"), args.file.as_os_str()])?;
        command.args(args.protocol.iter().map(|name| format!("--protocol={name}")));
        command.args(args.types.iter().map(|module| format!("--types={module}")));
        command.args(args.sizes.flags());
        Ok(String::from_utf8(python.output(command).await?)?)
    })?;
    let stem = args.file.file_stem().unwrap_or_default().to_string_lossy();
    let name = format!("{}_states.py", stem.replace(|char: char| !char.is_alphanumeric(), "_"));
    Ok((name, code))
}
