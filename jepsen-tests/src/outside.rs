//! The workers' external event logs, which no fault touches.
//!
//! There is one file per session, with one JSON line per step, appended in a single write. A send is logged *before*
//! the message leaves, and a receive *after* it has arrived, preceded by an `ask` line. After a crash, the log
//! therefore differs from the role's real events by at most one extra send or one missing receive.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One step of one worker process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The machine's time, in nanoseconds since the Unix epoch. Clock faults affect only nodes.
    pub at: u64,
    /// The session.
    pub session: String,
    /// The role.
    pub role: String,
    /// The role's incarnation.
    pub incarnation: u64,
    /// Its process id.
    pub pid: u32,
    /// The agent that runs it.
    pub host: String,
    /// The logged action.
    pub what: WorkerAction,
}

/// An action of a worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "did", rename_all = "lowercase")]
pub enum WorkerAction {
    /// It was started.
    Start {
        /// The position from which the process starts.
        base: u64,
        /// The number of the role's surviving events; more than `base` in a replay.
        position: u64,
        /// Whether no other process of the role could act, because none existed or all were stopped.
        alone: bool,
    },
    /// It requests the next message.
    Ask,
    /// It received a message.
    Receive {
        /// The sender.
        peer: String,
        /// Its label.
        label: String,
        /// Its payload.
        payload: Value,
    },
    /// It is about to send a message.
    Send {
        /// The receiver.
        peer: String,
        /// Its label.
        label: String,
        /// Its payload.
        payload: Value,
    },
    /// It has finished with this result, and is about to exit with status 0.
    Finish {
        /// Its result.
        result: Value,
    },
}

/// The path of a session's event log.
pub fn path(folder: &Path, session: &str) -> PathBuf {
    folder.join(format!("{session}.log"))
}

/// Whether a process exists and is neither stopped nor frozen. A worker whose lease has expired is frozen, and is
/// killed before it can continue.
fn can_act(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(") ").and_then(|(_, fields)| fields.chars().next());
    state.is_some_and(|state| !matches!(state, 'T' | 'Z' | 'X')) && !is_frozen(pid)
}

/// Whether its cgroup is frozen, at either usual mount point.
fn is_frozen(pid: &str) -> bool {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let Some(group) = groups.lines().find_map(|line| line.strip_prefix("0::")) else { return false };
    let events = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(|root| format!("{root}{group}/cgroup.events"));
    events.iter().any(|file| fs::read_to_string(file).is_ok_and(|events| events.contains("frozen 1")))
}

/// Writes the event log of one worker.
#[derive(Debug)]
pub struct EventLogWriter {
    file: File,
    /// The role's lock file. If the lock was free, this process holds it until it exits.
    _lock: File,
    alone: bool,
    line: Line,
}

impl EventLogWriter {
    /// Opens the session's file, and takes the role's lock if it is free.
    pub fn open(folder: &Path, session: &str, role: &str, incarnation: u64, host: &str) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path(folder, session))?;
        let lock = folder.join(format!("{session}.{role}.lock"));
        let earlier = fs::read_to_string(&lock).unwrap_or_default();
        let mut lock = File::options().create(true).append(true).open(lock)?;
        // Processes in other containers cannot be inspected; the timestamps of their lines show whether they act.
        let here = format!("{} ", fs::read_link("/proc/self/ns/pid")?.display());
        let alone =
            lock.try_lock().is_ok() || !earlier.lines().filter_map(|line| line.strip_prefix(&here)).any(can_act);
        lock.write_all(format!("{here}{}\n", std::process::id()).as_bytes())?;
        let line = Line {
            at: 0,
            session: session.to_owned(),
            role: role.to_owned(),
            incarnation,
            pid: std::process::id(),
            host: host.to_owned(),
            what: WorkerAction::Ask,
        };
        Ok(EventLogWriter { file, _lock: lock, alone, line })
    }

    /// Whether no other process of the role could act.
    pub fn alone(&self) -> bool {
        self.alone
    }

    /// Writes a line.
    pub fn write(&mut self, what: WorkerAction) -> io::Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        self.line.at = u64::try_from(now).unwrap_or(u64::MAX);
        self.line.what = what;
        let mut text = serde_json::to_vec(&self.line)?;
        text.push(b'\n');
        self.file.write_all(&text)
    }
}

/// The lines of a session. A last line that was cut off by a kill is left out; any other that cannot be read is an error.
pub fn read(folder: &Path, session: &str) -> io::Result<Vec<Line>> {
    let text = std::fs::read_to_string(path(folder, session))?;
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    whole.lines().map(|line| serde_json::from_str(line).map_err(io::Error::other)).collect()
}
