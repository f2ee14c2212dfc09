//! Changes to the history that are applied and not on disk yet. The log has them, so they need no sync of their own.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rekindle_statemachine::apps::command::HistoryWrite;

use crate::storage::{Op, Table};

/// The history shares a table with the node's metadata: a release that does not know a table cannot open the database,
/// which would prevent rolling an upgrade back.
pub(crate) const TABLE: Table = Table::Meta;
pub(crate) const PREFIX: &[u8] = b"history/";

pub(crate) fn on_disk(key: &[u8]) -> Bytes {
    [PREFIX, key].concat().into()
}

#[derive(Default)]
pub(crate) struct HistoryBuffer(Mutex<Buffered>);

#[derive(Default)]
struct Buffered {
    ops: Vec<Op>,
    bytes: usize,
    /// The buffered records by key. Deletions need no tombstone, because the state determines which records exist.
    records: BTreeMap<Vec<u8>, Bytes>,
}

impl HistoryBuffer {
    fn lock(&self) -> MutexGuard<'_, Buffered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn push(&self, write: HistoryWrite) {
        let mut buffered = self.lock();
        let op = match write {
            HistoryWrite::Put { key, value } => {
                let (stored_as, value) = (on_disk(&key), Bytes::from(value));
                buffered.bytes += value.len();
                buffered.records.insert(key, value.clone());
                Op::Put { table: TABLE, key: stored_as, value }
            }
            HistoryWrite::Delete { key } => Op::Delete { table: TABLE, key: on_disk(&key) },
            HistoryWrite::DeleteRange { from, to } => {
                Op::DeleteRange { table: TABLE, from: on_disk(&from), to: on_disk(&to) }
            }
        };
        buffered.bytes += size_of::<Op>();
        buffered.ops.push(op);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.lock().bytes
    }

    /// Takes the pending writes. The records stay readable here until [`HistoryBuffer::clear`].
    pub(crate) fn take_ops(&self) -> Vec<Op> {
        std::mem::take(&mut self.lock().ops)
    }

    /// Empties the buffer after a flush. Only the task that applies entries calls this, so nothing was pushed since `take_ops`.
    pub(crate) fn clear(&self) {
        *self.lock() = Buffered::default();
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.lock().records.get(key).cloned()
    }

    pub(crate) fn range(&self, from: &[u8], to: &[u8], limit: usize) -> BTreeMap<Vec<u8>, Bytes> {
        let buffered = self.lock();
        let records = buffered.records.range(from.to_vec()..).take_while(|(key, _)| key.as_slice() < to);
        records.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}
