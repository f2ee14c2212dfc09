//! Values that are too large for the log. They are in the agents' blob store, and a small [`Reference`] takes their place.
//!
//! Invariants
//! * a blob is complete and synced before an entry refers to it;
//! * a name is used once and identifies the entry that will refer to it, so a blob that is garbage stays garbage.
//!
//! The agent writes a report's large values to the store and sends references in their place. Clients' values pass through the leader and
//! an agent. Agents list the store, and delete the blobs that the leader finds unreferenced.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Apps;
use super::directive::Assignment;
use super::history::{id_hash, summary_key};
use super::journal::{Event, Journal, Record};
use super::limits;
use super::payload::Payload;
use super::revision::Code;
use super::rollback::Change;
use super::session::AppSession;
use crate::bytes;
use crate::ids::{Epoch, Generation, SessionId};

/// The content type of a payload that holds a [`Reference`].
pub const REFERENCE: &str = "application/vnd.rekindle.blob";
/// See [`Payload::describes_undo`].
const UNDO: &str = ";undo=";
/// The directory of the values that clients have sent.
const UPLOADS: &str = "uploads";
/// The prefix of the directories of archived history. It is followed by the number of the period in which the segments expire.
const ARCHIVE: &str = "archive-";
pub const ARCHIVE_PERIOD_SECONDS: u64 = 3_600;
const VERSION: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// The cluster that wrote it. A cluster that is restored from a backup may have another identity.
    pub cluster: String,
    pub name: Name,
    pub content_type: String,
    pub bytes: u64,
    /// BLAKE3.
    pub hash: [u8; 32],
}

impl Reference {
    pub fn of(payload: &Payload) -> Option<Self> {
        Self::parse(&payload.content_type, &payload.data)
    }

    pub fn parse(content_type: &str, data: &[u8]) -> Option<Self> {
        let body = data.strip_prefix(&[VERSION]).filter(|_| content_type == REFERENCE)?;
        bytes::decode(body).ok().filter(|it: &Self| it.cluster.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    }

    pub fn payload(&self) -> Payload {
        Payload { content_type: REFERENCE.to_owned(), data: bytes::versioned(VERSION, self).into() }
    }
}

impl Payload {
    /// Whether this step outcome or checkpoint describes compensations, which an instance can run without replaying their steps.
    pub fn describes_undo(&self) -> bool {
        self.content_type.contains(UNDO) || Reference::of(self).is_some_and(|it| it.content_type.contains(UNDO))
    }
}

/// A blob's path within its cluster: a directory and a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Name {
    /// A value from the agent's report with this session, epoch and sequence number.
    Reported { session: Generation, epoch: Epoch, sequence: u64, lifetime: Lifetime, nonce: u64 },
    /// An input or signal for the session whose id has this hash, or a code bundle.
    Uploaded { id: [u8; 16], nonce: u64 },
    /// A [segment](super::history::Segment) whose sessions all expire by this second.
    Archived { expires_second: u64, nonce: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lifetime {
    /// Kept while replay needs it.
    Journal,
    /// Kept until the session's history expires, and its parent or child no longer needs it.
    History,
}

impl Lifetime {
    /// The largest value that stays in the log although there is a blob store. Clients can read those without an agent.
    pub fn inline_bytes(self) -> usize {
        match self {
            Lifetime::Journal => limits::INLINE_BYTES,
            Lifetime::History => limits::VALUE_BYTES,
        }
    }
}

impl Name {
    pub fn upload(id: &SessionId, nonce: u64) -> Self {
        Name::Uploaded { id: id_hash(id), nonce }
    }

    /// Whether this directory is worth listing in that second. Segments are many, and none is garbage before its period.
    pub fn may_be_garbage_in(directory: &str, second: u64) -> bool {
        let period = directory.strip_prefix(ARCHIVE).and_then(|period| period.parse::<u64>().ok());
        period.is_none_or(|period| period <= second / ARCHIVE_PERIOD_SECONDS)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Name::Reported { session, epoch, sequence, lifetime, nonce } => {
                let lifetime = if lifetime == Lifetime::Journal { "journal" } else { "history" };
                write!(f, "{}/{lifetime}-{}-{sequence}-{nonce:016x}", session.0, epoch.0)
            }
            Name::Uploaded { id, nonce } => write!(f, "{UPLOADS}/{:032x}-{nonce:016x}", u128::from_be_bytes(id)),
            Name::Archived { expires_second, nonce } => {
                write!(f, "{ARCHIVE}{}/{expires_second}-{nonce:016x}", expires_second / ARCHIVE_PERIOD_SECONDS)
            }
        }
    }
}

impl FromStr for Name {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let parse = || {
            let (directory, file) = text.split_once('/')?;
            let (file, nonce) = file.rsplit_once('-')?;
            let nonce = u64::from_str_radix(nonce, 16).ok()?;
            if directory == UPLOADS {
                return Some(Name::Uploaded { id: u128::from_str_radix(file, 16).ok()?.to_be_bytes(), nonce });
            }
            if directory.starts_with(ARCHIVE) {
                return Some(Name::Archived { expires_second: file.parse().ok()?, nonce });
            }
            let (lifetime, report) = file.split_once('-')?;
            let (epoch, sequence) = report.split_once('-')?;
            Some(Name::Reported {
                session: Generation(directory.parse().ok()?),
                epoch: Epoch(epoch.parse().ok()?),
                sequence: sequence.parse().ok()?,
                lifetime: if lifetime == "journal" { Lifetime::Journal } else { Lifetime::History },
                nonce,
            })
        };
        parse().filter(|name| name.to_string() == text).ok_or(())
    }
}

impl Record {
    /// The value that may have to go to the blob store, and its name in an error message.
    pub fn value_mut(&mut self) -> Option<(&mut Payload, Lifetime, &'static str)> {
        match self {
            Record::Event { event: Event::Step(outcome), .. } => {
                Some((&mut outcome.value, Lifetime::Journal, "the outcome of a step"))
            }
            Record::Rollback(change) => match &mut **change {
                Change::Late { outcome, .. } => Some((&mut outcome.value, Lifetime::Journal, "the outcome of a step")),
                _ => None,
            },
            Record::Store { message, .. } => Some((&mut message.message.payload, Lifetime::Journal, "a message")),
            Record::Checkpoint { checkpoint, .. } => Some((&mut checkpoint.state, Lifetime::Journal, "a checkpoint")),
            Record::Output { payload, .. } => Some((payload, Lifetime::History, "an output")),
            Record::Child { request, .. } => {
                Some((&mut request.input, Lifetime::History, "the input of a child session"))
            }
            Record::Finish { result: Some(payload) } => Some((payload, Lifetime::History, "the result")),
            _ => None,
        }
    }
}

impl Journal {
    fn values(&self) -> impl Iterator<Item = &Payload> {
        let events = self.events.iter().filter_map(|event| match event {
            Event::Step(outcome) => Some(&outcome.value),
            Event::Signal(signal) => Some(&signal.payload),
            Event::Taken(taken) => Some(&taken.payload),
            Event::Fired(timer) => timer.outcome.as_ref().map(|child| &child.result),
            _ => None,
        });
        let stored = self.stored.iter().map(|stored| &stored.message.payload);
        self.checkpoint.iter().map(|checkpoint| &checkpoint.state).chain(events).chain(stored)
    }
}

impl Assignment {
    /// Whether its journals refer to blobs.
    pub fn has_blobs(&self) -> bool {
        let displaced = self.rollbacks.iter().flat_map(|rollbacks| rollbacks.values());
        self.journals.iter().flat_map(Journal::values).chain(displaced).any(|value| value.content_type == REFERENCE)
    }
}

impl AppSession {
    /// The blobs that replay needs.
    fn blobs(&self) -> impl Iterator<Item = Name> {
        self.references().map(|reference| reference.name)
    }

    fn references(&self) -> impl Iterator<Item = Reference> {
        let journals = self.roles.iter().flat_map(|role| role.journal.values());
        let signals = self.signals.iter().map(|signal| &signal.payload);
        let child_inputs = self.children.iter().map(|child| &child.request.input);
        let child_results = self.timers.iter().filter_map(|timer| timer.outcome.as_ref()).map(|child| &child.result);
        let values = [&self.input].into_iter().chain(journals).chain(signals).chain(child_inputs).chain(child_results);
        values.chain(self.rollbacks.iter().flat_map(|it| it.values())).filter_map(Reference::of)
    }
}

impl Apps {
    /// The blobs of revisions and unfinished sessions, without the outputs that have moved to the history store. Some may be repeated.
    pub fn references(&self) -> impl Iterator<Item = Reference> {
        let values = self.sessions.values().flat_map(|session| {
            let outputs = session.roles.iter().flat_map(|role| &role.outputs.recent);
            session.references().chain(outputs.filter_map(Reference::of))
        });
        self.bundles().cloned().chain(values)
    }

    fn bundles(&self) -> impl Iterator<Item = &Reference> {
        self.revisions.values().filter_map(|revision| match &revision.spec.code {
            Code::Stored(bundle) => Some(bundle),
            Code::Bundle(_) | Code::Directory(_) => None,
        })
    }

    /// The blobs in `found` that no entry refers to or will refer to. The state must be at least as recent as the listing of the store, and
    /// the caller must exclude uploads that it has yet to propose. `is_stored` tells whether the history store has a key.
    pub fn garbage(&self, mut found: Vec<Name>, is_stored: impl Fn(&[u8]) -> bool) -> Vec<Name> {
        // Reading every session is slow, and needed only for a blob whose own session is unknown.
        let everywhere = OnceCell::<BTreeSet<Name>>::new();
        let is_used = |name: &Name| {
            everywhere.get_or_init(|| self.sessions.values().flat_map(|it| it.blobs()).collect()).contains(name)
        };
        let is_code = |name: &Name| self.bundles().any(|bundle| bundle.name == *name);
        let mut own: Option<(Generation, BTreeSet<Name>)> = None;
        found.sort_unstable();
        found.retain(|name| match *name {
            Name::Uploaded { id, .. } => !self.history.has_hash(&id, &is_stored) && !is_code(name) && !is_used(name),
            Name::Archived { expires_second, .. } => !self.history.may_have_until(expires_second),
            Name::Reported { session, lifetime: Lifetime::History, .. } => {
                self.session(session).is_none() && !is_stored(&summary_key(session)) && !is_used(name)
            }
            Name::Reported { session, epoch, sequence, .. } => self.session(session).is_none_or(|session| {
                let last_applied = if session.host().is_some() { session.sequence } else { u64::MAX };
                own.take_if(|(generation, _)| *generation != session.generation);
                let (_, used) = own.get_or_insert_with(|| (session.generation, session.blobs().collect()));
                (epoch, sequence) <= (session.epoch, last_applied) && !used.contains(name)
            }),
        });
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_blob_names_are_parsed() {
        let (session, epoch) = (Generation(7), Epoch(2));
        let reported = |lifetime| Name::Reported { session, epoch, sequence: 30, lifetime, nonce: 255 };
        assert_eq!(reported(Lifetime::Journal).to_string(), "7/journal-2-30-00000000000000ff");
        for name in [reported(Lifetime::Journal), reported(Lifetime::History), Name::upload(&SessionId("a".into()), 1)]
        {
            assert_eq!(name.to_string().parse(), Ok(name));
        }
        for other in ["7/notes-2-30-00000000000000ff", "07/journal-2-30-00000000000000ff", "uploads/a-1", "store"] {
            assert_eq!(other.parse::<Name>(), Err(()));
        }
    }

    #[test]
    fn a_segment_is_listed_from_the_hour_of_its_expiry_on() {
        let name = Name::Archived { expires_second: 7_300, nonce: 255 };
        assert_eq!(name.to_string(), "archive-2/7300-00000000000000ff");
        assert_eq!(name.to_string().parse(), Ok(name));
        assert_eq!("archive-1/7300-00000000000000ff".parse::<Name>(), Err(()));
        assert_eq!([7_199, 7_200].map(|second| Name::may_be_garbage_in("archive-2", second)), [false, true]);
        assert!(Name::may_be_garbage_in("uploads", 0) && Name::may_be_garbage_in("7", 0));
    }

    #[test]
    fn a_reference_cannot_leave_the_store() {
        let name = Name::upload(&SessionId("a".into()), 1);
        let of = |cluster: &str| Reference {
            cluster: cluster.into(),
            name,
            content_type: "x".into(),
            bytes: 1,
            hash: [0; 32],
        };
        assert_eq!(Reference::of(&of("0a1b").payload()), Some(of("0a1b")));
        assert_eq!(Reference::of(&of("../etc").payload()), None);
    }
}
