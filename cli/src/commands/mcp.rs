//! Starts the Model Context Protocol server of `rekindle mcp`, which the Python package implements with the official MCP SDK.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::apps::python::Python;

use crate::args::Global;
use crate::args::mcp::Mcp;

/// Python replaces this process, so that the MCP client's signals and pipes reach the server.
pub(crate) fn run(Mcp { session, role, app, http }: &Mcp, global: &Global) -> Result<ExitCode> {
    let mut command = Python::for_file(Path::new("./mcp"))?.command(&[OsStr::new("mcp")])?;
    let http = http.map(|address| address.to_string());
    let flags = [("session", session), ("role", role), ("app", app), ("http", &http)];
    command.args(flags.iter().filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?))));
    global.export(command.as_std_mut());
    Err(command.as_std_mut().exec()).context("cannot run Python")
}
