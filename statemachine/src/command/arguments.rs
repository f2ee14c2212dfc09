//! The values that commands carry.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

/// The version of a worker's code, and the position since which it has run. Earlier events came from other code, and
/// cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The digest of the code's files.
    pub digest: u64,
    /// The position at which the first process with this code began.
    pub since: u64,
}

impl Version {
    /// Whether code with this digest can replay the events from `base` on.
    pub fn repeats(self, digest: u64, base: u64) -> bool {
        self.digest == digest && self.since <= base
    }
}

/// A signal: a message that a client sends as an external role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalMessage {
    /// The receiver.
    pub to: RoleId,
    /// The message's label.
    pub label: String,
    /// JSON text.
    pub payload: Vec<u8>,
}

/// Where a paused session resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResumeFrom {
    /// From the recovery line, which repeats as little work as possible.
    Line,
    /// From the stable line, for all roles.
    Stable,
    /// Discards this role's checkpoints after the stable line; the other roles roll back as far as that requires.
    StableOf(RoleId),
}

/// Whether an agent accepts roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Duty {
    /// It runs its roles and accepts new ones.
    #[default]
    Open,
    /// It keeps its roles, but gets no new ones.
    Cordoned,
    /// It gets no new roles, and its roles move away when they can.
    Draining,
}
