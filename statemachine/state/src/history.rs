//! Keeps track of finished sessions. When one finishes, every node writes its [`records`] to its history store and drops its journals.
//!
//! An index refuses the ids that have run, and orders the sessions by expiry. At feature level 5 it is in the state. From level 6 on it
//! is in the store, and each entry carries the [`Lookups`] that it needs, so the state does not grow with the history.

mod archive;
mod erasure;
mod lookups;
mod memory_index;
mod records;
mod stored_index;

use std::collections::BTreeSet;

use rekindle_model::command::Archive;
use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_model::ids::{EntryTime, Generation, SessionId};
use rekindle_model::revision::workflows::qualified;
use rekindle_model::session::saved::Saved;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::values::blobs::{IdHash, Name, Reference, id_hash};
use rekindle_model::values::payload::Payload;
use serde::{Deserialize, Serialize};

pub use self::archive::{Draft, Page, Segment};
pub use self::erasure::tombstone;
pub use self::lookups::{Lookups, Query, Store};
use self::memory_index::MemoryIndex;
use self::records::{EXPIRY_BATCH_SIZE, archived_details, encode, expiry_key, id_key};
pub use self::records::{
    Finished, Kind, SUMMARIES_END, decode, details_key, finished_key, is_record_key, journals_key, outputs_key,
    record_key, segment_of, snapshot_key, split_record_key, summary_generation, summary_key, values,
};
pub use self::records::{Key, app_hash, delete_details, spill};
pub(crate) use self::stored_index::StoredIndex;

/// The number of index entries that one entry moves from the state to the store.
const MIGRATION_BATCH_SIZE: usize = 1_024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    memory: MemoryIndex,
    count: u64,
    bytes: u64,
    /// Present from level 6 on. A snapshot has it at its end.
    #[serde(skip)]
    pub stored: Option<StoredIndex>,
}

impl History {
    /// The session with this id, if the state still has its index entry. That holds for all sessions until an entry with
    /// [`Lookups`] is applied; a node must then read [`finished_key`] from its store too.
    pub fn in_state(&self, id: &SessionId) -> Option<Finished> {
        self.by_hash(&id_hash(id))
    }

    fn by_hash(&self, hash: &IdHash) -> Option<Finished> {
        self.memory.get(hash).or_else(|| self.stored.as_ref()?.get(hash))
    }

    /// Whether the entry that is being applied can tell if this id is in the history.
    pub fn knows(&self, id: &SessionId) -> bool {
        self.stored.as_ref().is_none_or(|index| index.knows(&id_hash(id)))
    }

    /// Whether a session whose id has this hash is in the history. `is_stored` tells whether the store has a key.
    pub(crate) fn has_hash(&self, hash: &IdHash, is_stored: impl FnOnce(&[u8]) -> bool) -> bool {
        self.by_hash(hash).is_some() || is_stored(&id_key(hash))
    }

    /// Whether the index is in the store, or is moving there.
    pub fn is_indexed_in_store(&self) -> bool {
        self.stored.is_some()
    }

    /// The subset of `sessions` that the index in the state has. A backup of level 5 may also hold the records of deleted sessions.
    pub fn among(&self, sessions: &BTreeSet<Generation>) -> BTreeSet<Generation> {
        self.memory.iter().map(|finished| finished.generation).filter(|it| sessions.contains(it)).collect()
    }

    /// The index entries that are in the state.
    pub fn in_memory(&self) -> &MemoryIndex {
        &self.memory
    }

    /// Adopts the totals of an audit.
    pub fn correct(&mut self, count: u64, bytes: u64, first_expiry_second: Option<u64>) {
        (self.count, self.bytes) = (count, bytes);
        self.stored.iter_mut().for_each(|index| index.release_all(first_expiry_second));
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// The size of the finished sessions' records, before compression.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// When the next `Expire` has work: a session expires, or index entries are left to move to the store.
    pub fn next_expiry(&self) -> Option<EntryTime> {
        self.first_expiry_second().map(|second| EntryTime(second.saturating_mul(1_000).saturating_add(self.lag_ms())))
    }

    fn first_expiry_second(&self) -> Option<u64> {
        match (&self.stored, self.memory.first_expiry_second()) {
            (None, second) => second,
            (Some(_), Some(_)) => Some(0),
            (Some(index), None) => index.first_expiry_second(),
        }
    }

    /// How far the stored expiry times are behind the time of applications.
    pub(crate) fn lag_ms(&self) -> u64 {
        self.stored.as_ref().and_then(|index| index.lag_ms).unwrap_or(0)
    }

    /// Postpones the expiry of the sessions so far.
    pub fn postpone(&mut self, by_ms: u64) {
        let lag_ms = self.lag_ms().saturating_add(by_ms);
        self.stored.iter_mut().for_each(|index| index.lag_ms = Some(lag_ms));
    }

    fn expiry_second(&self, expires: EntryTime) -> u64 {
        expires.0.saturating_sub(self.lag_ms()).div_ceil(1_000)
    }

    pub fn begin_entry(&mut self, lookups: Option<&Lookups>) {
        self.stored.iter_mut().for_each(|index| index.begin_entry(lookups));
    }

    pub fn end_entry(&mut self) {
        self.stored.iter_mut().for_each(StoredIndex::end_entry);
    }

    /// Stores a session of an app.
    pub fn add(
        &mut self,
        (summary, details, journals): (&Summary, &Details, Option<&Saved>),
        spilled_bytes: u64,
        expires: EntryTime,
        effects: &mut Vec<Effect>,
    ) {
        let generation = summary.generation;
        let mut records = vec![(summary_key(generation), encode(summary)), (details_key(generation), encode(details))];
        records.extend(journals.map(|saved| (journals_key(generation), encode(saved))));
        let bytes = spilled_bytes + records.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
        effects.extend(records.into_iter().map(|(key, value)| Effect::History(HistoryWrite::Put { key, value })));
        let kind = Kind::App { app: app_hash(&qualified(&summary.app, &summary.workflow)), spilled: spilled_bytes > 0 };
        let (hash, expires_second) = (id_hash(&summary.id), self.expiry_second(expires));
        self.insert(Finished { hash, generation, expires_second, bytes, kind }, effects);
    }

    /// Replaces the summary of a finished session, whose record had `old_bytes`.
    pub fn replace_summary(
        &mut self,
        finished: Finished,
        (summary, old_bytes): (&Summary, u64),
        effects: &mut Vec<Effect>,
    ) {
        // The summary was read before the erasure.
        if finished.kind.is_erased() {
            return;
        }
        let value = encode(summary);
        let bytes = finished.bytes.saturating_sub(old_bytes) + value.len() as u64;
        self.bytes = self.bytes.saturating_sub(finished.bytes) + bytes;
        effects.push(Effect::History(HistoryWrite::Put { key: summary_key(finished.generation), value }));
        self.memory.remove(&finished.hash);
        self.index(Finished { bytes, ..finished }, effects);
    }

    /// Keeps the blobs of other sessions among these values for as long as the history has this session.
    pub fn borrow_blobs<'a>(
        &mut self,
        (borrower, is_renamed): (Generation, bool),
        values: impl Iterator<Item = &'a Payload>,
    ) {
        let is_foreign = |name: &Name| match name {
            Name::Reported { session, .. } => *session != borrower,
            // An upload belongs to an id.
            Name::Uploaded { .. } => is_renamed,
            Name::Archived { .. } => false,
        };
        let names: BTreeSet<Name> = values.filter_map(Reference::of).map(|it| it.name).filter(is_foreign).collect();
        if let Some(index) = self.stored.as_mut().filter(|_| !names.is_empty()) {
            index.borrowed_blobs.insert(borrower, names.into_iter().collect());
        }
    }

    pub(crate) fn borrowed_blobs(&self) -> impl Iterator<Item = Name> {
        self.stored.iter().flat_map(|index| index.borrowed_blobs.values()).flatten().copied()
    }

    /// Stores a session of a deployment file.
    pub fn add_snapshot(
        &mut self,
        (id, generation, outcome): (&SessionId, Generation, u8),
        value: Vec<u8>,
        expires: EntryTime,
        effects: &mut Vec<Effect>,
    ) {
        let (hash, expires_second, bytes) = (id_hash(id), self.expiry_second(expires), value.len() as u64);
        self.insert(Finished { hash, generation, expires_second, bytes, kind: Kind::Deployment { outcome } }, effects);
        effects.push(Effect::History(HistoryWrite::Put { key: snapshot_key(id), value }));
    }

    fn insert(&mut self, finished: Finished, effects: &mut Vec<Effect>) {
        self.count += 1;
        self.bytes += finished.bytes;
        self.index(finished, effects);
    }

    fn index(&mut self, finished: Finished, effects: &mut Vec<Effect>) {
        let Some(index) = &mut self.stored else { return self.memory.insert(finished) };
        index.set(finished.hash, Some(finished));
        effects.extend(finished.index_puts().map(Effect::History));
    }

    pub fn delete(&mut self, id: &SessionId, effects: &mut Vec<Effect>) {
        if let Some(finished) = self.in_state(id) {
            self.remove(finished, effects);
        }
    }

    fn remove(&mut self, finished: Finished, effects: &mut Vec<Effect>) {
        self.memory.remove(&finished.hash);
        self.count = self.count.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(finished.bytes);
        effects.extend(finished.deletions().into_iter().map(Effect::History));
        if let Some(index) = &mut self.stored {
            index.set(finished.hash, None);
            index.borrowed_blobs.remove(&finished.generation);
            effects.extend(finished.index_deletions().map(Effect::History));
        }
    }

    pub fn expire(&mut self, now: EntryTime, effects: &mut Vec<Effect>) {
        let now = EntryTime(now.0.saturating_sub(self.lag_ms()));
        let Some(index) = &mut self.stored else {
            let expired = self.memory.take_earliest(now.0 / 1_000, EXPIRY_BATCH_SIZE);
            return expired.into_iter().for_each(|finished| self.remove(finished, effects));
        };
        for (second, hash) in index.take_due(now.0 / 1_000, EXPIRY_BATCH_SIZE) {
            match self.by_hash(&hash).filter(|finished| finished.expires_second == second) {
                Some(finished) => self.remove(finished, effects),
                // The session was deleted after the lookup, and its id may be in use again.
                None => effects.push(Effect::History(HistoryWrite::Delete { key: expiry_key(second, &hash) })),
            }
        }
        for finished in self.memory.take_earliest(u64::MAX, MIGRATION_BATCH_SIZE) {
            self.index(finished, effects);
        }
    }

    /// The deletions of the records that this index has and `later` does not. Both must be in the state.
    pub(crate) fn obsolete_in(&self, later: &History) -> impl Iterator<Item = HistoryWrite> {
        let is_kept = |old: &Finished| match (old.kind, later.by_hash(&old.hash)) {
            // A later session of the same id has overwritten the record.
            (Kind::Deployment { .. }, Some(Finished { kind: Kind::Deployment { .. }, .. })) => true,
            (_, new) => new.is_some_and(|new| new.generation == old.generation),
        };
        self.memory.iter().filter(move |old| !is_kept(old)).flat_map(Finished::deletions)
    }

    /// Skips the sessions that have gone or moved since their records were read, and all of them if the lookups are outdated.
    pub fn archive(&mut self, archive: &Archive, effects: &mut Vec<Effect>) {
        self.move_to_segment(archive, false, effects);
    }

    /// With `from_segment`, it moves the sessions that are archived instead of those that are not.
    fn move_to_segment(&mut self, archive: &Archive, from_segment: bool, effects: &mut Vec<Effect>) {
        let stub = archived_details(&archive.segment);
        for moved in &archive.sessions {
            let finished = self.stored.as_ref().and_then(|index| index.get(&moved.hash));
            let Some(finished) = finished.filter(|it| it.generation == moved.generation) else { continue };
            let ((Kind::App { app, spilled }, false) | (Kind::Archived { app, spilled }, true)) =
                (finished.kind, from_segment)
            else {
                continue;
            };
            let bytes = finished.bytes.saturating_sub(moved.bytes) + stub.len() as u64;
            self.bytes = self.bytes.saturating_sub(finished.bytes) + bytes;
            // A reader that misses the journals must find the reference, so it is written first.
            let put = HistoryWrite::Put { key: details_key(moved.generation), value: stub.clone() };
            effects.extend([put, HistoryWrite::Delete { key: journals_key(moved.generation) }].map(Effect::History));
            self.index(Finished { bytes, kind: Kind::Archived { app, spilled }, ..finished }, effects);
        }
    }

    /// Whether a session that expires by this second may be left.
    pub(crate) fn may_have_until(&self, second: u64) -> bool {
        self.first_expiry_second().is_some_and(|first| first <= second)
    }
}
