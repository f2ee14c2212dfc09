//! openraft's view of the state machine: applies the log, takes and installs snapshots.
//!
//! The state is in memory. It is durable through the log and the last snapshot, which is on disk before openraft learns
//! of it and may purge the entries that it covers.
//!
//! Invariants
//! * state, last applied log id and membership belong to the same index;
//! * the snapshot on disk never regresses, even if an older one is finished after a newer one was installed.

use std::future::ready;
use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use rekindle_model::cluster::features::Feature;
use rekindle_model::effect::HistoryWrite;
use rekindle_model::encoding::bytes::DecodeError;
use rekindle_model::reply::EntryReply;
use rekindle_model::session::offloaded::RecordId;
use rekindle_state::State;
use rekindle_state::entry::Entry;
use rekindle_state::history::record_key;
use tokio::time::Instant;

use super::compaction::Compactor;
use super::level_check::SupportedLevel;
use super::log_store::LogStore;
use super::snapshot_receiver::Received;
use super::snapshots::{Data, Snapshots};
use crate::history::HistoryStore;
use crate::raft::log_command::LogCommand;
use crate::raft::records::Records;
use crate::raft::types::{LogEntry, LogId, Membership, Snapshot, SnapshotMeta, TypeConfig, endpoints};
use crate::runtime::threads::{TimeSlice, run_blocking, run_blocking_if_large};
use crate::state::capacity::snapshot_space;
use crate::state::replica::Replica;
use crate::storage::corrupt;

/// The size of the entries that a restart reads at a time.
const REPLAY_BATCH_BYTES: usize = 1 << 20;

/// What happens if an entry needs a record of which this node has no intact copy.
#[derive(Clone, Copy)]
enum OnMissingRecord {
    Fetch,
    Stop,
}

/// The applied state as openraft sees it.
pub(crate) struct StateStore {
    replica: Arc<Replica>,
    snapshots: Snapshots,
    history: HistoryStore,
    records: Records,
    received: Received,
    last_applied: Option<LogId>,
    membership: Membership,
    supported: SupportedLevel,
    compactor: Compactor,
}

/// A snapshot that has been taken but not yet serialized or stored; entries are applied meanwhile.
pub(crate) struct PendingSnapshot {
    snapshots: Snapshots,
    history: HistoryStore,
    meta: SnapshotMeta,
    /// `None` once the snapshot is built.
    view: Option<State>,
}

impl StateStore {
    pub(in crate::raft) fn new(
        snapshots: Snapshots,
        history: HistoryStore,
        records: Records,
        received: Received,
        supported: SupportedLevel,
        compactor: Compactor,
    ) -> Self {
        let (replica, membership) = (Arc::clone(&records.replica), Membership::default());
        StateStore {
            replica,
            snapshots,
            history,
            records,
            received,
            last_applied: None,
            membership,
            supported,
            compactor,
        }
    }

    fn unreadable(&self, error: DecodeError) -> io::Error {
        if let DecodeError::Level { found, .. } = &error {
            self.replica.stop_at(*found);
        }
        corrupt(error)
    }

    /// Whether the stored snapshot may hold erased values or is older than requested, and the disk has space for a new one.
    fn must_replace_snapshot(&self) -> bool {
        let last = || self.snapshots.current().ok().flatten().and_then(|snapshot| snapshot.meta.last_log_id);
        let ends_before = |index| index > 0 && last().is_none_or(|last| last.index < index);
        let erased = self.replica.machine().state().apps().history().last_erasure();
        let needed = snapshot_space(self.replica.machine().index().bytes());
        (ends_before(erased) && self.snapshots.size().is_ok_and(|size| self.compactor.has_space_for(size)))
            || (ends_before(self.snapshots.requested()) && self.compactor.has_just_enough(needed))
    }

    /// Fails only for another release's format. Skipping the entry would make this replica diverge.
    fn decoded(&self, command: &LogCommand) -> io::Result<Entry> {
        if let Some(entry) = command.take_decoded() {
            return Ok(*entry);
        }
        self.replica.metrics().decoded_for_apply();
        self.supported.entry(&command.bytes).map_err(|error| self.unreadable(error))
    }

    /// Restores the snapshot and applies the committed entries, before Raft starts.
    ///
    /// It stops at an entry whose record only a peer can supply. Until Raft runs, this node serves no records itself, so nodes that
    /// restart together would otherwise wait for each other.
    pub(in crate::raft) async fn recover(&mut self, log: &LogStore) -> io::Result<()> {
        if let Some(Snapshot { meta, snapshot }) = self.snapshots.current()?
            && meta.last_log_id.is_some()
        {
            self.install_snapshot(&meta, snapshot).await?;
        }
        let end = log.log_status().committed.map_or(0, |last| last.index + 1);
        let began = std::time::Instant::now();
        let mut slice = TimeSlice::begin();
        loop {
            let next = self.last_applied.map_or(0, |last| last.index + 1);
            let entries = if next < end { log.read(next, end, REPLAY_BATCH_BYTES)? } else { Vec::new() };
            // openraft reports a log that lacks committed entries.
            if entries.first().is_none_or(|first| first.log_id.index != next) {
                self.compactor.spend(began.elapsed());
                return Ok(());
            }
            for entry in entries {
                if self.apply_one(entry, OnMissingRecord::Stop).await?.is_none() {
                    log.defer_replay(self.last_applied);
                    return Ok(());
                }
                self.history.flush_if_full().await?;
                slice.yield_if_over().await;
            }
        }
    }

    /// Returns `None` if it has stopped before the entry.
    async fn apply_one(&mut self, entry: LogEntry, on_missing: OnMissingRecord) -> io::Result<Option<EntryReply>> {
        let log_id = entry.log_id();
        self.compactor.count(if let EntryPayload::Normal(it) = &entry.payload { it.bytes.len() } else { 0 });
        let reply = match entry.payload {
            EntryPayload::Blank => {
                self.replica.pass(log_id.index);
                EntryReply::Done
            }
            EntryPayload::Normal(command) => match self.apply_command(log_id.index, &command, on_missing).await? {
                Some(reply) => reply,
                None => return Ok(None),
            },
            EntryPayload::Membership(membership) => {
                self.membership = Membership::new(Some(log_id), membership);
                self.replica.name_nodes(log_id.index, endpoints(&self.membership));
                EntryReply::Done
            }
        };
        self.last_applied = Some(log_id);
        Ok(Some(reply))
    }

    async fn apply_command(
        &mut self,
        index: u64,
        command: &LogCommand,
        on_missing: OnMissingRecord,
    ) -> io::Result<Option<EntryReply>> {
        let entry = run_blocking_if_large(command.bytes.len(), || self.decoded(command))?;
        let needed = self.replica.machine().records_for(&entry.command);
        let mut records = Vec::new();
        for id in &needed {
            let found = match on_missing {
                OnMissingRecord::Fetch => Some(self.records.require(*id).await?),
                OnMissingRecord::Stop => self.records.read_own(*id),
            };
            let Some((record, bytes)) = found else { return Ok(None) };
            let is_chunked = self.replica.machine().state().level().has(Feature::IncrementalStorage);
            self.compactor.count_loaded(id.session, bytes, is_chunked);
            records.push(record);
        }
        let reply = run_blocking_if_large(command.bytes.len(), || self.replica.apply(index, &entry, records));
        self.delete_transient_records(index, &needed);
        Ok(Some(reply))
    }

    /// A follower that catches up applies many entries before its next snapshot, and would keep every version of each record until then.
    fn delete_transient_records(&self, index: u64, loaded: &[RecordId]) {
        let Some(snapshot_index) = self.compactor.overdue_since() else { return };
        for record in loaded {
            if self.replica.machine().state().apps().is_transient_record(snapshot_index, *record) {
                self.replica.notifications().history.push(index, HistoryWrite::Delete { key: record_key(record) });
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateStore {
    type SnapshotData = Data;
    type SnapshotBuilder = PendingSnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let (begin, mut slice) = (std::time::Instant::now(), TimeSlice::begin());
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let reply = self.apply_one(entry, OnMissingRecord::Fetch).await?;
            if let Some((responder, reply)) = responder.zip(reply) {
                responder.send(reply);
            }
            self.history.flush_if_full().await?;
            slice.yield_if_over().await;
        }
        self.compactor.spend(begin.elapsed());
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<PendingSnapshot> {
        self.compactor.count_ended(self.replica.machine().state().apps());
        // A failure to read the size stops the node.
        let is_wanted = force || self.compactor.is_due(|| self.snapshots.size().ok()) || self.must_replace_snapshot();
        if is_wanted { Some(self.get_snapshot_builder().await) } else { None }
    }

    async fn get_snapshot_builder(&mut self) -> PendingSnapshot {
        // The flush fails only if the writer has stopped, and then the snapshot is not stored either.
        drop(self.history.flush().await);
        let index = self.last_applied.map_or(0, |last| last.index);
        self.compactor.begin(index, self.snapshots.size().unwrap_or(u64::MAX), Instant::now());
        let view = self.replica.machine().state().clone();
        let meta = SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() };
        PendingSnapshot { snapshots: self.snapshots.clone(), history: self.history.clone(), meta, view: Some(view) }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Data) -> io::Result<()> {
        let data =
            run_blocking(|| data.read())?.ok_or_else(|| io::Error::other("the snapshot to install was replaced"))?;
        // A snapshot received over the network has been decoded already; one from disk has not.
        let machine = match self.received.take(meta.last_log_id.as_ref()) {
            Some(machine) => machine,
            None => run_blocking_if_large(data.len(), || self.supported.state(&data))
                .map_err(|error| self.unreadable(error))?,
        };
        self.history.flush().await?;
        if !machine.state().level().has(Feature::IncrementalStorage) {
            self.history.assume_residue_everywhere().await?;
        }
        self.snapshots.store(meta, move |take| take(&data)).await?;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        let named_at = self.membership.log_id().as_ref().map_or(0, |log_id| log_id.index);
        let index = meta.last_log_id.map_or(0, |last| last.index);
        self.compactor.start_at(index, Instant::now());
        // Only an erasure justifies delaying the node's start. Otherwise its next snapshot sweeps the records.
        let erased = (machine.state().apps().history().last_erasure() > 0).then(|| machine.state().apps().clone());
        self.replica.install(index, machine, named_at, endpoints(&self.membership));
        self.history.flush().await?;
        if let Some(apps) = erased { self.history.sweep(apps, index, ready(Ok(()))).await } else { Ok(()) }
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshots.current()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for PendingSnapshot {
    type SnapshotData = Data;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let view = self.view.take().ok_or_else(|| io::Error::other("a snapshot is built once"))?;
        let apps = view.apps().clone();
        // Drop the view on that thread too: it retains the old copy of everything changed since, which grows with load.
        let storing = self.snapshots.store(&self.meta, move |take| view.snapshot_in_chunks(take));
        self.history.sweep(apps, self.meta.last_log_id.map_or(0, |last| last.index), storing).await?;
        Ok(self.snapshots.stored(self.meta.clone()))
    }
}
