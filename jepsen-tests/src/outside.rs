//! The workers' external event logs, which no fault touches.
//!
//! There is one file per session, with one JSON line per action, appended in a single write. A send is logged *before*
//! the message leaves, and a receive *after* it has arrived.
//!
//! Each run of a role also creates a numbered file, and locks it until the run ends. So runs are told apart and ordered
//! without trusting the product's incarnations, also if one process hosts several of them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The directory of the lock files, beside the logs. It has a directory for each role of each session.
const LOCKS: &str = "locks";

/// One action of one run of a role.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The machine's time, in nanoseconds since the Unix epoch. Clock faults affect only nodes.
    pub at: u64,
    /// The session.
    pub session: String,
    /// The role.
    pub role: String,
    /// The number of the role's run, from 1.
    pub run: u64,
    /// Its worker's process id.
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
        /// The number of events before the checkpoint from which it starts.
        base: u64,
        /// Whether no other run of the role could act, because all had ended or were stopped.
        alone: bool,
        /// The cause that the agent gave, if this is a restart. No checker reads it.
        recovery: Option<String>,
    },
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
    /// It is about to return this result.
    Finish {
        /// Its result.
        result: Value,
    },
    /// Its worker has dropped it, after its return or at the agent's request. A killed worker logs no end.
    End,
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

/// Identifies the PID namespace of this process.
fn namespace() -> io::Result<String> {
    Ok(format!("{} ", fs::read_link("/proc/self/ns/pid")?.display()))
}

/// The worker of the run that has this lock file, if that run can still act. Processes in other containers cannot be
/// inspected; the timestamps of their lines show whether they act.
fn live_holder(lock: &Path) -> Option<u32> {
    File::open(lock).ok()?.try_lock_shared().err()?;
    let text = fs::read_to_string(lock).ok()?;
    text.strip_prefix(&namespace().ok()?).filter(|pid| can_act(pid))?.parse().ok()
}

/// The workers that are running a role now, once for each role.
pub fn live_workers(folder: &Path) -> Vec<u32> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    entries(folder.join(LOCKS)).flat_map(entries).filter_map(|lock| live_holder(&lock)).collect()
}

/// Writes the event log of one run of a role.
#[derive(Debug)]
pub struct EventLogWriter {
    file: File,
    _lock: File,
    is_alone: bool,
    line: Line,
}

impl EventLogWriter {
    /// Opens the session's file, and takes the role's next number and its lock.
    pub fn open(folder: &Path, session: &str, role: &str, host: &str) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path(folder, session))?;
        let locks = folder.join(LOCKS).join(format!("{session}.{role}"));
        fs::create_dir_all(&locks)?;
        let mut run: u64 = 1;
        let mut lock = loop {
            match File::create_new(locks.join(run.to_string())) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => run += 1,
                created => break created?,
            }
        };
        lock.lock()?;
        let pid = std::process::id();
        lock.write_all(format!("{}{pid}", namespace()?).as_bytes())?;
        let is_alone = (1..run).all(|earlier| live_holder(&locks.join(earlier.to_string())).is_none());
        let line = Line {
            at: 0,
            session: session.to_owned(),
            role: role.to_owned(),
            run,
            pid,
            host: host.to_owned(),
            what: WorkerAction::End,
        };
        Ok(EventLogWriter { file, _lock: lock, is_alone, line })
    }

    /// Whether no other run of the role could act when this one started.
    pub fn is_alone(&self) -> bool {
        self.is_alone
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

impl Drop for EventLogWriter {
    fn drop(&mut self) {
        // If this fails, the run looks as if it had been killed.
        let _ = self.write(WorkerAction::End);
    }
}

/// The lines of a session. A last line that was cut off by a kill is left out; any other that cannot be read is an error.
pub fn read(folder: &Path, session: &str) -> io::Result<Vec<Line>> {
    let text = std::fs::read_to_string(path(folder, session))?;
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    whole.lines().map(|line| serde_json::from_str(line).map_err(io::Error::other)).collect()
}
