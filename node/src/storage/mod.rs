//! Defines the [`Disk`] trait, a node's durable storage of ordered key-value tables, and groups the modules that implement and guard it.
//!
//! Production uses [`rocks`]; a simulation substitutes a model with synced and unsynced writes. Everything above (log,
//! vote, snapshots) is written against the trait.
//!
//! Invariants
//! * writes happen in the order in which they are given to the [`Writer`](writer::Writer), those of one job atomically;
//! * after a write with [`Durability::Synced`] has returned, it and everything before it survives a crash;
//! * a failed write is never retried, because its effect on the disk is unknown. Only [`renewal`] repeats one that the database has rejected.

pub(crate) mod corruption;
pub(crate) mod data_dir;
mod encrypted;
pub(crate) mod entry_bytes;
pub(crate) mod free_space;
pub(crate) mod history_keys;
pub(crate) mod records;
mod removal;
mod renewal;
pub(crate) mod reserve;
pub(crate) mod rocks;
mod sync_mark;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{self, BoxFuture};

/// A table with its own key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Vote, purge and commit marks, the current snapshot's description, and the history of finished sessions.
    Meta,
    /// Log entries; the key is the index, big endian.
    Log,
    /// Chunks of snapshots.
    Snapshot,
}

/// A write operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Sets a key.
    Put {
        /// The table to write to.
        table: Table,
        key: Bytes,
        value: Bytes,
    },
    /// Removes a key.
    Delete { table: Table, key: Bytes },
    /// Removes every key in `from..to`.
    DeleteRange {
        table: Table,
        /// First key removed.
        from: Bytes,
        /// First key kept.
        to: Bytes,
    },
}

/// The keys of a table in `from..to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub table: Table,
    pub from: Bytes,
    pub to: Bytes,
}

impl Span {
    /// The whole table.
    pub(crate) fn of(table: Table) -> Self {
        Span { table, from: Bytes::new(), to: Bytes::from_static(&[u8::MAX]) }
    }
}

/// Whether a write must survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// May be lost in a crash, together with everything after it.
    Buffered,
    /// Survives a crash, together with everything before it.
    Synced,
}

/// Receives a key and its value, and returns whether to continue.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// A store of ordered tables.
///
/// Reads see every write that has returned. Calls block for as long as the disk takes.
pub trait Disk: Send + Sync + 'static {
    /// Applies all of `ops`, in order, or none of them.
    fn write(&self, ops: &[Op], durability: Durability) -> io::Result<()>;

    /// Writes and syncs many keys, which must be sorted and must not be written concurrently. Other writes continue
    /// meanwhile.
    fn ingest(&self, table: Table, pairs: &[(Bytes, Bytes)]) -> io::Result<()> {
        let puts: Vec<Op> = pairs.iter().cloned().map(|(key, value)| Op::Put { table, key, value }).collect();
        self.write(&puts, Durability::Synced)
    }

    /// The disk that this one wraps. By default, the calls that carry no values go to it.
    fn inner(&self) -> Option<&dyn Disk> {
        None
    }

    /// Frees the space of the deleted keys in `from..to` without waiting for background compaction.
    fn reclaim(&self, table: Table, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.inner().map_or(Ok(()), |disk| disk.reclaim(table, from, to))
    }

    /// Rewrites the files of these spans, which are sorted within each table. Returns whether no file is left that may hold a value of
    /// theirs which was deleted or replaced before the call.
    fn scrub(&self, spans: &[Span]) -> io::Result<bool> {
        self.inner().map_or(Ok(true), |disk| disk.scrub(spans))
    }

    /// For a disk that encrypts its values: the secret with which anything that a key reveals must be hashed.
    fn hash_key(&self) -> Option<[u8; 32]> {
        self.inner()?.hash_key()
    }

    /// Compresses the files that are written for this table from now on. Releases before feature level 6 cannot read those.
    fn compress(&self, table: Table) -> io::Result<()> {
        self.inner().map_or(Ok(()), |disk| disk.compress(table))
    }

    /// A view of a table that later writes do not change. The default copies the table, which suits only a disk in memory.
    fn freeze(self: Arc<Self>, table: Table) -> io::Result<Box<dyn FrozenTable>> {
        let mut pairs = BTreeMap::new();
        self.scan(table, &[], &[u8::MAX], &mut |key, value| {
            pairs.insert(key.to_vec(), value.to_vec());
            ControlFlow::Continue(())
        })?;
        Ok(Box::new(pairs))
    }

    /// Completes when all [`Durability::Synced`] writes are durable. That is immediate unless `write` cannot block, as
    /// in a single-threaded simulation. Only [`WriterMode::Task`](writer::WriterMode::Task) calls this.
    fn settled(&self) -> BoxFuture<'static, ()> {
        self.inner().map_or_else(|| Box::pin(future::ready(())) as BoxFuture<_>, Disk::settled)
    }

    /// The value of a key.
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Visits the pairs with keys in `from..to`, in order, until `visit` breaks.
    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()>;

    /// The pair with the greatest key.
    fn last(&self, table: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>>;
}

/// Copies the pairs with keys in `from..to`, without a sync.
pub(crate) fn copy(source: &dyn Disk, target: &dyn Disk, table: Table, (from, to): (&[u8], &[u8])) -> io::Result<()> {
    const BATCH_BYTES: usize = 4 << 20;
    let (mut batch, mut bytes, mut written) = (Vec::new(), 0, Ok(()));
    source.scan(table, from, to, &mut |key, value| {
        batch.push(Op::Put { table, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
        bytes += key.len() + value.len();
        if bytes >= BATCH_BYTES {
            (written, bytes) = (target.write(&std::mem::take(&mut batch), Durability::Buffered), 0);
        }
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    written.and_then(|()| target.write(&batch, Durability::Buffered))
}

/// A table as it was when [`Disk::freeze`] was called.
pub trait FrozenTable: Send {
    /// See [`Disk::get`].
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// See [`Disk::scan`].
    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()>;
}

impl FrozenTable for BTreeMap<Vec<u8>, Vec<u8>> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        let mut pairs = self.range(from.to_vec()..).take_while(|(key, _)| key.as_slice() < to);
        let _ = pairs.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

/// The error for stored bytes that cannot be decoded.
pub(crate) fn corrupt(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
