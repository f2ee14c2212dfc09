//! Defines `Start`, the first line that a worker reads from its agent: its identity, its limits, and the position at which it resumes.

use std::fmt;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;

use crate::{CHECKPOINT_LIMIT, LINE_LIMIT};

/// The `start` line, which the agent sends to a worker at startup.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Start {
    /// The session ID, which is the same in every incarnation.
    pub session: String,
    /// The role that this worker implements.
    pub role: String,
    /// The incarnation number: 1 for the role's first process, increasing with each restart.
    pub incarnation: u64,
    /// The number of this role's events (sends and receives) that survive recovery.
    pub position: u64,
    /// The position from which this process executes. It is less than `position` only in mode `replay`.
    pub base: u64,
    /// The number of sends among the events before `base`.
    #[serde(default)]
    pub sent: u64,
    /// The state at `base`: the numbers of the interactions that may come next, joined by `|`, or `end`.
    pub state: String,
    /// The events that may come next at `base`: `peer!label` is a send to `peer`, `peer?label` a receive from it.
    pub next: Vec<String>,
    /// All roles of the protocol.
    pub roles: Vec<String>,
    /// The recovery mode of this role.
    pub mode: Mode,
    /// The size limits for this worker.
    #[serde(default)]
    pub limits: Limits,
    /// The session's deadline in Unix milliseconds, if one was set.
    #[serde(default)]
    pub wanted_by_ms: Option<u64>,
    /// The checkpoint saved at `base`, or `null` if there is none.
    #[serde(default)]
    pub checkpoint: Value,
    /// The checkpoint file saved at `base`, if the checkpoint is a file. It exists until this process exits.
    #[serde(default)]
    pub checkpoint_path: Option<PathBuf>,
}

/// A worker's size limits, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum length of a line, excluding the newline.
    pub line: usize,
    /// Maximum size of a JSON checkpoint.
    pub checkpoint: usize,
    /// Maximum size of a checkpoint file; 0 if no blob store is configured.
    pub checkpoint_file: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { line: LINE_LIMIT - 1, checkpoint: CHECKPOINT_LIMIT, checkpoint_file: 0 }
    }
}

/// The recovery mode, which determines where a role can resume after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The role restarts from the beginning.
    Restart,
    /// The role resumes from one of its checkpoints, or from the beginning.
    Checkpoint,
    /// The role resumes at any position: the worker needs only the name of the protocol state.
    Stateless,
    /// The role resumes at any position by replaying the same messages from a checkpoint or from the beginning.
    Replay,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mode::Restart => "restart",
            Mode::Checkpoint => "checkpoint",
            Mode::Stateless => "stateless",
            Mode::Replay => "replay",
        })
    }
}
