//! Lists the keys of the history that each write to disk has changed, so that the leader can send a follower only
//! those.
//!
//! Invariant: the flushes that are listed up to an index cover every change from [`Marks::changes_after`] up to that index.

use std::io;

use bytes::Bytes;
use rekindle_proto::payload::Format;

use super::{BATCH_BYTES, HistoryStore, Marks};
use crate::state::history_buffer::{KeyRange, TABLE, Writes, on_disk, op};
use crate::storage::{Op, corrupt};

const CHANGED_KEYS: Format = Format::disk("history's changes", 1);
const CHANGES: [u8; 2] = [u8::MAX, 1];
/// The list covers this many entries per session in the history. For a follower that lacks more, a full copy costs about as much.
const ENTRIES_PER_SESSION: u64 = 4;
const MIN_ENTRIES: u64 = 1 << 16;
const MAX_ENTRIES: u64 = 1 << 26;
/// The maximum number of flushes in one page.
const FLUSHES_PER_PAGE: usize = 256;

fn key(index: u64) -> Vec<u8> {
    [&CHANGES[..], &index.to_be_bytes()].concat()
}

/// Lists the keys of a flush that ends with the entry at `index`, and trims the list to suit a history of `sessions`.
pub(super) fn record(marks: &mut Marks, index: u64, writes: &Writes, sessions: u64) -> Vec<Op> {
    let keys: Vec<_> = writes.records.keys().collect();
    let mut ops = vec![op(&key(index), Some(CHANGED_KEYS.encode(&(&writes.ranges, keys)).into()))];
    let retained = sessions.saturating_mul(ENTRIES_PER_SESSION).clamp(MIN_ENTRIES, MAX_ENTRIES);
    if index.saturating_sub(marks.changes_after) > retained + retained / 4 {
        marks.changes_after = index - retained;
        let (from, to) = (on_disk(&key(0)), on_disk(&key(marks.changes_after + 1)));
        ops.extend([Op::DeleteRange { table: TABLE, from, to }, marks.put()]);
    }
    ops
}

impl HistoryStore {
    /// The current values of about [`BATCH_BYTES`] of the keys that the entries in `after + 1..=flushed` changed, and the index of the
    /// last entry that they cover. Blocks.
    pub(super) fn changes(&self, after: u64, flushed: u64) -> io::Result<(Writes, u64)> {
        let lists = self.scan(&key(after + 1), &key(flushed + 1), FLUSHES_PER_PAGE)?;
        let (mut writes, mut bytes, mut through) = (Writes::default(), 0, flushed);
        for (listed, value) in lists {
            let (ranges, keys): (Vec<KeyRange>, Vec<Vec<u8>>) = CHANGED_KEYS.decode(&value).map_err(corrupt)?;
            let records = keys.into_iter().map(|key| self.get(&key).map(|value| (key, value)));
            let records = records.collect::<io::Result<Vec<_>>>()?;
            bytes += value.len() + records.iter().flat_map(|(_, value)| value).map(Bytes::len).sum::<usize>();
            if bytes > BATCH_BYTES && !writes.is_empty() {
                break;
            }
            writes.ranges.extend(ranges);
            writes.records.extend(records);
            through = u64::from_be_bytes(listed[CHANGES.len()..].try_into().map_err(corrupt)?);
            if bytes > BATCH_BYTES / 2 {
                break;
            }
        }
        Ok((writes, through))
    }
}
