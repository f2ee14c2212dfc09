//! Splits a waiting session into a *head* in memory and its journals (its *past*) on disk, and joins the two again. The past is in a
//! *record* of every node's history store.
//!
//! The head keeps the few facts about the past that signals, timers, cancellations and listings need. It also keeps their changes to the
//! past, which are applied when the record is loaded.
//!
//! Invariants
//! * a record is immutable, and every replica derives the same bytes for it;
//! * a [`SessionRecord`] is decoded only from bytes that have the digest in its head;
//! * offloading a session and loading it again gives the same session.

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use serde::{Deserialize, Serialize};

use super::past::{AnyPast, Past, PastChange};
use super::retries::Retrying;
use super::{ROLE_BYTES, Session};
use crate::encoding::{bytes, is_default};
use crate::ids::{Generation, SessionId};
use crate::interactions::inbox::Exchange;
use crate::interactions::shown::Overwritten;
use crate::journal::Question;
use crate::reply::Refusal;
use crate::rollback::Resolution;
use crate::session::lifecycle::{Pause, Phase};
use crate::values::blobs::Reference;
use crate::values::payload::Payload;

/// The format version of records.
const VERSION: u8 = 1;
/// The estimated memory of a reference to the blob store.
const REFERENCE_BYTES: usize = 192;
pub const LOST: &str = "no node has an intact copy of its journals";
const LOST_HINT: &str = "resume it once all nodes are up; otherwise restore it from a backup, or terminate it";

pub type OffloadedSession = Session<OffloadedPast>;

/// Names a record, and tells its bytes from any others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecordId {
    pub session: Generation,
    /// The index of the entry that wrote it.
    pub entry: u64,
    digest: [u8; 16],
}

impl RecordId {
    pub fn matches(&self, stored: &[u8]) -> bool {
        digest(stored) == self.digest || Mutant::RecordTrusted.is_injected()
    }

    /// `None` unless these are the record's bytes.
    pub fn open(&self, stored: &[u8]) -> Option<SessionRecord> {
        let body = stored.strip_prefix(&[VERSION]).filter(|_| self.matches(stored))?;
        Some(SessionRecord { id: *self, ..bytes::decode(body).ok()? })
    }
}

fn digest(stored: &[u8]) -> [u8; 16] {
    blake3::hash(stored).as_bytes().first_chunk().copied().unwrap_or_default()
}

/// The contents of a record: a past, and the values that the session's inbox holds for clients.
#[derive(Debug, Default)]
pub struct SessionRecord {
    pub id: RecordId,
    pub past: Past,
    pub exchanges: VecDeque<Exchange>,
    pub published: BTreeMap<RoleId, Payload>,
    pub overwritten: Overwritten,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffloadedPast {
    pub record: RecordId,
    /// The estimated memory that offloading has freed.
    pub bytes: u64,
    pub roles: Box<[RoleFacts]>,
    pub extras: Option<Box<Extras>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleFacts {
    question: Option<Box<Question>>,
    position: u64,
    spilled_outputs: u64,
    settles_calls: bool,
}

/// What most offloaded sessions do not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Extras {
    /// The changes since the record was written, oldest first.
    pub(crate) deferred: Vec<PastChange>,
    /// The leader has found the record on no node.
    pub is_lost: bool,
    pub retry: Option<Retrying>,
    has_violation: bool,
    open_steps: u64,
    resolutions: Vec<Resolution>,
    references: Vec<Reference>,
}

impl OffloadedPast {
    pub fn record(&self) -> RecordId {
        self.record
    }

    pub fn is_lost(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.is_lost)
    }

    /// Stands in for a lost record. It has the session's roles, and nothing that they have done.
    pub fn blank_record(&self) -> SessionRecord {
        let mut record = SessionRecord { id: self.record, ..SessionRecord::default() };
        record.past.roles.resize_with(self.roles.len(), Default::default);
        for (role, facts) in record.past.roles.iter_mut().zip(&self.roles) {
            role.outputs.count = facts.spilled_outputs;
        }
        record
    }
}

impl AnyPast for OffloadedPast {
    fn loaded(&self) -> Option<&Past> {
        None
    }

    fn loaded_mut(&mut self) -> Option<&mut Past> {
        None
    }

    fn offloaded(&self) -> Option<&OffloadedPast> {
        Some(self)
    }

    fn role_count(&self) -> usize {
        self.roles.len()
    }

    fn question(&self, role: RoleId) -> Option<&Question> {
        self.roles.get(role.index())?.question.as_deref()
    }

    fn position(&self, role: RoleId) -> Option<u64> {
        Some(self.roles.get(role.index())?.position)
    }

    fn spilled_outputs(&self, role: RoleId) -> Option<u64> {
        Some(self.roles.get(role.index())?.spilled_outputs)
    }

    fn settles_calls(&self, role: RoleId) -> bool {
        self.roles.get(role.index()).is_some_and(|role| role.settles_calls)
    }

    fn has_violation(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.has_violation)
    }

    fn open_step_count(&self) -> u64 {
        self.extras.as_ref().map_or(0, |extras| extras.open_steps)
    }

    fn resolutions(&self) -> &[Resolution] {
        self.extras.as_ref().map_or(&[], |extras| &extras.resolutions)
    }

    fn references(&self) -> Vec<Reference> {
        self.extras.as_ref().map_or_default(|extras| extras.references.clone())
    }

    fn change(&mut self, change: PastChange) -> i64 {
        let extras = self.extras.get_or_insert_default();
        extras.has_violation &= change != PastChange::PauseLifted;
        if !Mutant::DeferredChangeDropped.is_injected() {
            extras.deferred.push(change);
        }
        0
    }
}

impl Session {
    /// The session's head, and the record that the entry at this index writes for it.
    pub fn offload(self, entry: u64) -> (OffloadedSession, Vec<u8>) {
        let retry = Retrying::in_past(&self.past, &self.timers);
        let (mut head, past) = self.replace_past(Past::default());
        let extras = Extras {
            retry,
            has_violation: past.has_violation(),
            open_steps: past.open_step_count(),
            resolutions: past.resolutions().to_vec(),
            references: past.references(),
            ..Extras::default()
        };
        let facts = |(id, role): (RoleId, &super::RoleState)| RoleFacts {
            question: role.question.clone(),
            position: past.position(id).unwrap_or_default(),
            spilled_outputs: role.outputs.before(),
            settles_calls: past.settles_calls(id),
        };
        let roles: Box<[RoleFacts]> = (0..).map(RoleId).zip(&past.roles).map(facts).collect();
        let mut record = SessionRecord { past, ..SessionRecord::default() };
        head.swap_values(&mut record);
        let stored = bytes::versioned(VERSION, &record);
        let kept = head.head_bytes() + roles.len() * ROLE_BYTES + extras.references.len() * REFERENCE_BYTES;
        let past = OffloadedPast {
            record: RecordId { session: head.generation, entry, digest: digest(&stored) },
            bytes: head.bytes.saturating_sub(kept as u64),
            roles,
            extras: (!is_default(&extras)).then(|| Box::new(extras)),
        };
        // A clone has no spare capacity.
        (head.replace_past(past).0.clone(), stored)
    }

    /// Exchanges the values of the inbox with those of a record.
    fn swap_values(&mut self, record: &mut SessionRecord) {
        let Some(inbox) = &mut self.signals.inbox else { return };
        std::mem::swap(&mut inbox.exchanges, &mut record.exchanges);
        std::mem::swap(&mut inbox.published, &mut record.published);
        std::mem::swap(&mut inbox.overwritten, &mut record.overwritten);
    }
}

impl OffloadedSession {
    /// The whole session. The record must be its own.
    pub fn load(self, mut record: SessionRecord) -> Session {
        let (mut session, offloaded) = self.replace_past(std::mem::take(&mut record.past));
        session.swap_values(&mut record);
        for change in offloaded.extras.into_iter().flat_map(|extras| extras.deferred) {
            session.change_past(change);
        }
        session
    }

    /// Keeps the session paused for as long as its record is lost.
    pub fn pause_if_lost(&mut self) {
        if self.past.is_lost() {
            let pause = || Box::new(Pause { reason: format!("{LOST}\nhint: {LOST_HINT}"), retry: None });
            self.lifecycle.pause.get_or_insert_with(pause);
            self.lifecycle.phase = Phase::Paused;
        }
    }
}

/// The error for a command or query that needs a record which no node has.
pub fn lost_record(id: &SessionId) -> Refusal {
    Refusal::Invalid(format!("session `{id}` cannot be loaded: {LOST}\nhint: {LOST_HINT}"))
}
