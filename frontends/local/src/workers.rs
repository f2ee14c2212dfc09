//! Provides an agent in this process with its keeper's command and entry point, and with sinks that print or discard worker logs.

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;

use rekindle_agent::{LogSink, WorkerLog};
use rekindle_console::terminal::stderr_log::{quote, say};
use rekindle_launch::program;

/// A sink that writes worker logs to standard error, each line prefixed with its role.
pub fn log() -> LogSink {
    Arc::new(|line: &WorkerLog<'_>| quote(line.session, line.role, line.incarnation, line.text))
}

/// A sink that discards worker logs.
pub fn silence() -> LogSink {
    Arc::new(|_: &WorkerLog<'_>| ())
}

/// The command that starts the keeper.
pub fn keeper() -> Vec<OsString> {
    vec![program::to_spawn().into(), "keeper".into()]
}

/// Fails if this host cannot run workers, and names the remedy.
pub fn check_host() -> std::io::Result<()> {
    rekindle_keeper::check_host()
}

/// The entry point of the keeper process.
pub fn keep() -> ExitCode {
    match rekindle_keeper::run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format!("error: the keeper of the workers: {error}"));
            ExitCode::FAILURE
        }
    }
}
