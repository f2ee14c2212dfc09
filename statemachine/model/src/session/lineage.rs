//! Defines what a fork stores about the sessions that it was copied from, and the copies from before its checkpoints that a session keeps
//! for later forks and repairs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::ids::{EntryTime, Generation, SessionId};
use crate::interactions::shown::Overwritten;
use crate::revision::RevisionId;
use crate::values::payload::{Payload, read_bytes, write_bytes};

/// A session from which a fork borrows its first events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    pub id: SessionId,
    pub generation: Generation,
    pub forked: EntryTime,
    /// The first execution of its fork.
    pub next_execution: String,
    /// For each role, the position at which the borrowed events end.
    pub line: Vec<u64>,
    /// The `order` of its last step outcome.
    pub steps: u64,
    /// The names of the borrowed callbacks.
    pub callbacks: BTreeSet<String>,
}

impl Original {
    pub fn end_of(&self, role: RoleId) -> u64 {
        self.line.get(role.index()).copied().unwrap_or(0)
    }

    /// Stops borrowing the role's events from this position on.
    pub fn cut(&mut self, role: RoleId, position: u64) {
        if let Some(end) = self.line.get_mut(role.index()) {
            *end = position.min(*end);
        }
    }
}

/// A copy of a session from just before a checkpoint truncated its journals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierCopy {
    /// The roles whose checkpoints followed it.
    pub roles: BTreeSet<RoleId>,
    pub revision: RevisionId,
    /// The end of each role's journal.
    pub ends: Vec<u64>,
    /// The positions from which later rollbacks have undone its events.
    pub cuts: BTreeMap<RoleId, u64>,
    /// The labels and published values that the checkpoints since have passed. From feature level 10 on.
    #[serde(default, skip_serializing_if = "Overwritten::is_empty")]
    pub overwritten: Overwritten,
    /// Its references to blobs.
    pub blobs: Vec<Payload>,
    /// A [`Saved`](super::Saved) without the session's input.
    #[serde(serialize_with = "write_bytes", deserialize_with = "read_bytes")]
    pub encoded: Bytes,
}
