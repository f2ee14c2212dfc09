//! `protocol codegen --lang typescript`.

use anyhow::{Context, Result};
use rekindle_console::terminal::output::Output;
use rekindle_console::{exit, protocols};
use rekindle_protocol::codegen::typescript;
use serde_json::json;

use super::refuse_flags;
use crate::args::ProtocolCodegen;

pub(in crate::commands) fn codegen(args: &ProtocolCodegen, output: &Output) -> Result<()> {
    let flags = [("--role", args.role.is_some()), ("--mode", args.mode.is_some())];
    refuse_flags(&flags, "`--lang typescript` generates the states of all roles")?;
    if !rekindle_files::has_extension(&args.file, "scr") {
        return Err(exit::usage("`--lang typescript` takes the app's Scribble file (.scr)"));
    }
    let program = protocols::read(&args.file, &args.include)?.map_err(protocols::invalid)?;
    let program = program.with_sizes(args.sizes.by_family());
    let sizes = program.typical_sizes(args.protocol.as_deref()).into_iter().flatten().chain(program.sizes().clone());
    let network = program.compile_network(args.protocol.as_deref(), &sizes.collect()).map_err(protocols::invalid)?;
    let source = args.file.file_name().unwrap_or_default().to_string_lossy();
    let code = typescript::module(&network, &source, args.types.as_deref());
    let name = format!("{}.states.ts", args.file.file_stem().unwrap_or_default().display());
    let Some(directory) = &args.directory else {
        return output.value(&json!({"file": name, "code": code}), |_| code.clone());
    };
    let file = directory.join(name);
    std::fs::write(&file, code).with_context(|| format!("cannot write {}", file.display()))?;
    output.value(&json!({"file": file.to_string_lossy()}), |_| file.display().to_string())
}
