//! Reads, repairs and deletes this node's records of offloaded sessions (waiting ones moved to disk), and checks that a backup has them
//! all.
//!
//! A node whose copy differs from the digest fetches one from a peer. At its start, it first joins the cluster, so that
//! it serves its own records meanwhile. The leader checks a record before it proposes an entry that needs it.
//!
//! Invariant: a record is deleted only if this node's durable snapshot is past the entry that wrote it, and does not refer to it. The state
//! store also deletes replaced records that are newer than every snapshot, because a restart writes those again.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join;
use rekindle_model::session::offloaded::{OffloadedPast, RecordId};
use rekindle_model::session::provenance::ERASED_LABEL;
use rekindle_model::session::summary::Summary;
use rekindle_state::history::{self, is_record_key, record_key, split_record_key, summary_key};
use rekindle_state::tables::Apps;
use tokio::sync::{Mutex, watch};

use super::{HistoryStore, residue};
use crate::runtime::threads::{run_blocking, run_low_priority};
use crate::state::history_buffer::{KeyRange, RECORD_LIST, TABLE, listed_op, on_disk};
use crate::storage::Durability;

/// The records that one write deletes.
const DELETION_BATCH_SIZE: usize = 1_024;

#[derive(Default)]
pub(super) struct Sweeps {
    /// The keys of the records that the last sweep has found obsolete, and has kept.
    obsolete: Mutex<Vec<Vec<u8>>>,
    /// The index of the last erasure of whose sessions no record is left.
    erased: watch::Sender<u64>,
}

impl HistoryStore {
    /// This node's copy of a record, if it is intact. Unlike other damage, a failed read does not stop the node, since its peers have copies.
    pub(crate) fn record(&self, id: &RecordId) -> Option<Bytes> {
        let key = record_key(id);
        let read = self.buffer().get_or(&key, || self.disk.get(TABLE, &on_disk(&key)).map(|it| it.map(Bytes::from)));
        read.ok().flatten().filter(|stored| id.matches(stored))
    }

    /// Replaces this node's copy of a record with one from a peer.
    pub(crate) async fn repair_record(&self, id: &RecordId, stored: Bytes) -> io::Result<()> {
        self.writer.write(listed_op(&record_key(id), Some(stored)).collect(), Durability::Buffered).await
    }

    /// Deletes obsolete records, once `storing` has made the snapshot that has `apps` and ends at `index` durable. It finds them meanwhile.
    ///
    /// A record stays for one more snapshot, so that a peer whose own copy is damaged can still fetch it. After an erasure or on a
    /// full disk, it does not.
    pub(crate) async fn sweep(
        &self,
        apps: Apps,
        index: u64,
        storing: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let mut earlier = self.sweeps.obsolete.lock().await;
        let erasure = apps.history().last_erasure();
        let is_urgent = erasure > *self.sweeps.erased.borrow() || *self.replica.notifications().lacks_disk.borrow();
        // Hold a writer handle: shutdown waits for all of them before it treats the database as closed.
        let held = (Arc::clone(&self.disk), self.writer.clone());
        let list = move || {
            let (from, mut obsolete) = (on_disk(&RECORD_LIST), Vec::new());
            let scanned = held.0.scan(TABLE, &from, &[&from[..], &[u8::MAX]].concat(), &mut |listed, _| {
                let key = &listed[from.len()..];
                obsolete.extend(apps.is_obsolete_record(index, key).then(|| key.to_vec()));
                ControlFlow::Continue(())
            });
            drop(held);
            scanned.map(|()| (obsolete, apps))
        };
        let (stored, listed) = join(storing, run_low_priority(list)).await;
        stored?;
        let (obsolete, apps) = self.writer.damage.note(listed?)?;
        let (due, kept): (Vec<_>, _) =
            obsolete.into_iter().partition(|key| is_urgent || earlier.binary_search(key).is_ok());
        *earlier = kept;
        for batch in due.chunks(DELETION_BATCH_SIZE) {
            let removed = run_blocking(|| self.of_removed_sessions(&apps, batch))?;
            self.add_residue(&mut *self.progress.lock().await, removed).await?;
            self.writer
                .write(batch.iter().flat_map(|key| listed_op(key, None)).collect(), Durability::Buffered)
                .await?;
        }
        self.sweeps.erased.send_modify(|erased| *erased = erasure.max(*erased));
        Ok(())
    }

    /// The ranges of the records whose sessions are deleted or erased. A scrub may have passed those ranges while the records were kept.
    fn of_removed_sessions(&self, apps: &Apps, keys: &[Vec<u8>]) -> io::Result<Vec<KeyRange>> {
        let mut ranges = Vec::new();
        let sessions = keys.iter().filter_map(|key| split_record_key(key)).map(|(session, _)| session);
        for session in sessions.filter(|session| apps.session(*session).is_none()) {
            let summary = self.get(&summary_key(session))?.and_then(|it| history::decode::<Summary>(&it).ok());
            if summary.is_none_or(|summary| summary.labels.contains_key(ERASED_LABEL)) {
                ranges.extend(residue::of_session(session));
            }
        }
        Ok(ranges)
    }

    /// Subscribes to the index of the last erasure after which the records were swept.
    pub(crate) fn swept_erasures(&self) -> watch::Receiver<u64> {
        self.sweeps.erased.subscribe()
    }
}

/// Verifies that a backup has the record of every offloaded session, and no other record.
pub(super) struct Census {
    apps: Apps,
    intact: usize,
}

impl Census {
    pub(super) fn of(apps: Apps) -> Self {
        Census { apps, intact: 0 }
    }

    /// Whether a pair of the history store belongs in the backup.
    pub(super) fn keeps(&mut self, key: &[u8], value: &[u8]) -> bool {
        let Some(record) = self.apps.record_at(key) else { return !is_record_key(key) };
        let is_lost =
            self.apps.session(record.session).and_then(|it| it.past.offloaded()).is_some_and(OffloadedPast::is_lost);
        self.intact += usize::from(!is_lost && record.matches(value));
        true
    }

    pub(super) fn check(&self) -> io::Result<()> {
        match self.apps.records().count() - self.intact {
            0 => Ok(()),
            lacking => Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!(
                    "the leader had no intact journals of {lacking} offloaded sessions, and has asked its peers for them; retry"
                ),
            )),
        }
    }
}
