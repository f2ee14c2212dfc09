//! Workers of this process: who starts them, and where their words go.

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;

use rekindle_agent::{LogSink, WorkerLog};
use rekindle_client::terminal::stderr_log::{quote, say};

/// The sink for an agent of this process: standard error, each line with the role in front.
pub fn log() -> LogSink {
    Arc::new(|line: &WorkerLog<'_>| quote(line.session, line.role, line.incarnation, line.text))
}

/// A sink for words that nobody needs.
pub fn silence() -> LogSink {
    Arc::new(|_: &WorkerLog<'_>| ())
}

/// The command of the keeper: this very program, also if its file was replaced since.
pub fn keeper() -> Vec<OsString> {
    vec!["/proc/self/exe".into(), "keeper".into()]
}

/// Is the keeper.
pub fn keep() -> ExitCode {
    match rekindle_keeper::run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format!("error: the keeper of the workers: {error}"));
            ExitCode::FAILURE
        }
    }
}
