//! Removes erased values from this node's files, and all deleted ones once its disk lacks the space for new sessions.
//!
//! An erasure only deletes records. Their values stay in the log, in the last snapshot and in the database's older files, so each node takes
//! a snapshot, purges its log and rewrites the files that may have [such values](crate::history::residue).
//!
//! Invariant: the stored mark advances only after all of that, so a node that was killed or absent repeats or begins it when it starts.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::log_store;
use super::snapshots::Snapshots;
use crate::history::HistoryStore;
use crate::raft::types::Raft;
use crate::runtime::threads::offload;
use crate::storage::free_space::Space;
use crate::storage::writer::Writer;
use crate::storage::{Disk, Op, Span, Table, corrupt};

const SCRUBBED_KEY: &[u8] = b"scrubbed";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const PURGE_TIMEOUT: Duration = Duration::from_secs(5);
/// A follower with a full disk still applies entries, so it rests this many times as long as it has reclaimed space.
const REST_FACTOR: u32 = 4;

pub(crate) struct Scrubber {
    pub(crate) raft: Raft,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) writer: Writer,
    pub(crate) snapshots: Snapshots,
    pub(crate) history: HistoryStore,
    /// The index of the last erasure that was applied.
    pub(crate) erased: watch::Receiver<u64>,
    pub(crate) lacks_disk: watch::Receiver<bool>,
    /// The index of the last erasure of which this node's files hold nothing.
    pub(crate) scrubbed: watch::Sender<u64>,
}

impl Scrubber {
    pub(crate) async fn run(mut self) {
        let mut space = self.writer.space();
        let mut reclaimed = 0;
        loop {
            let done = *self.scrubbed.borrow();
            let shortage = async { space.wait_for(|space| *space != Space::Enough).await.is_ok() };
            let refusal = async { self.lacks_disk.wait_for(|lacks| *lacks).await.is_ok() };
            let erasure = async { self.erased.wait_for(|index| *index > done).await.is_ok() };
            tokio::select! {
                biased;
                is_running = erasure => if !is_running { return },
                true = shortage => {}
                true = refusal => {}
            }
            let index = *self.erased.borrow();
            if index > done {
                match self.scrub(index).await {
                    Ok(true) => {
                        self.scrubbed.send_replace(index);
                        continue;
                    }
                    Ok(false) => {}
                    Err(error) => tracing::warn!(%error, "cannot remove erased values from the disk; will retry"),
                }
            }
            let began = Instant::now();
            if let Err(error) = self.reclaim(&mut reclaimed).await {
                tracing::warn!(%error, "cannot free the space of deleted sessions; will retry");
            }
            sleep(RETRY_DELAY.max(began.elapsed() * REST_FACTOR)).await;
        }
    }

    /// Returns whether the files hold nothing that the entries up to `index` have erased.
    async fn scrub(&self, index: u64) -> io::Result<bool> {
        let stored = self.disk.get(Table::Meta, SCRUBBED_KEY)?.unwrap_or_else(|| vec![0; 8]);
        let done = u64::from_be_bytes(stored.as_slice().try_into().map_err(corrupt)?);
        if done >= index {
            return Ok(true);
        }
        if !self.purge_log(index).await? {
            return Ok(false);
        }
        self.history.swept_erasures().wait_for(|swept| *swept >= index).await.map_err(io::Error::other)?;
        let has_space = *self.writer.space().borrow() == Space::Enough;
        if !has_space {
            return Err(io::Error::other("the disk is nearly full"));
        }
        // The database replaces its write-ahead log only if it has something to flush.
        self.mark(done).await?;
        let is_clean = self.rewrite().await?;
        if is_clean {
            self.mark(index).await?;
        }
        Ok(is_clean)
    }

    /// If space is short, frees that of the log and of deleted records, unless no entry has followed `reclaimed`. A node that accepts
    /// no writes would take no snapshot, and its database would compact nothing.
    async fn reclaim(&self, reclaimed: &mut u64) -> io::Result<()> {
        let index = self.raft.metrics().borrow_watched().last_applied.map_or(0, |last| last.index);
        let space = || *self.writer.space().borrow();
        let is_needed = *self.lacks_disk.borrow() || space() != Space::Enough;
        if !is_needed || index <= *reclaimed || !space().allows_flush() {
            return Ok(());
        }
        self.history.flush().await?;
        if space() == Space::Enough && !self.history.has_residue().await {
            return Ok(());
        }
        self.snapshots.request(index);
        // The records of finished sessions can go even if no snapshot fits.
        let is_purged = self.purge_log(index).await?;
        if !matches!(space(), Space::Critical { .. }) && self.rewrite().await? && is_purged {
            *reclaimed = index;
        }
        Ok(())
    }

    /// Replaces the entries up to `index` by a snapshot. Returns false if that is not done soon, because the snapshot may lack the space.
    async fn purge_log(&self, index: u64) -> io::Result<bool> {
        Ok(timeout(PURGE_TIMEOUT, self.await_purge(index)).await.ok().transpose()?.is_some())
    }

    async fn await_purge(&self, index: u64) -> io::Result<()> {
        while !self.has_snapshot_of(index)? {
            self.raft.trigger().snapshot().await.map_err(|fatal| io::Error::other(fatal.to_string()))?;
            sleep(POLL_INTERVAL).await;
        }
        while log_store::purged(self.disk.as_ref())?.is_none_or(|last| last.index < index) {
            self.raft.trigger().purge_log(index).await.map_err(|fatal| io::Error::other(fatal.to_string()))?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Compacts the files that may have deleted values. Returns whether none of them is left.
    async fn rewrite(&self) -> io::Result<bool> {
        let mut spans = self.history.begin_scrub().await;
        spans.extend([Span::of(Table::Log), self.snapshots.residue().await?]);
        // Hold a writer handle: shutdown waits for all of them before it treats the database as closed.
        let held = (Arc::clone(&self.disk), self.writer.clone());
        let rewrite = move || {
            let outcome = held.0.scrub(&spans);
            drop(held);
            outcome
        };
        let is_clean = offload(rewrite).await.map_err(io::Error::other)??;
        if is_clean {
            self.history.finish_scrub().await?;
        }
        Ok(is_clean)
    }

    fn has_snapshot_of(&self, index: u64) -> io::Result<bool> {
        let last = self.snapshots.current()?.and_then(|snapshot| snapshot.meta.last_log_id);
        Ok(last.is_some_and(|last| last.index >= index))
    }

    async fn mark(&self, index: u64) -> io::Result<()> {
        let (key, value) = (Bytes::from_static(SCRUBBED_KEY), Bytes::copy_from_slice(&index.to_be_bytes()));
        self.writer.commit(vec![Op::Put { table: Table::Meta, key, value }]).await
    }
}
