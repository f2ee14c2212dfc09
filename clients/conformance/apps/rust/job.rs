//! Defines the input of every conformance test session, with helpers that record side effects and inject crashes.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::{Signal, raise};
use rekindle_sdk::{Context, Result, Step};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Names a scenario and how it crashes. `directory` outlives the crashes.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) scenario: String,
    pub(crate) directory: PathBuf,
    pub(crate) crash: String,
    #[serde(default)]
    pub(crate) value: Value,
}

impl Job {
    /// The side effect: appends a line to the file `effects`.
    pub(crate) fn record(&self, line: &str) -> Result<String> {
        let mut file = File::options().append(true).create(true).open(self.directory.join("effects"))?;
        file.write_all(format!("{line}\n").as_bytes())?;
        Ok(line.to_owned())
    }

    /// A step that records a line.
    pub(crate) fn effect(&self, ctx: &Context, name: &str, line: &str) -> Step<String> {
        let (job, line) = (self.clone(), line.to_owned());
        ctx.step(name, move || std::future::ready(job.record(&line)))
    }

    /// Turns a function of the job into the function of a step.
    pub(crate) fn with<Fut, F: Fn(Job) -> Fut>(&self, function: F) -> impl Fn() -> Fut + use<Fut, F> {
        let job = self.clone();
        move || function(job.clone())
    }

    /// Creates a marker file. Returns false if it existed.
    pub(crate) fn first_time(&self, name: &str) -> bool {
        File::create_new(self.directory.join(name)).is_ok()
    }

    /// Crashes the first time that the session gets here.
    pub(crate) fn crash_point(&self, name: &str) -> Result {
        if self.crash == "none" || !self.first_time(&format!("crash-{name}")) {
            return Ok(());
        }
        if self.crash == "kill" {
            raise(Signal::SIGKILL)?;
        }
        assert!(self.crash != "panic", "crash at {name}");
        Err(format!("crash at {name}").into())
    }

    /// Returns when the test has created this file.
    pub(crate) async fn wait_for(self, name: &str) -> Result {
        while !self.directory.join(name).exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }
}
