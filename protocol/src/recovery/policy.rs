//! The settings of a deployment that affect recovery: recovery mode, retention, kinds of failure.

use serde::{Deserialize, Serialize};

/// Where a role may resume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Only at its start.
    #[default]
    Restart,
    /// At its start and wherever it saved a checkpoint.
    Checkpoint,
    /// At any position, from the name of the state alone.
    Stateless,
    /// Runs again from a base and is fed the same messages.
    Replay,
}

impl Mode {
    /// All modes.
    pub const ALL: [Mode; 4] = [Mode::Restart, Mode::Checkpoint, Mode::Stateless, Mode::Replay];
}

/// What agents keep of each message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    /// An Erlang mailbox: lost with the worker.
    Volatile,
    /// In the memory of the receiver's agent.
    #[default]
    Retained,
    /// Disk, at both ends.
    Durable,
}

/// How much a failure loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FailureKind {
    /// The worker process; its agent lives.
    Worker,
    /// Also the memory of its agent.
    Supervisor,
    /// Also the disk of its agent.
    Host,
}
