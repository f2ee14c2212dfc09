//! Defines the record of a `ctx.link`: a callback URL through which an external role answers one question.
//!
//! A link names its question by the place of that message in its channel. It works whenever that message is the role's open question.
//! The token depends on the message, so another one never gets the same URL. If a rollback takes the message back, the link waits until
//! the role opens it again, or until the ledger withdraws it like any callback.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::journal::{Event, Journal, Question, Signal};

/// The estimated size of a link without its form.
const LINK_BYTES: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerLink {
    /// As for any callback.
    pub name: String,
    pub from: RoleId,
    /// The external role.
    pub to: RoleId,
    /// The question's place among the messages between the two, from 1. `u64::MAX` while a rollback has taken it back.
    pub message: u64,
    /// A JSON object with the schemas of the answers' payloads, by label.
    pub form: String,
    /// A signal has closed the question, rather than a branch that the runtime took.
    pub is_answered: bool,
    /// An answer that a failure has rolled back. It counts again, because its sender cannot know that the question is repeated.
    pub lost_answer: Option<Box<Signal>>,
}

impl AnswerLink {
    /// The number of the asking role's messages that the external role, whose journal this is, has received.
    pub fn received(&self, journal: &Journal) -> u64 {
        let before = journal.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.progress.received.get(self.from));
        before + journal.events.iter().filter(|event| self.is_on_channel(event)).count() as u64
    }

    /// Whether the external role's current question is this link's.
    pub fn is_for(&self, question: &Question, journal: &Journal) -> bool {
        question.from == self.from && self.received(journal) == self.message
    }

    /// Whether the external role has left the question behind before this position of its journal.
    pub fn is_settled(&self, journal: &Journal, end: u64) -> bool {
        let mut received = self.received(journal);
        for (position, event) in (0..journal.end()).rev().zip(journal.events.iter().rev()) {
            if position < end && received >= self.message && matches!(event, Event::Signal(_) | Event::Taken(_)) {
                return true;
            }
            received -= u64::from(self.is_on_channel(event));
        }
        // The answer may be before the checkpoint.
        let has_signal = journal.events.iter().any(|event| matches!(event, Event::Signal(_)));
        received > self.message || (received == self.message && self.is_answered && !has_signal)
    }

    /// The external role's events after the question, if it has received that at this position or later.
    pub fn events_after<'a>(&self, journal: &'a Journal, line: u64) -> Option<&'a [Event]> {
        let past = &journal.events[journal.index_of(line)..];
        let later = usize::try_from(self.received(journal).checked_sub(self.message)?).ok()?;
        let (at, _) = past.iter().enumerate().rev().filter(|(_, event)| self.is_on_channel(event)).nth(later)?;
        Some(&past[at + 1..])
    }

    fn is_on_channel(&self, event: &Event) -> bool {
        matches!(event, Event::Received { from, .. } if *from == self.from)
    }

    pub fn bytes(&self) -> usize {
        LINK_BYTES + self.form.len() + self.lost_answer.as_ref().map_or(0, |it| it.payload.size())
    }
}
