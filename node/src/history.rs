//! Implements the history store, which keeps on this node's disk the records of finished sessions and of offloaded ones: waiting sessions
//! whose events have been moved out of memory.
//!
//! Writes are buffered and need no sync, because the log has them. A backup reads a snapshot of the database, so it
//! holds exactly the sessions of its state.
//!
//! Invariants
//! * before a snapshot becomes current, the disk has the history's changes up to its last entry. A node flushes its own before it takes a
//!   snapshot, and receives the leader's before it receives one ([`catch_up`]);
//! * the disk may be ahead of the state, after a restart or a catch-up. Applying the log then leads to the same records.
//!
//! Keys that begin with 255 are derived by each node, and are never sent or saved: `255, 0` has the [`Marks`], `255, 1` the list of
//! [`changes`], and `255, 2` the [`search_index`]. `255, 3` exists once that has the term for orphaned steps, which earlier releases lack.
//! `255, 4` exists once its terms are hashed with the secret of an encrypted disk. `255, 5` lists the [`offloaded`] sessions' records,
//! `255, 6` has the [`residue`], and `255, 8` exists once the index has the terms for relatives and workflows, or is being rebuilt with them.

pub(crate) mod catch_up;
mod changes;
pub(crate) mod fragments;
pub(crate) mod listing_cache;
pub(crate) mod lookups;
pub(crate) mod offloaded;
pub(crate) mod pages;
pub(crate) mod residue;
pub(crate) mod search_index;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::SessionId;
use rekindle_proto::payload::Format;
use rekindle_state::history::{self, Finished, Store};
use rekindle_state::tables::Apps;
use rekindle_statemachine::StateMachine;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use self::listing_cache::ListingCache;
use self::residue::Residue;
use self::search_index::Terms;
use crate::runtime::lock;
use crate::runtime::threads::run_blocking;
use crate::state::history_buffer::{HistoryBuffer, PREFIX, TABLE, Writes, covers, on_disk, op};
use crate::state::replica::Replica;
use crate::storage::free_space::Space;
use crate::storage::records::enable_chunks;
use crate::storage::writer::Writer;
use crate::storage::{Disk, Durability, Op, Span, Table, Visit, corrupt};

const MARKS: Format = Format::disk("history's marks", 1);
const MARKS_KEY: &[u8] = &[u8::MAX, 0];
const ORPHANS_INDEXED_KEY: &[u8] = &[u8::MAX, 3];
const KEYED_TERMS_KEY: &[u8] = &[u8::MAX, 4];
const ALL_TERMS_KEY: &[u8] = &[u8::MAX, 8];
/// A search decodes every buffered summary, so it first flushes a larger buffer.
const SEARCHED_BUFFER_BYTES: usize = 64 << 10;
/// Buffered changes are written once they have this size, and a page ends at about this size.
const BATCH_BYTES: usize = 1 << 20;
/// Sorts after every replicated key.
const END_KEY: &[u8] = &[u8::MAX];

type Records = Vec<(Vec<u8>, Bytes)>;

#[derive(Clone)]
pub(crate) struct HistoryStore {
    disk: Arc<dyn Disk>,
    writer: Writer,
    replica: Arc<Replica>,
    /// Serializes whole writes, and is deliberately held across `.await`.
    progress: Arc<Mutex<Progress>>,
    /// Whether the search index has every summary on disk.
    is_indexed: Arc<AtomicBool>,
    /// Whether a complete index has the terms for relatives and workflows, which releases before feature level 12 do not write.
    has_all_terms: Arc<AtomicBool>,
    terms: Terms,
    listings: Arc<std::sync::Mutex<ListingCache>>,
    sweeps: Arc<offloaded::Sweeps>,
}

#[derive(Default)]
struct Progress {
    /// `None` below feature level 6, where the node may still return to a release that maintains no derived keys.
    marks: Option<Marks>,
    /// The disk has the changes of all entries up to this index.
    flushed: u64,
    copy: Option<catch_up::PartialCopy>,
    assembly: fragments::Assembly,
    residue: Residue,
}

/// How much the derived keys cover.
#[derive(Clone, Serialize, Deserialize)]
struct Marks {
    /// The list of changes is complete for the entries after this index.
    changes_after: u64,
    /// The key of the first summary that may be missing from the search index.
    unindexed_from: Option<Vec<u8>>,
}

impl Marks {
    fn put(&self) -> Op {
        op(MARKS_KEY, Some(MARKS.encode(self).into()))
    }
}

impl HistoryStore {
    pub(crate) fn open(disk: Arc<dyn Disk>, writer: Writer, replica: Arc<Replica>) -> io::Result<Self> {
        let hash_key = disk.hash_key();
        if hash_key.is_some() && disk.get(TABLE, &on_disk(KEYED_TERMS_KEY))?.is_none() {
            // Labels can be guessed from an index that was written before the disk was encrypted.
            let (from, to) = (on_disk(&search_index::INDEX), on_disk(KEYED_TERMS_KEY));
            disk.write(&[Op::DeleteRange { table: TABLE, from, to }], Durability::Synced)?;
            if run_blocking(|| disk.scrub(&Table::ALL.map(Span::of)))? {
                disk.write(&[op(KEYED_TERMS_KEY, Some(Bytes::new()))], Durability::Synced)?;
            }
        }
        let stored = disk.get(TABLE, &on_disk(MARKS_KEY))?;
        let mut marks: Option<Marks> = stored.map(|bytes| MARKS.decode(&bytes).map_err(corrupt)).transpose()?;
        if let Some(marks) = &mut marks
            && disk.get(TABLE, &on_disk(ORPHANS_INDEXED_KEY))?.is_none()
        {
            marks.unindexed_from = Some(Vec::new());
        }
        let is_indexed = Arc::new(AtomicBool::new(marks.as_ref().is_some_and(|it| it.unindexed_from.is_none())));
        let residue = Residue::load(disk.as_ref())?;
        let progress = Arc::new(Mutex::new(Progress { marks, residue, ..Progress::default() }));
        Ok(HistoryStore {
            disk,
            writer,
            replica,
            progress,
            is_indexed,
            has_all_terms: Arc::default(),
            terms: Terms(hash_key),
            listings: Arc::default(),
            sweeps: Arc::default(),
        })
    }

    fn buffer(&self) -> &HistoryBuffer {
        &self.replica.notifications().history
    }

    pub(crate) async fn flush_if_full(&self) -> io::Result<()> {
        if self.buffer().bytes() < BATCH_BYTES { Ok(()) } else { self.flush().await }
    }

    pub(crate) async fn flush_before_search(&self) -> io::Result<()> {
        let has_space = *self.writer.space().borrow() == Space::Enough;
        if has_space && self.buffer().bytes() >= SEARCHED_BUFFER_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Writes the buffered records without a sync. The next synced write makes them durable.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        self.flush_locked(&mut *self.progress.lock().await).await
    }

    async fn flush_locked(&self, progress: &mut Progress) -> io::Result<()> {
        let (writes, index, is_in_store, sessions) = self.replica.with_machine(|machine, index| {
            let history = machine.state().apps().history();
            (
                self.buffer().pending(),
                index,
                history.is_indexed_in_store(),
                history.count() + machine.state().apps().offloaded() as u64,
            )
        });
        let mut ops = Vec::new();
        if is_in_store && progress.marks.is_none() {
            ops.push(self.start_changes_after(progress, index)?);
        }
        if !writes.is_empty() {
            ops.extend(self.ops(progress, &writes)?);
            ops.extend(progress.marks.iter_mut().flat_map(|marks| changes::record(marks, index, &writes, sessions)));
        }
        if !ops.is_empty() {
            self.write(ops, &writes).await?;
            self.buffer().clear_through(index);
        }
        progress.flushed = index;
        Ok(())
    }

    /// Declares the list of changes incomplete up to `index`. The first call also turns on the derived keys and compression.
    fn start_changes_after(&self, progress: &mut Progress, index: u64) -> io::Result<Op> {
        if progress.marks.is_none() {
            run_blocking(|| self.disk.compress(TABLE))?;
        }
        let marks = progress.marks.get_or_insert(Marks { changes_after: 0, unindexed_from: Some(Vec::new()) });
        marks.changes_after = marks.changes_after.max(index);
        Ok(marks.put())
    }

    /// The operations that store `writes`, and keep the search index and the residue in step.
    fn ops(&self, progress: &mut Progress, writes: &Writes) -> io::Result<Vec<Op>> {
        run_blocking(|| {
            let mut ops = writes.ops();
            if self.replica.machine().state().level().has(Feature::IncrementalStorage) {
                ops.splice(..0, enable_chunks(&ops));
            }
            if progress.marks.is_some() {
                let (updates, removed) = self.terms.updates(writes, |key| self.get_on_disk(key))?;
                ops.extend(updates.into_iter().chain(progress.residue.add(removed)));
            }
            Ok(ops)
        })
    }

    /// Writes the operations that store `writes`, without a sync.
    async fn write(&self, ops: Vec<Op>, writes: &Writes) -> io::Result<()> {
        self.writer.write(ops, Durability::Buffered).await.map(|()| lock(&self.listings).invalidate(writes))
    }

    /// The finished session with this id. The answer is at least as recent as `apps`.
    pub(crate) fn find(&self, apps: &Apps, id: &SessionId) -> io::Result<Option<Finished>> {
        match apps.history().in_state(id) {
            None if apps.history().is_indexed_in_store() => self.finished(&history::finished_key(id)),
            finished => Ok(finished),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.buffer().get_or(key, || self.get_on_disk(key))
    }

    fn get_on_disk(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.writer.damage.note(self.disk.get(TABLE, &on_disk(key)))?.map(Bytes::from))
    }

    /// The first records in `from..to`: at most `limit`, and about [`BATCH_BYTES`]. Empty only if there is none. Blocks.
    pub(crate) fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Records> {
        // Read the buffer before the disk: a record that is flushed in between is then found on disk.
        self.scan_under(&self.buffer().range(from, to), from, to, limit)
    }

    fn scan_under(&self, overlay: &Writes, from: &[u8], to: &[u8], limit: usize) -> io::Result<Records> {
        let scan = |visit: Visit<'_>| self.disk.scan(TABLE, &on_disk(from), &on_disk(to), visit);
        self.writer.damage.note(merge(overlay, from, limit, scan))
    }

    /// Runs until the derived keys are complete: indexes the summaries from before feature level 6, and again those from before level 12.
    pub(crate) async fn complete_index(self) -> io::Result<()> {
        self.wait_until(|machine| machine.state().apps().history().is_indexed_in_store()).await?;
        self.flush().await?;
        let is_past_downgrade = |machine: &StateMachine| machine.state().level().has(Feature::IncrementalStorage);
        if !is_past_downgrade(&self.replica.machine()) {
            self.index_remaining().await?;
            self.wait_until(is_past_downgrade).await?;
        }
        if self.get_on_disk(ALL_TERMS_KEY)?.is_none()
            && let Some(marks) = &mut self.progress.lock().await.marks
        {
            marks.unindexed_from = Some(Vec::new());
            self.is_indexed.store(false, Ordering::Release);
            let ops = vec![marks.put(), op(ALL_TERMS_KEY, Some(Bytes::new()))];
            self.writer.write(ops, Durability::Buffered).await?;
        }
        self.has_all_terms.store(true, Ordering::Release);
        self.index_remaining().await
    }

    async fn wait_until(&self, holds: impl Fn(&StateMachine) -> bool) -> io::Result<()> {
        let mut applied = self.replica.applied();
        while !holds(&self.replica.machine()) {
            applied.changed().await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    async fn index_remaining(&self) -> io::Result<()> {
        while !self.is_indexed.load(Ordering::Acquire) {
            let mut progress = self.progress.lock().await;
            let Some(marks) = &mut progress.marks else { break };
            let (mut ops, next) = run_blocking(|| self.index_batch(marks.unindexed_from.as_deref()))?;
            marks.unindexed_from = next;
            ops.extend([marks.put(), op(ORPHANS_INDEXED_KEY, Some(Bytes::new()))]);
            self.writer.write(ops, Durability::Buffered).await?;
            self.is_indexed.store(marks.unindexed_from.is_none(), Ordering::Release);
        }
        Ok(())
    }
}

impl Store for HistoryStore {
    type Error = io::Error;

    fn finished(&self, key: &[u8]) -> io::Result<Option<Finished>> {
        let decoded = self.get(key)?.map(|value| history::decode(&value).map_err(corrupt));
        self.writer.damage.note(decoded.transpose())
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.scan(from, to, limit)?.into_iter().map(|(key, _)| key).collect())
    }
}

/// The first records that `scan` visits, with the writes of `overlay` from the key `from` on applied to them.
fn merge(
    overlay: &Writes,
    from: &[u8],
    limit: usize,
    scan: impl FnOnce(Visit<'_>) -> io::Result<()>,
) -> io::Result<Records> {
    let (mut records, mut bytes) = (Records::new(), 0);
    let mut push = |key: &[u8], value: Option<Bytes>| {
        bytes += value.as_ref().map_or(0, |value| key.len() + value.len());
        records.extend(value.map(|value| (key.to_vec(), value)));
        if records.len() >= limit || bytes >= BATCH_BYTES { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let mut buffered = overlay.records.range(from.to_vec()..).peekable();
    let mut step = |key: &[u8], value: &[u8]| {
        while let Some((newer, value)) = buffered.next_if(|(newer, _)| newer.as_slice() <= key) {
            push(newer, value.clone())?;
            if newer == key {
                return ControlFlow::Continue(());
            }
        }
        push(key, (!covers(&overlay.ranges, key)).then(|| Bytes::copy_from_slice(value)))
    };
    let mut flow = ControlFlow::Continue(());
    scan(&mut |key, value| {
        flow = step(&key[PREFIX.len()..], value);
        flow
    })?;
    if flow.is_continue() {
        let _ = buffered.try_for_each(|(key, value)| push(key, value.clone()));
    }
    Ok(records)
}

/// The key that follows the last of these records.
fn key_after(records: &Records) -> Option<Vec<u8>> {
    records.last().map(|(last, _)| [&last[..], &[0]].concat())
}
