//! Defines the commands that agents sent for sessions, and the values in the commands of clients.
//! Only logs of deployment-file sessions (up to 0.8.0) use this.

mod agent;
mod report;
pub mod waiting;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

pub use self::agent::AgentReport;
pub use self::report::{FailureCause, Hold, Warning};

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
