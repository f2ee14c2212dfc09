//! When a snapshot takes the place of the log, and how much of the log stays behind it.
//!
//! Invariant: what a node keeps depends on its state and on its load, not on its age.
//!
//! With the default settings, a node checks every 100 entries whether a snapshot is due. One is considered after 20,000 entries or
//! 1.28 MB, and taken once those entries are four times the size of the last snapshot, or sooner if disk space is short. It is taken at
//! the latest when they took a second to apply. The node keeps 10,000 entries for lagging followers, but purges large ones after ten
//! seconds. `RocksDB` releases the space at most every ten seconds.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::types::Raft;
use crate::config::Compaction;

/// A log that is so many times its snapshot is worth another one: then a fifth of what is written are snapshots (Ongaro,
/// *Consensus: Bridging Theory and Practice*, 5.1.2).
const EXPANSION_FACTOR: u64 = 4;
/// Entries are not purged for their bytes before they are so old: who is sent a snapshot needs those that come meanwhile.
const MIN_PURGE_AGE: Duration = Duration::from_secs(10);
/// A snapshot of this size takes about as long to load as the configured replay takes. A larger one allows a longer replay in
/// proportion; otherwise a busy node with a large state would write snapshots without a pause.
const REPLAY_BYTES: u64 = 32 << 20;

/// Whether the disk has free space for this many bytes.
pub(super) type HasFreeSpace = Box<dyn Fn(u64) -> bool + Send + Sync>;

/// Decides by what was applied.
pub(super) struct Compactor {
    settings: Compaction,
    has_free_space: HasFreeSpace,
    replay: Replay,
    /// `None` before the first snapshot.
    retained: Option<RetainedEntries>,
    /// Index up to which the log is not worth keeping, however few entries come after it.
    purgeable: watch::Sender<u64>,
}

/// The entries since the last snapshot.
#[derive(Default)]
struct Replay {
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
    pub(super) fn new(settings: Compaction, has_free_space: HasFreeSpace) -> Self {
        Compactor {
            settings,
            has_free_space,
            replay: Replay::default(),
            retained: None,
            purgeable: watch::Sender::default(),
        }
    }

    /// For [`purge`].
    pub(super) fn purgeable(&self) -> watch::Receiver<u64> {
        self.purgeable.subscribe()
    }

    /// An entry with a command of so many bytes is applied.
    pub(super) fn count(&mut self, bytes: usize) {
        self.replay.entries += 1;
        self.replay.bytes += bytes as u64;
        if let Some(retained) = &mut self.retained {
            retained.bytes += bytes as u64;
        }
    }

    /// Some entries took so long to apply.
    pub(super) fn spend(&mut self, time: Duration) {
        self.replay.takes += time;
    }

    /// Whether a snapshot is to be made now; `size` gives the bytes of the last one. It waits until there is room for it: the database
    /// may copy it once.
    pub(super) fn is_due(&self, size: impl FnOnce() -> Option<u64>) -> bool {
        let Compaction { snapshot_after, replay, .. } = self.settings;
        let is_slow = !replay.is_zero() && self.replay.takes >= replay;
        let is_wanted = is_slow || self.replay.entries >= snapshot_after;
        if !is_wanted && self.weight(self.replay.bytes) < snapshot_after {
            return false;
        }
        // Fewer bytes than a snapshot has are no reason for one, however short room is.
        let Some(size) = size().filter(|size| is_wanted || self.replay.bytes >= *size) else { return false };
        let replay = replay.saturating_mul((size / REPLAY_BYTES).max(1).try_into().unwrap_or(u32::MAX));
        let is_early = self.replay.bytes / EXPANSION_FACTOR < size && self.replay.takes < replay;
        // Where room is short, the log is not to grow.
        let may_wait = is_early && (self.has_free_space)(size.saturating_mul(2 * EXPANSION_FACTOR));
        !may_wait && (self.has_free_space)(size.saturating_mul(2))
    }

    /// A snapshot of the log up to `index` is begun, after one of `size` bytes.
    pub(super) fn begin(&mut self, index: u64, size: u64, now: Instant) {
        self.replay = Replay::default();
        let RetainedEntries { after, since, bytes } = *self.retained.get_or_insert(RetainedEntries::after(index, now));
        // Who lacks more than these entries is better off with a snapshot.
        if self.weight(bytes) > self.settings.keep && bytes >= size && now >= since + MIN_PURGE_AGE {
            self.purgeable.send_replace(after);
            self.retained = Some(RetainedEntries::after(index, now));
        }
    }

    /// The log goes on after a snapshot that was installed, which ends at `index`.
    pub(super) fn start_at(&mut self, index: u64, now: Instant) {
        (self.retained, self.replay) = (Some(RetainedEntries::after(index, now)), Replay::default());
    }

    /// As how many entries so many bytes count.
    fn weight(&self, bytes: u64) -> u64 {
        if self.settings.replay.is_zero() { 0 } else { bytes / Compaction::ENTRY_BYTES }
    }
}

/// Purges what is superfluous: the library keeps a number of entries, however large they are. It purges nothing that no snapshot holds.
pub(super) async fn purge(raft: Raft, mut purgeable: watch::Receiver<u64>) {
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

    /// Applies 50,000 entries of one size, 500 a second, to a state of another. Where snapshots were made, and up to where the log is
    /// superfluous.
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
    fn large_entries_are_weighed_and_those_of_ten_seconds_are_kept() {
        let (made, purgeable) = apply(12_800, 1_000, u64::MAX);
        assert_eq!((made[0], made.len(), purgeable), (100, 500, 40_100));
    }

    #[test]
    fn a_large_state_keeps_a_log_that_is_worth_it() {
        assert_eq!(apply(1_024, 4 * MIB, u64::MAX), (vec![16_384, 32_768, 49_152], 32_768));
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
    fn a_large_state_on_a_short_disk_is_not_saved_for_every_few_entries() {
        assert_eq!(apply(1_024, 100 * MIB, 300 * MIB), (vec![20_000, 40_000], 0));
    }
}
