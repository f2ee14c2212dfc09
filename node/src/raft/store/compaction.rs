//! Decides when the log is compacted into a snapshot, and how much of it is retained.
//!
//! Invariant: a node's disk usage depends on its state and its load, not on its age.
//!
//! With the default settings, a node checks every 100 entries whether a snapshot is due. One is considered after 20,000
//! entries or 1.28 MB, and taken once those entries are four times the size of the last snapshot, or sooner if disk
//! space is short. It is taken at the latest when they took a second to apply. The node keeps 10,000 entries for
//! lagging followers, but purges large ones after ten seconds. `RocksDB` releases the space at most every ten seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use rekindle_model::ids::Generation;
use rekindle_state::tables::Apps;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::Compaction;
use crate::raft::types::Raft;
use crate::storage::records::MIN_CHUNKED_BYTES;

/// A new snapshot is worthwhile once the log is this many times the size of the last one. Snapshots are then a fifth of
/// all writes (Ongaro, *Consensus: Bridging Theory and Practice*, 5.1.2).
const EXPANSION_FACTOR: u64 = 4;
/// Minimum age of entries that are purged for their size: a follower that is receiving a snapshot needs the entries
/// appended meanwhile.
const MIN_PURGE_AGE: Duration = Duration::from_secs(10);
/// A snapshot of this size takes about as long to load as the configured replay takes. A larger one allows a longer replay in
/// proportion; otherwise a busy node with a large state would write snapshots without a pause.
const REPLAY_BYTES: u64 = 32 << 20;

/// Once this much of the offloaded records was loaded since the last snapshot, replaced records no longer wait for the next one.
const OVERDUE_BYTES: u64 = 16 << 20;

/// Whether this many bytes fit into half of the free disk space.
pub(crate) type HasFreeSpace = Box<dyn Fn(u64) -> bool + Send + Sync>;

/// Decides when to take a snapshot, from the entries that were applied.
pub(crate) struct Compactor {
    settings: Compaction,
    has_free_space: HasFreeSpace,
    replay: Replay,
    /// For each loaded session: the bytes of its record that its next record will share.
    shared: BTreeMap<Generation, u64>,
    /// `None` before the first snapshot.
    retained: Option<RetainedEntries>,
    /// Index up to which the log may be purged, however few entries follow it.
    purgeable: watch::Sender<u64>,
}

/// The entries since the last snapshot.
#[derive(Default)]
struct Replay {
    /// The index of that snapshot.
    after: u64,
    loaded_bytes: u64,
    entries: u64,
    bytes: u64,
    takes: Duration,
}

/// The entries after an earlier snapshot.
struct RetainedEntries {
    after: u64,
    since: Instant,
    bytes: u64,
}

impl RetainedEntries {
    fn after(index: u64, now: Instant) -> Self {
        RetainedEntries { after: index, since: now, bytes: 0 }
    }
}

impl Compactor {
    pub(crate) fn new(settings: Compaction, has_free_space: HasFreeSpace) -> Self {
        Compactor {
            settings,
            has_free_space,
            replay: Replay::default(),
            shared: BTreeMap::new(),
            retained: None,
            purgeable: watch::Sender::default(),
        }
    }

    /// Subscribes to the index up to which [`purge`] may purge the log.
    pub(crate) fn purgeable(&self) -> watch::Receiver<u64> {
        self.purgeable.subscribe()
    }

    /// Counts an applied entry whose command has `bytes` bytes.
    pub(crate) fn count(&mut self, bytes: usize) {
        self.replay.entries += 1;
        self.replay.bytes += bytes as u64;
        if let Some(retained) = &mut self.retained {
            retained.bytes += bytes as u64;
        }
    }

    /// Counts the record of an offloaded session that an entry has loaded. Like the entry, it stays on disk until a snapshot.
    ///
    /// Most of a chunked record becomes garbage only when its session ends. Counting it now would cause a snapshot of the loaded session.
    pub(crate) fn count_loaded(&mut self, session: Generation, bytes: usize, is_chunked: bool) {
        let shared = if is_chunked { bytes.saturating_sub(MIN_CHUNKED_BYTES) } else { 0 };
        if shared > 0 {
            self.shared.insert(session, shared as u64);
        }
        self.replay.bytes += (bytes - shared) as u64;
        self.replay.loaded_bytes += bytes as u64;
    }

    /// Counts the rest of the records whose sessions have ended since they were loaded.
    pub(crate) fn count_ended(&mut self, apps: &Apps) {
        self.shared.retain(|id, bytes| {
            let session = apps.session(*id);
            self.replay.bytes += if session.is_none() { *bytes } else { 0 };
            session.is_some_and(|session| session.past.offloaded().is_none())
        });
    }

    /// The index of the last snapshot that was begun, if many records have been loaded since.
    pub(crate) fn overdue_since(&self) -> Option<u64> {
        (self.replay.loaded_bytes >= OVERDUE_BYTES).then_some(self.replay.after)
    }

    /// Records time spent applying entries.
    pub(crate) fn spend(&mut self, time: Duration) {
        self.replay.takes += time;
    }

    /// Whether to take a snapshot now; `size` returns the size of the last one. Requires free space for two copies,
    /// because the database may copy it once.
    pub(crate) fn is_due(&self, size: impl FnOnce() -> Option<u64>) -> bool {
        let Compaction { snapshot_after, replay, .. } = self.settings;
        let is_slow = !replay.is_zero() && self.replay.takes >= replay;
        let is_wanted = is_slow || self.replay.entries >= snapshot_after;
        if !is_wanted && self.weight(self.replay.bytes) < snapshot_after {
            return false;
        }
        // The next snapshot has the loaded sessions, even if the last one had only their heads.
        let size = size().map(|last| last.max(self.shared.values().sum()));
        // A log that is smaller than the snapshot never justifies a new one, however low disk space is.
        let Some(size) = size.filter(|size| is_wanted || self.replay.bytes >= *size) else { return false };
        let replay = replay.saturating_mul((size / REPLAY_BYTES).max(1).try_into().unwrap_or(u32::MAX));
        let is_early = self.replay.bytes / EXPANSION_FACTOR < size && self.replay.takes < replay;
        // When disk space is low, do not let the log grow.
        let may_wait = is_early && (self.has_free_space)(size.saturating_mul(2 * EXPANSION_FACTOR));
        !may_wait && self.has_space_for(size)
    }

    /// Whether a snapshot of about `size` bytes fits on the disk.
    pub(crate) fn has_space_for(&self, size: u64) -> bool {
        (self.has_free_space)(size.saturating_mul(2))
    }

    /// Whether the disk has this much free space, with nothing to spare.
    pub(crate) fn has_just_enough(&self, bytes: u64) -> bool {
        (self.has_free_space)(bytes / 2)
    }

    /// Records the start of a snapshot up to `index`. The previous one had `size` bytes.
    pub(crate) fn begin(&mut self, index: u64, size: u64, now: Instant) {
        self.replay = Replay { after: index, ..Replay::default() };
        let RetainedEntries { after, since, bytes } = *self.retained.get_or_insert(RetainedEntries::after(index, now));
        // A follower that lacks more than these entries catches up faster from a snapshot.
        if self.weight(bytes) > self.settings.keep && bytes >= size && now >= since + MIN_PURGE_AGE {
            self.purgeable.send_replace(after);
            self.retained = Some(RetainedEntries::after(index, now));
        }
    }

    /// Resets the counters after installing a snapshot that ends at `index`.
    pub(crate) fn start_at(&mut self, index: u64, now: Instant) {
        self.retained = Some(RetainedEntries::after(index, now));
        self.replay = Replay { after: index, ..Replay::default() };
    }

    /// The number of entries that `bytes` counts as.
    fn weight(&self, bytes: u64) -> u64 {
        if self.settings.replay.is_zero() { 0 } else { bytes / Compaction::ENTRY_BYTES }
    }
}

/// Purges the log up to the purgeable index, because openraft retains a fixed number of entries regardless of their
/// size. openraft never purges entries that no snapshot covers.
pub(crate) async fn purge(raft: Raft, mut purgeable: watch::Receiver<u64>) {
    while purgeable.changed().await.is_ok() {
        let index = *purgeable.borrow_and_update();
        if raft.trigger().purge_log(index).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Applies 50,000 entries of `entry` bytes, 500 per second, to a state of `state` bytes. Returns the indexes of the
    /// snapshots, and the purgeable index.
    fn apply(entry: usize, state: u64, has_free_space: u64) -> (Vec<u64>, u64) {
        let mut compactor = Compactor::new(Compaction::default(), Box::new(move |bytes| bytes <= has_free_space));
        let (mut made, start) = (Vec::new(), Instant::now());
        for index in 1..=50_000 {
            compactor.count(entry);
            if compactor.is_due(|| Some(state)) {
                compactor.begin(index, state, start + Duration::from_millis(2 * index));
                made.push(index);
            }
        }
        (made, *compactor.purgeable().borrow())
    }

    #[test]
    fn small_entries_are_counted() {
        assert_eq!(apply(10, 1_000, u64::MAX), (vec![20_000, 40_000], 0));
    }

    #[test]
    fn large_entries_count_by_size_and_are_kept_for_ten_seconds() {
        let (made, purgeable) = apply(12_800, 1_000, u64::MAX);
        assert_eq!((made[0], made.len(), purgeable), (100, 500, 40_100));
    }

    #[test]
    fn a_large_state_defers_snapshots_until_the_log_outgrows_it() {
        assert_eq!(apply(1_024, 4 * MIB, u64::MAX), (vec![16_384, 32_768, 49_152], 32_768));
    }

    #[test]
    fn a_chunked_record_causes_a_snapshot_only_once_its_session_has_ended() {
        let mut compactor = Compactor::new(Compaction::default(), Box::new(|_| true));
        compactor.count_loaded(Generation(1), 4 << 20, true);
        assert!(!compactor.is_due(|| Some(1_000)));
        compactor.count_ended(&Apps::default());
        assert!(compactor.is_due(|| Some(1_000)));
    }

    #[test]
    fn a_loaded_session_is_not_copied_into_a_snapshot_that_would_outweigh_the_log() {
        let mut compactor = Compactor::new(Compaction::default(), Box::new(|_| true));
        let mut take_turn = || {
            compactor.count_loaded(Generation(1), 2 << 20, true);
            compactor.is_due(|| Some(1_000))
        };
        assert_eq!((1..200).find(|_| take_turn()), Some(124));
    }

    #[test]
    fn a_large_state_allows_a_longer_replay() {
        let mut compactor = Compactor::new(Compaction::default(), Box::new(|_| true));
        compactor.spend(Duration::from_secs(2));
        assert!(compactor.is_due(|| Some(40 * MIB)) && !compactor.is_due(|| Some(320 * MIB)));
        compactor.spend(Duration::from_secs(8));
        assert!(compactor.is_due(|| Some(320 * MIB)));
    }

    #[test]
    fn low_disk_space_does_not_cause_constant_snapshots_of_a_large_state() {
        assert_eq!(apply(1_024, 100 * MIB, 300 * MIB), (vec![20_000, 40_000], 0));
    }
}
