//! Finds the waiting sessions that the leader may move to disk, and the obsolete records of such sessions that a node
//! may delete.

use std::cmp::Reverse;

use rekindle_model::ids::EntryTime;
use rekindle_model::limits;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::offloaded::RecordId;
use rekindle_model::session::{Session, has_never_run};
use rekindle_protocol::mutants::Mutant;

use crate::history::{record_key, split_record_key};
use crate::tables::Apps;

impl Apps {
    /// The sessions that an `Offload` entry would offload now, and that no timer wakes before `quiet_until`.
    pub fn offloadable(&self, quiet_until: EntryTime) -> impl Iterator<Item = &Session> {
        let is_quiet = move |session: &Session| session.due().is_none_or(|due| due > quiet_until);
        self.loaded_sessions().filter(move |it| can_offload(it) && is_quiet(it))
    }

    /// The records of the offloaded sessions, apart from the lost ones.
    pub fn records(&self) -> impl Iterator<Item = RecordId> {
        self.offloaded.values().filter(|session| !session.past.is_lost()).map(|session| session.past.record)
    }

    /// The record with this key, if an offloaded session refers to it.
    pub fn record_at(&self, key: &[u8]) -> Option<RecordId> {
        let (session, entry) = split_record_key(key)?;
        Some(self.offloaded.get(&Reverse(session))?.past.record).filter(|record| record.entry == entry)
    }

    /// Whether no entry after this state needs the record with this key. The state's last entry is at `index`.
    ///
    /// The state must be that of a durable snapshot, because a restart applies all later entries again.
    pub fn is_obsolete_record(&self, index: u64, key: &[u8]) -> bool {
        let is_covered = |(_, entry)| entry <= index || Mutant::RecordDeletedEarly.is_injected();
        split_record_key(key).is_some_and(is_covered) && self.record_at(key).is_none()
    }

    /// Whether the record was written after the snapshot that ends at `snapshot_index`, and is already replaced. A restart would write it again.
    pub fn is_transient_record(&self, snapshot_index: u64, record: RecordId) -> bool {
        record.entry > snapshot_index && self.record_at(&record_key(&record)).is_none()
    }
}

/// Whether the session waits, and has no work left that only a session in memory can do.
pub fn can_offload(session: &Session) -> bool {
    matches!(session.lifecycle.phase, Phase::Waiting | Phase::Paused)
        && session.lifecycle.admitted
        && session.bytes <= limits::OFFLOADED_BYTES
        && session.placement.layout.is_none()
        && session.children.unfinished.iter().all(|child| child.generation.is_some())
        && !has_never_run(session)
}
