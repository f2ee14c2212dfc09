//! What an agent and its keeper tell each other.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::time::ClockId;
use serde::{Deserialize, Serialize};

/// From the supervisor. Each process has a number that no other one of this keeper had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Start a process. Its standard input, output and error come with the order.
    Start {
        /// Its number.
        number: u64,
        /// What to run.
        program: Program,
    },
    /// Kill its whole unit.
    Kill {
        /// Its number.
        number: u64,
    },
    /// Ask its whole unit to end (SIGTERM), and kill what is left after a while.
    Stop {
        /// Its number.
        number: u64,
        /// How long to wait, in milliseconds.
        grace_ms: u64,
    },
    /// Let all processes run until then.
    Lease {
        /// On the clock of [`since_boot`], in milliseconds.
        until_ms: u64,
    },
}

/// A process to start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// What it is called in messages.
    pub name: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// In which folder it runs and is looked for.
    pub folder: String,
    /// Added to the environment of the keeper.
    pub environment: BTreeMap<String, String>,
    /// Added too; whatever carries all of them belongs to the unit of the process.
    pub marks: BTreeMap<String, String>,
    /// What it may take.
    pub limits: Limits,
}

/// What a process and all that it starts may take; as much as there is where there is no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Most bytes of memory of all together; where this host cannot limit that, of address space of each process.
    pub memory_bytes: Option<u64>,
    /// Most time on processors of all together, in thousandths of one processor.
    pub cpu_thousandths: Option<u64>,
    /// Most processes and threads at a time.
    pub processes: Option<u64>,
    /// Most open files of each process.
    pub open_files: Option<u64>,
    /// How many each may have unless it asks for more; as many as the keeper if `None`.
    pub usual_open_files: Option<u64>,
}

/// Why a process cannot be started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpawnError {
    /// As a sentence.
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

/// From the keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A process runs.
    Started {
        /// Its number.
        number: u64,
        /// Its process id, which is its group's too.
        pid: u32,
        /// Limits that this host cannot keep to, each with the reason.
        unlimited: Vec<String>,
    },
    /// A process could not be started.
    NotStarted {
        /// Its number.
        number: u64,
        /// Why.
        spawn_error: SpawnError,
    },
    /// A process has ended, and nothing of its unit is left.
    Ended {
        /// Its number.
        number: u64,
        /// How.
        end: End,
        /// What it took, with all that it started.
        used: Usage,
    },
    /// A killed process has not exited: it is blocked in the kernel.
    Hung {
        /// Its number.
        number: u64,
        /// The process that hangs.
        pid: u32,
    },
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// With this status.
    Status(i32),
    /// By this signal.
    Signal(i32),
    /// The kernel killed it because there was no memory left.
    OutOfMemory {
        /// Its own limit, if that was reached.
        limit_bytes: Option<u64>,
    },
}

/// The resource usage of a process and, as far as this host can tell, of its descendants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Most bytes of memory at a time.
    pub memory_bytes: u64,
    /// Time on processors, in milliseconds.
    pub cpu_ms: u64,
}

/// Time since the machine started, also while it was suspended.
pub fn since_boot() -> Duration {
    // Linux has had this clock since 2.6.39; without it leases are over.
    ClockId::CLOCK_BOOTTIME.now().map_or(Duration::MAX, Duration::from)
}
