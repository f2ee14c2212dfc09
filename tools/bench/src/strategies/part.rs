//! The workers of `rekindle-bench strategies`: each runs one role of a workload, and crashes at the planned points.
//!
//! Work is either a sleep, as if each role had its own machine, or a page download. Every process appends letters, called marks, to a
//! shared file: `s` for a start, `m` for a sent message, `r` for a received one, `w` for a received message whose payload differs from
//! the one sent with that label, and `k` for a recorded step that ran to its end.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, raise};
use serde::{Deserialize, Serialize};

use super::workload::Step;

pub(super) const PAYLOAD_BYTES: usize = 1_000;
/// The file, next to the marks file, with a line for each start of a worker: its role and position.
pub(super) const STARTS_FILE: &str = "starts";
const SETTLE_INTERVAL: Duration = Duration::from_millis(2);

/// The plan that all workers of a run share.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) steps: BTreeMap<String, Vec<Step>>,
    /// The duration of one unit of work.
    pub(super) unit: Duration,
    /// The roles that download pages, from the port `site`.
    pub(super) downloaders: Vec<String>,
    pub(super) site: u16,
    pub(super) crashes: Vec<Crash>,
    /// The checkpoint interval in events, for the roles that save checkpoints.
    pub(super) checkpoint_every: Option<usize>,
    /// If set, a crash is delayed until this many marks exist.
    pub(super) settled_marks: Option<u64>,
    pub(super) marks: PathBuf,
    /// A directory with an empty file for each crash that has happened, named by its index in `crashes`.
    pub(super) spent: PathBuf,
}

/// A planned crash of a role's worker. It happens only once, however often the step is repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Crash {
    pub(super) role: String,
    /// The index of the step, from 0.
    pub(super) step: usize,
    /// The delay from the beginning of that step.
    pub(super) after: Duration,
}

/// A line from a worker on [pipes](super::pipes). The answer to `Receive` is a line with the payload.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Send { to: String, label: String, payload: String },
    Receive { from: String, label: String },
}

/// The payload that any work produces.
pub(super) fn page() -> String {
    "x".repeat(PAYLOAD_BYTES)
}

/// Writes the label into the payload. Labels are unique within a workload, so the receiver can verify the payload.
pub(super) fn stamped(mut page: String, label: &str) -> String {
    page.replace_range(..label.len().min(page.len()), label);
    page
}

/// The mark for a received message.
pub(super) fn receipt(payload: &str, label: &str) -> &'static [u8; 1] {
    if payload == stamped(page(), label) { b"r" } else { b"w" }
}

/// Plays a role on pipes.
pub(crate) fn run(role: &str, plan: &Path) -> Result<ExitCode> {
    let plan = Plan::read(plan)?;
    let mut input = io::stdin().lock().lines();
    let mut marks = plan.note_start(role, 0)?;
    let write = |request: Request| anyhow::Ok(writeln!(io::stdout(), "{}", serde_json::to_string(&request)?)?);
    for (number, step) in plan.steps.get(role).context("no such role")?.iter().cloned().enumerate() {
        plan.crash_if_due(role, number)?;
        match step {
            Step::Send(units, to, label) => {
                let payload = stamped(plan.work(role, units)?, &label);
                write(Request::Send { to, label, payload })?;
                marks.write_all(b"m")?;
            }
            Step::Receive(from, label) => {
                write(Request::Receive { from, label: label.clone() })?;
                let Some(payload) = input.next() else { return Ok(ExitCode::FAILURE) };
                marks.write_all(receipt(&payload?, &label))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl Plan {
    pub(super) fn read(path: &Path) -> Result<Self> {
        Ok(serde_json::from_slice(&std::fs::read(path)?)?)
    }

    /// Records where a worker begins, and returns the file for its marks.
    pub(super) fn note_start(&self, role: &str, position: usize) -> Result<File> {
        let mut starts = File::options().create(true).append(true).open(self.marks.with_file_name(STARTS_FILE))?;
        let line = format!("{role} {position}\n");
        starts.write_all(line.as_bytes())?;
        let mut marks = File::options().append(true).open(&self.marks)?;
        marks.write_all(b"s")?;
        Ok(marks)
    }

    pub(super) fn saves_at(&self, position: usize) -> bool {
        position > 0 && self.checkpoint_every.is_some_and(|every| position.is_multiple_of(every))
    }

    /// Works for `units` units, and returns the payload to send.
    pub(super) fn work(&self, role: &str, units: u32) -> Result<String> {
        let takes = self.unit * units;
        if self.downloaders.iter().any(|downloader| downloader == role) {
            let request = ureq::get(format!("http://127.0.0.1:{}/{}", self.site, takes.as_millis()));
            return Ok(request.config().proxy(None).build().call()?.body_mut().read_to_string()?);
        }
        std::thread::sleep(takes);
        Ok(page())
    }

    /// The first crash in this step that has yet to happen, with the file that records it.
    pub(super) fn due_crash(&self, role: &str, step: usize) -> Option<(&Crash, PathBuf)> {
        let own = self.crashes.iter().enumerate().filter(|(_, crash)| crash.role == role && crash.step == step);
        own.map(|(number, crash)| (crash, self.spent.join(number.to_string()))).find(|(_, spent)| !spent.exists())
    }

    /// Kills this process if a crash is planned for this step and has not happened yet.
    fn crash_if_due(&self, role: &str, step: usize) -> Result<()> {
        if let Some((crash, spent)) = self.due_crash(role, step) {
            std::thread::sleep(crash.after);
            self.crash(&spent)?;
        }
        Ok(())
    }

    /// Records a crash in the file `spent`, and kills this process.
    pub(super) fn crash(&self, spent: &Path) -> Result<()> {
        self.wait_until_settled()?;
        // The only record of the crash: another recovery may kill this process between any two system calls.
        File::create_new(spent)?;
        Ok(raise(Signal::SIGKILL)?)
    }

    fn wait_until_settled(&self) -> Result<()> {
        let Some(marks) = self.settled_marks else { return Ok(()) };
        while std::fs::metadata(&self.marks)?.len() < marks {
            std::thread::sleep(SETTLE_INTERVAL);
        }
        Ok(())
    }
}
