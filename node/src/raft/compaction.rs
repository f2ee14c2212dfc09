//! When a snapshot takes the place of the log, and how much of the log stays behind it.
//!
//! Invariant: what a node keeps depends on its state, and neither on its age nor on how large its entries are.

use std::time::Duration;

use tokio::sync::watch;

use super::types::Raft;
use crate::config::Compaction;

/// A log that is so many times its snapshot is worth another one: then a fifth of what is written are snapshots (Ongaro,
/// *Consensus: Bridging Theory and Practice*, 5.1.2).
const EXPANSION: u64 = 4;

/// Whether the disk has room for something of this size.
pub(super) type Room = Box<dyn Fn(u64) -> bool + Send + Sync>;

/// Decides by what was applied.
pub(super) struct Compactor {
    settings: Compaction,
    room: Room,
    replay: Replay,
    /// Index of the last snapshot that was begun or installed.
    last: u64,
    /// Index up to which the log is not worth keeping, however few entries come after it.
    superfluous: watch::Sender<u64>,
}

/// The entries since the last snapshot.
#[derive(Default)]
struct Replay {
    entries: u64,
    bytes: u64,
    takes: Duration,
}

impl Compactor {
    pub(super) fn new(settings: Compaction, room: Room) -> Self {
        Compactor { settings, room, replay: Replay::default(), last: 0, superfluous: watch::Sender::default() }
    }

    /// For [`purge`].
    pub(super) fn superfluous(&self) -> watch::Receiver<u64> {
        self.superfluous.subscribe()
    }

    /// An entry with a command of so many bytes is applied.
    pub(super) fn count(&mut self, bytes: usize) {
        self.replay.entries += 1;
        self.replay.bytes += bytes as u64;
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
        if !is_slow && self.replay.entries.max(self.weight()) < snapshot_after {
            return false;
        }
        let Some(size) = size() else { return false };
        let is_early = self.replay.bytes / EXPANSION < size && self.replay.takes < replay;
        // Where room is short, the log is not to grow.
        let may_wait = is_early && (self.room)(size.saturating_mul(2 * EXPANSION));
        !may_wait && (self.room)(size.saturating_mul(2))
    }

    /// A snapshot of the log up to `index` is begun, after one of `size` bytes.
    pub(super) fn begin(&mut self, index: u64, size: u64) {
        // Who lacks more than these entries is better off with a snapshot.
        if self.weight() > self.settings.keep && self.replay.bytes >= size {
            self.superfluous.send_replace(self.last);
        }
        self.start_at(index);
    }

    /// The log goes on after a snapshot that ends at `index`.
    pub(super) fn start_at(&mut self, index: u64) {
        (self.last, self.replay) = (index, Replay::default());
    }

    /// As how many entries their bytes count.
    fn weight(&self) -> u64 {
        if self.settings.replay.is_zero() { 0 } else { self.replay.bytes / Compaction::ENTRY_BYTES }
    }
}

/// Purges what is superfluous: the library keeps a number of entries, however large they are. It purges nothing that no snapshot holds.
pub(super) async fn purge(raft: Raft, mut superfluous: watch::Receiver<u64>) {
    while superfluous.changed().await.is_ok() {
        let index = *superfluous.borrow_and_update();
        if index > 0 && raft.trigger().purge_log(index).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Applies 50,000 entries of one size to a state of another. Where snapshots were made, and up to where the log is superfluous.
    fn apply(entry: usize, state: u64) -> (Vec<u64>, u64) {
        let mut compactor = Compactor::new(Compaction::default(), Box::new(|_| true));
        let mut made = Vec::new();
        for index in 1..=50_000 {
            compactor.count(entry);
            if compactor.is_due(|| Some(state)) {
                compactor.begin(index, state);
                made.push(index);
            }
        }
        (made, *compactor.superfluous().borrow())
    }

    #[test]
    fn small_entries_are_counted() {
        assert_eq!(apply(20, 1_000), (vec![20_000, 40_000], 0));
    }

    #[test]
    fn large_entries_are_weighed() {
        let (made, superfluous) = apply(1_280, 1_000);
        assert_eq!((made[0], made.len(), superfluous), (1_000, 50, 49_000));
    }

    #[test]
    fn a_large_state_keeps_a_log_that_is_worth_it() {
        assert_eq!(apply(1_024, 4 * MIB), (vec![16_384, 32_768, 49_152], 32_768));
    }

    #[test]
    fn a_log_that_is_smaller_than_the_state_is_kept_for_followers() {
        let mut compactor = Compactor::new(Compaction::default(), Box::new(|_| true));
        for index in [1, 2] {
            compactor.count(1 << 20);
            compactor.spend(Duration::from_secs(1));
            assert!(compactor.is_due(|| Some(100 * MIB)));
            compactor.begin(index, 100 * MIB);
        }
        assert_eq!(*compactor.superfluous().borrow(), 0);
    }
}
