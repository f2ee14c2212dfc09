//! Keeps the recent changes to the on-disk index of finished sessions, which the leader's read of it (a [`Lookups`]) may have missed. From
//! feature level 6 on, they are the only part of that index in the replicated state.
//!
//! Invariants
//! * the store has every change, and the state has those after `released`;
//! * a lookup that saw at least `released` changes therefore gives the current answer, once later changes are laid over it.

use std::collections::BTreeMap;

use rekindle_model::encoding::is_default;
use rekindle_model::ids::{Generation, StoreId};
use rekindle_model::shared::SharedMap;
use rekindle_model::values::blobs::{IdHash, Name, UsedStore};
use serde::{Deserialize, Serialize};

use super::lookups::Lookups;
use super::records::Finished;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredIndex {
    /// The number of changes so far.
    sequence: u64,
    /// The number of changes that only the store has.
    released: u64,
    /// The latest change of each id, with its number. `None` is a deletion.
    latest: SharedMap<IdHash, (u64, Option<Finished>)>,
    by_number: SharedMap<u64, IdHash>,
    /// No session in the store expires before this second.
    first_expiry_second: Option<u64>,
    /// The expiry times in the store are this much behind the time of applications, so that postponing them rewrites no record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
    /// The finished sessions that refer to blobs of others: a child to its input, or a parent to the results of its children.
    #[serde(skip_serializing_if = "is_default")]
    pub borrowed_blobs: SharedMap<Generation, Vec<Name>>,
    /// The index of the last entry that erased sessions.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) last_erasure: u64,
    /// The blob stores that an erasure must sweep.
    #[serde(skip_serializing_if = "is_default")]
    pub used_stores: BTreeMap<StoreId, UsedStore>,
    /// The lookups of the entry that is being applied, if they are recent enough. `None` between entries.
    #[serde(skip)]
    lookups: Option<Lookups>,
}

impl StoredIndex {
    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.latest.is_empty()
    }

    pub(crate) fn first_expiry_second(&self) -> Option<u64> {
        self.first_expiry_second
    }

    pub fn begin_entry(&mut self, lookups: Option<&Lookups>) {
        self.lookups = lookups.filter(|it| it.sequence >= self.released).cloned();
    }

    pub fn end_entry(&mut self) {
        let Some(lookups) = self.lookups.take() else { return };
        self.released = self.released.max(lookups.release.min(self.sequence));
        while self.by_number.keys().next().is_some_and(|first| *first <= self.released)
            && let Some((_, hash)) = self.by_number.pop_first()
        {
            self.latest.remove(&hash);
        }
    }

    /// Leaves every answer to the store, whose first session expires in this second.
    pub(crate) fn release_all(&mut self, first_expiry_second: Option<u64>) {
        (self.latest, self.by_number) = (SharedMap::default(), SharedMap::default());
        (self.released, self.first_expiry_second) = (self.sequence, first_expiry_second);
    }

    /// Whether [`StoredIndex::get`] gives the true answer for this id.
    pub fn knows(&self, hash: &IdHash) -> bool {
        self.released == 0
            || self.latest.contains_key(hash)
            || self.lookups.as_ref().is_some_and(|it| it.found.contains_key(hash))
    }

    pub fn get(&self, hash: &IdHash) -> Option<Finished> {
        match self.latest.get(hash) {
            Some((_, finished)) => *finished,
            None => *self.lookups.as_ref()?.found.get(hash)?,
        }
    }

    pub fn set(&mut self, hash: IdHash, finished: Option<Finished>) {
        self.sequence += 1;
        if let Some((earlier, _)) = self.latest.insert(hash, (self.sequence, finished)) {
            self.by_number.remove(&earlier);
        }
        self.by_number.insert(self.sequence, hash);
        self.first_expiry_second =
            self.first_expiry_second.into_iter().chain(finished.map(|it| it.expires_second)).min();
    }

    /// The keys of at most `limit` sessions that expire by `last_second`, earliest first. The caller must delete them.
    pub(crate) fn take_due(&mut self, last_second: u64, limit: usize) -> Vec<(u64, IdHash)> {
        let (mut keys, next_stored) = match self.lookups.as_ref().and_then(|it| it.expiries.as_ref()) {
            Some(expiries) => (expiries.due.clone(), expiries.next_second),
            None if self.released == 0 => (Vec::new(), None),
            None => return Vec::new(),
        };
        let changed = self.latest.values().filter_map(|(_, finished)| *finished);
        keys.extend(changed.map(|finished| (finished.expires_second, finished.hash)));
        keys.sort_unstable();
        keys.dedup();
        let due = keys.partition_point(|(second, _)| *second <= last_second).min(limit);
        self.first_expiry_second = keys.get(due).map(|(second, _)| *second).into_iter().chain(next_stored).min();
        keys.truncate(due);
        keys
    }
}
