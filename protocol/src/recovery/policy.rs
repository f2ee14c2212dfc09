//! Defines the inputs that decide where a role can resume: its recovery mode, the retention of messages, and the kind of failure.

use serde::{Deserialize, Serialize};

/// The recovery mode, which determines the positions at which a role may resume.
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
    /// Replays from its start or a checkpoint, and receives the same messages again.
    Replay,
}

impl Mode {
    /// All modes.
    pub const ALL: [Mode; 4] = [Mode::Restart, Mode::Checkpoint, Mode::Stateless, Mode::Replay];
}

/// Determines where agents keep messages for redelivery.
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

/// The kind of a failure, by how much state it destroys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FailureKind {
    /// The worker process is lost; its agent survives.
    Worker,
    /// The memory of the worker's agent is lost too.
    Supervisor,
    /// The disk of the worker's agent is lost too.
    Host,
}
