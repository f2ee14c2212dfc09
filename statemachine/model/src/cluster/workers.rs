//! Defines the resource limits and secrets of worker processes, which the cluster passes on to agents, and the limit on standbys.

use serde::{Deserialize, Serialize};

/// The most standbys of a role on one agent.
pub(crate) const MAX_STANDBY: u16 = 16;

/// Resource limits for a worker and its descendants. `None` means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessLimits {
    /// Maximum memory.
    pub memory_bytes: Option<u64>,
    /// Maximum open files per process.
    pub open_files: Option<u64>,
    /// Maximum CPU, in thousandths of one CPU.
    pub cpu_thousandths: Option<u64>,
    /// Maximum number of processes and threads.
    pub processes: Option<u64>,
}

/// Where a host finds the value of a variable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Secret {
    /// In this file, without the line break at its end.
    File(String),
    /// In this environment variable of the agent.
    Variable(String),
}
