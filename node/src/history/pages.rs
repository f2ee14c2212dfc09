//! Reads and imports the history store's records in pages, as backups hold them and as a leader at feature level 5 sends them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rekindle_model::ids::Generation;
use rekindle_model::values::blobs::{Name, Reference};
use rekindle_proto::payload::Format;
use rekindle_state::history;
use rekindle_state::tables::Apps;

use super::offloaded::Census;
use super::{END_KEY, HistoryStore, key_after, merge};
use crate::runtime::lock;
use crate::state::history_buffer::{PREFIX, TABLE, listed_op, on_disk};
use crate::storage::entry_bytes::EntryBytes;
use crate::storage::{Op, corrupt};

const RECORDS: Format = Format::wire("history records", 1);

impl HistoryStore {
    /// The page of records that begins at `from`, and the key at which the next begins; `None` after the last page. Blocks.
    pub(crate) fn export(&self, from: &[u8]) -> io::Result<Option<(Bytes, Vec<u8>)>> {
        let records = self.scan(from, END_KEY, usize::MAX)?;
        Ok(key_after(&records).map(|next| (page(records), next)))
    }

    pub(super) async fn import(&self, page: &[u8]) -> io::Result<()> {
        let (puts, progress) = (puts(page)?, self.progress.lock().await);
        // A node that has reached level 6 is ahead of a leader that still sends these pages.
        if progress.marks.is_some() {
            return Ok(());
        }
        self.writer.commit(puts).await.map(|()| lock(&self.listings).clear())
    }

    /// The pages of the history as it is now, whatever is applied later. The caller holds the lock of the state, which has `apps`.
    /// Reading a page blocks. The last one is followed by an error if this node lacks the record of an offloaded session.
    pub(crate) fn frozen_pages(&self, apps: Apps) -> io::Result<impl Iterator<Item = io::Result<Bytes>> + use<>> {
        let (overlay, damage) = (self.buffer().range(&[], END_KEY), self.writer.damage.clone());
        let table = damage.note(Arc::clone(&self.disk).freeze(TABLE))?;
        let (mut from, mut census) = (Vec::new(), Census::of(apps));
        let mut next = move || -> io::Result<Option<Bytes>> {
            let read =
                merge(&overlay, &from, usize::MAX, |visit| table.scan(&on_disk(&from), &on_disk(END_KEY), visit));
            let mut records = damage.note(read)?;
            let Some(next) = key_after(&records) else { return census.check().map(|()| None) };
            from = next;
            records.retain(|(key, value)| census.keeps(key, value));
            Ok(Some(page(records)))
        };
        Ok(std::iter::from_fn(move || next().transpose()))
    }
}

/// The blobs that records refer to, by session.
#[derive(Default)]
pub(crate) struct References {
    found: Vec<(Generation, Reference)>,
    /// Hundreds of sessions refer to each segment, which is listed with the first of them.
    segments: BTreeSet<Name>,
}

impl References {
    pub(crate) fn note(&mut self, writes: &[Op]) {
        let records = writes.iter().filter_map(|write| match write {
            Op::Put { key, value, .. } => history::values(key.strip_prefix(PREFIX)?, value),
            Op::Delete { .. } | Op::DeleteRange { .. } => None,
        });
        for (session, values) in records {
            let is_new = |it: &Reference| !matches!(it.name, Name::Archived { .. }) || self.segments.insert(it.name);
            self.found.extend(values.iter().filter_map(Reference::of).filter(is_new).map(|it| (session, it)));
        }
    }

    /// Returns the references of the sessions that `apps` still has, finished or not.
    pub(crate) fn kept_by(mut self, apps: &Apps) -> Vec<Reference> {
        if !apps.history().is_indexed_in_store() {
            let kept = apps.history().among(&self.found.iter().map(|(session, _)| *session).collect());
            self.found.retain(|(session, _)| kept.contains(session) || apps.session(*session).is_some());
        }
        self.found.into_iter().map(|(_, reference)| reference).collect()
    }
}

/// Encodes records.
pub(crate) fn page(records: impl IntoIterator<Item = (Vec<u8>, Bytes)>) -> Bytes {
    let pairs: Vec<_> = records.into_iter().map(|(key, value)| (key, EntryBytes(value))).collect();
    RECORDS.encode(&pairs).into()
}

/// The writes that store a page.
pub(crate) fn puts(records: &[u8]) -> io::Result<Vec<Op>> {
    let pairs: Vec<(Vec<u8>, EntryBytes)> = RECORDS.decode(records).map_err(corrupt)?;
    Ok(pairs.into_iter().flat_map(|(key, EntryBytes(value))| listed_op(&key, Some(value))).collect())
}
