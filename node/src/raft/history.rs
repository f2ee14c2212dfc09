//! The records of finished sessions on this node's disk.
//!
//! Invariant: before a snapshot becomes current, every record that its state refers to is on disk. A node writes its own before it
//! takes a snapshot, and receives the leader's before it receives one.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use rekindle_proto::payload::Format;
use rekindle_statemachine::apps::blobs::Reference;
use rekindle_statemachine::apps::{Apps, history};
use rekindle_statemachine::ids::Generation;

use super::log_store::corrupt;
use super::types::EntryBytes;
use crate::state::app_hub::AppHub;
use crate::state::history_buffer::{PREFIX, TABLE, on_disk};
use crate::storage::writer::Writer;
use crate::storage::{Disk, Durability, Op};

const RECORDS: Format = Format::wire("history records", 1);
/// Buffered changes are written once they have this size, and a page of an export ends at about this size.
const BATCH_BYTES: usize = 1 << 20;
/// Sorts after every history key.
const END_KEY: &[u8] = &[u8::MAX];

#[derive(Clone)]
pub(crate) struct HistoryStore {
    disk: Arc<dyn Disk>,
    writer: Writer,
    hub: Arc<AppHub>,
}

/// A page of encoded records, and the key at which the next page begins.
pub(crate) struct Page {
    pub(crate) records: Bytes,
    pub(crate) next: Vec<u8>,
}

impl HistoryStore {
    pub(super) fn new(disk: Arc<dyn Disk>, writer: Writer, hub: Arc<AppHub>) -> Self {
        HistoryStore { disk, writer, hub }
    }

    pub(super) async fn flush_if_full(&self) -> io::Result<()> {
        if self.hub.history.bytes() < BATCH_BYTES { Ok(()) } else { self.flush().await }
    }

    /// Writes the buffered records without a sync. The next synced write makes them durable.
    pub(super) async fn flush(&self) -> io::Result<()> {
        let ops = self.hub.history.take_ops();
        if !ops.is_empty() {
            self.writer.write(ops, Durability::Buffered).await?;
            self.hub.history.clear();
        }
        Ok(())
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.hub.history.get(key) {
            Some(value) => Ok(Some(value)),
            None => Ok(self.writer.damage.note(self.disk.get(TABLE, &on_disk(key)))?.map(Bytes::from)),
        }
    }

    /// The first records in `from..to`: at most `limit`, and about [`BATCH_BYTES`]. Empty only if there is none. Blocks.
    pub(crate) fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Vec<(Vec<u8>, Bytes)>> {
        // Read the buffer before the disk: a record that is flushed in between is then found on disk.
        let mut records = self.hub.history.range(from, to, limit);
        let (mut count, mut bytes, mut last) = (0, 0, None);
        let scanned = self.disk.scan(TABLE, &on_disk(from), &on_disk(to), &mut |key, value| {
            let key = key[PREFIX.len()..].to_vec();
            records.entry(key.clone()).or_insert_with(|| Bytes::copy_from_slice(value));
            (count, bytes) = (count + 1, bytes + value.len());
            last = (count >= limit || bytes >= BATCH_BYTES).then_some(key);
            if last.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        self.writer.damage.note(scanned)?;
        Ok(records
            .into_iter()
            .take_while(|(key, _)| last.as_ref().is_none_or(|last| key <= last))
            .take(limit)
            .collect())
    }

    /// Exports the page of records that begins at `from`; `None` after the last page. Blocks.
    pub(crate) fn export(&self, from: &[u8]) -> io::Result<Option<Page>> {
        let records = self.scan(from, END_KEY, usize::MAX)?;
        let Some((last, _)) = records.last() else { return Ok(None) };
        let next = [&last[..], &[0]].concat();
        Ok(Some(Page { records: page(records), next }))
    }

    /// The pages of a backup of the state after the entry at `index`, without the records that later entries wrote. Blocks.
    pub(crate) fn pages_as_of(self, apps: Apps, index: u64) -> impl Iterator<Item = io::Result<Bytes>> {
        let mut from = Vec::new();
        let mut next = move || -> io::Result<Option<Bytes>> {
            let records = self.scan(&from, END_KEY, usize::MAX)?;
            let Some((last, _)) = records.last() else { return Ok(None) };
            from = [&last[..], &[0]].concat();
            Ok(Some(page(records.into_iter().filter(|(key, _)| !history::is_later(key, &apps, index)))))
        };
        std::iter::from_fn(move || next().transpose())
    }

    pub(super) async fn import(&self, records: &[u8]) -> io::Result<()> {
        self.writer.commit(puts(records)?).await
    }
}

/// The blobs that records refer to, by session.
#[derive(Default)]
pub(crate) struct References(Vec<(Generation, Reference)>);

impl References {
    pub(crate) fn note(&mut self, writes: &[Op]) {
        let records = writes.iter().filter_map(|write| match write {
            Op::Put { key, value, .. } => history::values(key.strip_prefix(PREFIX)?, value),
            Op::Delete { .. } | Op::DeleteRange { .. } => None,
        });
        for (session, values) in records {
            self.0.extend(values.iter().filter_map(Reference::of).map(|reference| (session, reference)));
        }
    }

    /// Returns the references of the sessions that `apps` still has, finished or not.
    pub(crate) fn kept_by(mut self, apps: &Apps) -> Vec<Reference> {
        let kept = apps.history().among(&self.0.iter().map(|(session, _)| *session).collect());
        self.0.retain(|(session, _)| kept.contains(session) || apps.session(*session).is_some());
        self.0.into_iter().map(|(_, reference)| reference).collect()
    }
}

/// Encodes records. [`EntryBytes`] has the encoding of `Vec<u8>`, and is copied at once instead of byte by byte.
pub(crate) fn page(records: impl IntoIterator<Item = (Vec<u8>, Bytes)>) -> Bytes {
    let pairs: Vec<_> = records.into_iter().map(|(key, value)| (key, EntryBytes(value))).collect();
    RECORDS.encode(&pairs).into()
}

/// The writes that store an exported page.
pub(crate) fn puts(records: &[u8]) -> io::Result<Vec<Op>> {
    let pairs: Vec<(Vec<u8>, EntryBytes)> = RECORDS.decode(records).map_err(corrupt)?;
    Ok(pairs.into_iter().map(|(key, EntryBytes(value))| Op::Put { table: TABLE, key: on_disk(&key), value }).collect())
}
