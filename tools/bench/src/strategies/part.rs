//! The workers of `bench strategies`: each runs one role of a workload, and crashes at the planned points.
//!
//! Work is either a sleep, as if each role had its own machine, or a page download. Every process appends letters, called marks, to a
//! shared file: `s` for a start, `m` for a sent message, `r` for a received one, `w` for a received message whose payload differs from
//! the one sent with that label, and `k` for a recorded step that ran to its end.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill, raise};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::workload::Step;

pub(super) const PAYLOAD_BYTES: usize = 1_000;
/// The file, next to the marks file, with a line for each start of a worker: its role and position.
pub(super) const STARTS_FILE: &str = "starts";
/// The directory, next to the marks file, in which each running role locks a file that is named by its process id.
pub(super) const RUNNING_DIRECTORY: &str = "running";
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
    /// Whether a crash also kills the other [enrolled](Plan::enrol) processes.
    pub(super) kills_all: bool,
    /// If set, a crash is delayed until this many marks exist, and a worker waits until each checkpoint is stored.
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

#[derive(Deserialize)]
struct Start {
    role: String,
    #[serde(default)]
    position: usize,
    #[serde(default)]
    mode: String,
}

#[derive(Deserialize)]
struct IncomingLine {
    #[serde(default, rename = "type")]
    kind: String,
    payload: Option<String>,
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

/// Plays the role that the first line of the input names.
pub(crate) fn run(plan: &Path) -> Result<ExitCode> {
    let plan = Plan::read(plan)?;
    let mut input = io::stdin().lock().lines();
    let start: Start = serde_json::from_str(&input.next().context("no start line")??)?;
    let mut marks = plan.note_start(&start.role, start.position)?;
    let steps = plan.steps.get(&start.role).context("no such role")?;
    let mut output = io::stdout().lock();
    for (number, step) in steps.iter().enumerate().skip(start.position) {
        if start.mode == "checkpoint" && number > start.position && plan.saves_at(number) {
            writeln!(output, "{}", json!({"type": "checkpoint", "data": number}))?;
            output.flush()?;
            // No request is pending, so the next line confirms the checkpoint or stops the worker.
            if plan.settled_marks.is_some() {
                let reply: IncomingLine = serde_json::from_str(&input.next().context("no reply to a checkpoint")??)?;
                if reply.kind != "stored" {
                    return Ok(ExitCode::FAILURE);
                }
            }
        }
        plan.crash_if_due(&start.role, number)?;
        match step {
            Step::Send(units, to, label) => {
                let payload = stamped(plan.work(&start.role, *units)?, label);
                writeln!(output, "{}", json!({"type": "send", "to": to, "label": label, "payload": payload}))?;
                output.flush()?;
                marks.write_all(b"m")?;
            }
            Step::Receive(from, label) => {
                writeln!(output, "{}", json!({"type": "receive", "from": from}))?;
                output.flush()?;
                let heard = loop {
                    let Some(line) = input.next() else { return Ok(ExitCode::FAILURE) };
                    let heard: IncomingLine = serde_json::from_str(&line?)?;
                    if heard.kind != "stored" {
                        break heard;
                    }
                };
                // A line without a payload is a request to stop.
                let Some(payload) = heard.payload else { return Ok(ExitCode::FAILURE) };
                marks.write_all(receipt(&payload, label))?;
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
        if self.kills_all {
            self.kill_others()?;
        }
        Ok(raise(Signal::SIGKILL)?)
    }

    /// Marks this process as a running role until the file is closed. The lock ends with the process, so a reused id is never killed.
    pub(super) fn enrol(&self) -> Result<File> {
        let file = File::create(self.marks.with_file_name(RUNNING_DIRECTORY).join(Pid::this().to_string()))?;
        file.lock()?;
        Ok(file)
    }

    /// Finds all before it kills any, so that it kills no replacement.
    fn kill_others(&self) -> Result<()> {
        let mut others = Vec::new();
        for entry in std::fs::read_dir(self.marks.with_file_name(RUNNING_DIRECTORY))? {
            let entry = entry?;
            let pid = Pid::from_raw(entry.file_name().to_string_lossy().parse()?);
            if pid != Pid::this()
                && matches!(File::open(entry.path())?.try_lock_shared(), Err(TryLockError::WouldBlock))
            {
                others.push(pid);
            }
        }
        for pid in others {
            // Fails only if the process has just ended.
            let _ = kill(pid, Signal::SIGKILL);
        }
        Ok(())
    }

    fn wait_until_settled(&self) -> Result<()> {
        let Some(marks) = self.settled_marks else { return Ok(()) };
        while std::fs::metadata(&self.marks)?.len() < marks {
            std::thread::sleep(SETTLE_INTERVAL);
        }
        Ok(())
    }
}
