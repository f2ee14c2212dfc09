//! The values that commands carry.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

/// Which code a worker runs, and from where on: what was done before that was done by other code, which it cannot repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// Of the files that make it up.
    pub digest: u64,
    /// The position at which the first process with this code began.
    pub since: u64,
}

impl Version {
    /// Whether code of this digest can repeat what was done from `base` on.
    pub fn repeats(self, digest: u64, base: u64) -> bool {
        self.digest == digest && self.since <= base
    }
}

/// A signal: a message that a client sends as an external role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalMessage {
    /// To whom.
    pub to: RoleId,
    /// The message's label.
    pub label: String,
    /// JSON text.
    pub payload: Vec<u8>,
}

/// Where a paused session resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResumeFrom {
    /// From the recovery line: nothing is done again that need not be.
    Line,
    /// From the stable line, all roles.
    Stable,
    /// This role goes without the states that it has saved since the stable line, and others back as far as they must for that.
    StableOf(RoleId),
}

/// What an agent does for sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Duty {
    /// It runs roles and takes others.
    #[default]
    Open,
    /// It runs those that it has, and is given no others.
    Cordoned,
    /// It is given no others, and those that it has leave where they can.
    Draining,
}
