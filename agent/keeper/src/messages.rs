//! Defines the messages between an agent and its keeper: orders, such as to start or kill a worker, and the events that the keeper reports.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::time::ClockId;
use serde::{Deserialize, Serialize};

/// A message from the agent. Each process is identified by a number that is unique within this keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Start a process. Its standard input, output and error are attached as file descriptors, and then the socket of its
    /// template if it is to be [forked](Origin::Forked).
    Start {
        number: u64,
        /// What to run.
        program: Box<Program>,
    },
    /// Kill a process's whole unit.
    Kill {
        /// The unit to kill.
        number: u64,
    },
    /// Let all processes run until this deadline.
    Lease {
        /// On the clock of [`since_boot`], in milliseconds.
        until_ms: u64,
    },
}

/// A process to start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// Its name in messages.
    pub name: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Its working directory, where the program is also looked up first.
    pub folder: String,
    /// Added to the environment of the keeper.
    pub environment: BTreeMap<String, String>,
    /// Also added to the environment. A process that has all of them belongs to this unit.
    pub marks: BTreeMap<String, String>,
    /// Its resource limits.
    pub limits: Limits,
    pub origin: Origin,
}

/// How a process comes to run its program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// It executes its command.
    #[default]
    Executed,
    /// It executes its command, and then only forks other processes on request.
    Template,
    /// A template forks it, and adds these variables and its marks. If that fails, it executes its command.
    Forked(BTreeMap<String, String>),
}

/// Resource limits for a process and its descendants. `None` means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Maximum total memory; or address space per process, if this host cannot limit the total.
    pub memory_bytes: Option<u64>,
    /// Maximum total CPU, in thousandths of one CPU.
    pub cpu_thousandths: Option<u64>,
    /// Maximum number of processes and threads.
    pub processes: Option<u64>,
    /// Maximum open files per process.
    pub open_files: Option<u64>,
    /// The default soft limit on open files; the keeper's own if `None`.
    pub usual_open_files: Option<u64>,
}

/// Why a process cannot be started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpawnError {
    /// The reason, as a sentence.
    pub message: String,
    /// Whether retrying is useless until something changes on this host.
    pub is_permanent: bool,
}

impl SpawnError {
    /// An error that persists until an operator fixes it.
    pub fn permanent(message: impl Into<String>) -> Self {
        SpawnError { message: message.into(), is_permanent: true }
    }

    /// An error that a retry may resolve.
    pub fn transient(message: impl Into<String>) -> Self {
        SpawnError { message: message.into(), is_permanent: false }
    }
}

/// A message from the keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A process has started.
    Started {
        number: u64,
        /// Its pid, which is also the id of its process group.
        pid: u32,
        /// The limits that this host cannot enforce, each with the reason.
        unlimited: Vec<String>,
        /// Whether a template has forked it.
        is_forked: bool,
    },
    /// A process could not be started.
    NotStarted {
        /// The unit's number.
        number: u64,
        /// Why it could not be started.
        spawn_error: SpawnError,
    },
    /// A process has ended, and nothing of its unit is left.
    Ended { number: u64, end: End },
    /// A killed process has not exited: it is blocked in the kernel.
    Hung {
        number: u64,
        /// The process that hangs.
        pid: u32,
    },
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// It exited with this status.
    Status(i32),
    /// It was killed by this signal.
    Signal(i32),
    /// The kernel killed it because there was no memory left.
    OutOfMemory {
        /// Its own limit, if that was reached.
        limit_bytes: Option<u64>,
    },
}

/// The time since boot, including time spent suspended.
pub fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;
    // Without the clock, every lease counts as expired.
    CLOCK.now().map_or(Duration::MAX, Duration::from)
}
