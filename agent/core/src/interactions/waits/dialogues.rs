//! Remembers the answers of an external role, so that a person is not asked twice in an app from a deployment file. After a failure has
//! rolled that role back, its earlier answers count again for as long as it receives the same messages in the same order.
//!
//! The dialogues are only in the agent's memory. Without them, the person is asked again.

use std::collections::BTreeMap;

use rekindle_model::journal::Signal;
use rekindle_protocol::image::RoleId;

use crate::journal::Track;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The sender, the label and the digest of the payload.
    Message(RoleId, String, u64),
    Answer(Box<Signal>),
}

/// The events of each external role by position, including those past the end of its journal.
#[derive(Debug, Default)]
pub(crate) struct Dialogues(BTreeMap<RoleId, BTreeMap<u64, Turn>>);

impl Dialogues {
    /// Notes the role's next event. If it differs from the one before the rollback, no later answer counts.
    pub(crate) fn note(&mut self, track: &Track, turn: Turn) {
        let (turns, position) = (self.0.entry(track.role).or_default(), track.progress.position);
        if turns.get(&position) != Some(&turn) {
            turns.split_off(&position);
            turns.insert(position, turn);
        }
        *turns = turns.split_off(&track.base().position);
    }

    /// Notes an answer to a message that is noted. A rollback returns a signal that names no question to the buffer anyway.
    pub(crate) fn note_answer(&mut self, track: &Track, signal: &Signal) {
        if signal.question.is_some() && self.0.contains_key(&track.role) {
            self.note(track, Turn::Answer(Box::new(signal.clone())));
        } else {
            self.forget(track.role);
        }
    }

    /// The answer that the role gave at this position before a rollback.
    pub(crate) fn answer(&self, track: &Track) -> Option<&Signal> {
        match self.0.get(&track.role)?.get(&track.progress.position)? {
            Turn::Answer(signal) => Some(signal),
            Turn::Message(..) => None,
        }
    }

    /// Forgets a role's events, so that it is asked again.
    pub(crate) fn forget(&mut self, role: RoleId) {
        self.0.remove(&role);
    }
}
