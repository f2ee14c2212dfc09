//! `rekindle mcp`, which the Python package implements with the official MCP SDK.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::apps::python::Python;
use rekindle_net::secret::variables;

use crate::args::Global;
use crate::args::mcp::Mcp;

/// Python replaces this process, so that the MCP client's signals and pipes reach the server.
pub(crate) fn run(Mcp { session, role, app, http }: &Mcp, global: &Global) -> Result<ExitCode> {
    let mut command = Python::for_file(Path::new("./mcp"))?.command(&[OsStr::new("mcp")])?;
    let http = http.map(|address| address.to_string());
    let flags = [("session", session), ("role", role), ("app", app), ("http", &http)];
    command.args(flags.iter().filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?))));
    let files = [
        (variables::TOKEN_FILE, &global.token_file),
        (variables::SECRET_FILE, &global.secret_file),
        (variables::TLS_DIR, &global.tls.tls_dir),
        (variables::TLS_CA, &global.tls.tls_ca),
        (variables::TLS_CERT, &global.tls.tls_cert),
        (variables::TLS_KEY, &global.tls.tls_key),
    ];
    command.envs(files.iter().filter_map(|(name, file)| Some((name, file.as_ref()?))));
    command.env("REKINDLE_ENDPOINTS", global.endpoints.join(","));
    command.env("REKINDLE_TIMEOUT", format!("{}ms", global.timeout.as_millis()));
    Err(command.as_std_mut().exec()).context("cannot run Python")
}
