//! Buffers the changes to the history store that are applied but not on disk yet. The log has them, so they need no sync of their own.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Mutex;

use bytes::Bytes;
use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_state::history::is_record_key;

use crate::runtime::lock;
use crate::storage::Op;
pub(crate) use crate::storage::history_keys::{PREFIX, RECORD_LIST, TABLE, listed_op, on_disk, op};

/// The keys from the first up to, but not including, the second.
pub(crate) type KeyRange = (Vec<u8>, Vec<u8>);

/// The net effect of a sequence of writes.
#[derive(Default)]
pub(crate) struct Writes {
    /// Deleted before `records` are written.
    pub(crate) ranges: Vec<KeyRange>,
    /// `None` deletes the key.
    pub(crate) records: BTreeMap<Vec<u8>, Option<Bytes>>,
}

impl Writes {
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.records.is_empty()
    }

    pub(crate) fn ops(&self) -> Vec<Op> {
        let range = |(from, to): &KeyRange| Op::DeleteRange { table: TABLE, from: on_disk(from), to: on_disk(to) };
        let records = self.records.iter().flat_map(|(key, value)| listed_op(key, value.clone()));
        self.ranges.iter().map(range).chain(records).collect()
    }
}

pub(crate) fn covers(ranges: &[KeyRange], key: &[u8]) -> bool {
    ranges.iter().any(|(from, to)| (from.as_slice()..to.as_slice()).contains(&key))
}

#[derive(Default)]
pub(crate) struct HistoryBuffer(Mutex<Buffered>);

/// Each write has the index of its entry.
#[derive(Default)]
struct Buffered {
    records: BTreeMap<Vec<u8>, (u64, Option<Bytes>)>,
    ranges: Vec<(u64, KeyRange)>,
    /// The size of the writes since the last [`HistoryBuffer::pending`].
    bytes: usize,
    last_written: u64,
    imported_through: u64,
}

impl HistoryBuffer {
    /// Buffers a write of the entry at `index`, unless the disk already has that entry's effects or later ones.
    pub(crate) fn push(&self, index: u64, write: HistoryWrite) {
        let mut buffered = lock(&self.0);
        // The record of an offloaded session is immutable, so it undoes nothing. The leader may have deleted its own copy already.
        if !matches!(&write, HistoryWrite::Put { key, .. } if is_record_key(key)) {
            if index <= buffered.imported_through {
                return;
            }
            buffered.last_written = index;
        }
        buffered.bytes += size_of::<Op>();
        match write {
            HistoryWrite::Put { key, value } => {
                buffered.bytes += value.len();
                buffered.records.insert(key, (index, Some(value.into())));
            }
            HistoryWrite::Delete { key } => drop(buffered.records.insert(key, (index, None))),
            HistoryWrite::DeleteRange { from, to } => {
                buffered.records.extract_if(from.clone()..to.clone(), |_, _| true).for_each(drop);
                buffered.ranges.push((index, (from, to)));
            }
        }
    }

    /// Buffers the writes among an entry's effects, and drops the rest.
    pub(crate) fn push_effects(&self, index: u64, effects: Vec<Effect>) {
        for effect in effects {
            if let Effect::History(write) = effect {
                self.push(index, write);
            }
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        lock(&self.0).bytes
    }

    /// The index of the last entry that changed the history.
    pub(crate) fn last_written(&self) -> u64 {
        lock(&self.0).last_written
    }

    /// The index up to which the leader has sent the history.
    pub(crate) fn imported_through(&self) -> u64 {
        lock(&self.0).imported_through
    }

    /// Records that the disk has the effects of all entries up to `index`. Their writes would now undo later ones, and are dropped.
    pub(crate) fn set_imported_through(&self, index: u64) {
        lock(&self.0).imported_through = index;
    }

    /// A copy of all writes, for a flush. They stay readable here until [`HistoryBuffer::clear_through`].
    pub(crate) fn pending(&self) -> Writes {
        lock(&self.0).bytes = 0;
        self.range(&[], &[u8::MAX])
    }

    /// Drops the writes of the entries up to `index`, which are on disk now.
    pub(crate) fn clear_through(&self, index: u64) {
        let mut buffered = lock(&self.0);
        buffered.records.retain(|_, (written, _)| *written > index);
        buffered.ranges.retain(|(written, _)| *written > index);
    }

    /// The buffered value of a key, or else the result of `read`.
    pub(crate) fn get_or<E>(
        &self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        let buffered = lock(&self.0);
        if let Some((_, value)) = buffered.records.get(key) {
            return Ok(value.clone());
        }
        let is_deleted = buffered.ranges.iter().any(|(_, range)| covers(std::slice::from_ref(range), key));
        drop(buffered);
        if is_deleted { Ok(None) } else { read() }
    }

    /// The writes that affect the keys in `from..to`.
    pub(crate) fn range(&self, from: &[u8], to: &[u8]) -> Writes {
        let buffered = lock(&self.0);
        let records = buffered.records.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        let records = records.take_while(|(key, _)| key.as_slice() < to);
        let ranges = buffered.ranges.iter().map(|(_, range)| range);
        Writes {
            ranges: ranges.filter(|(first, end)| first.as_slice() < to && from < end.as_slice()).cloned().collect(),
            records: records.map(|(key, (_, value))| (key.clone(), value.clone())).collect(),
        }
    }
}
