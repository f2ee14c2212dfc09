//! Decides whether this node has the disk space and memory for more sessions. As the leader, it rejects new sessions at these limits, so
//! that its other sessions keep the space to finish.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rekindle_model::limits::LIVE_BYTES;
use rekindle_proto::status::RequestError;
use rekindle_statemachine::StateMachine;

use crate::runtime::lock;

/// The most that the default budget allows while the history's index is in the state, where it must fit in a snapshot.
const IN_STATE_BYTES: u64 = 16 << 30;
/// The log and a compaction may each need another copy of what the sessions store, up to this total.
const MAX_MARGIN_BYTES: u64 = 3 << 30;
/// The memory for caches, write buffers, stacks and the allocator's slack. It takes at most three quarters of a small limit.
const RESERVED_MEMORY_BYTES: u64 = 512 << 20;
/// Unfinished sessions may take this fraction of the rest. They are resident at up to twice their estimate, and a follower that installs a
/// snapshot holds two states.
const MEMORY_DIVISOR: u64 = 4;
/// Sessions that were loaded to run may take this fraction of the limit for all unfinished ones.
const WAKE_DIVISOR: u64 = 6;
/// Ending a session may write this many times its size: its record in the history, to the write-ahead log and then to a table.
const ENDING_FACTOR: u64 = 4;

/// Clones share the measurements.
#[derive(Clone, Debug)]
pub(crate) struct Capacity {
    /// The value of `--history-budget`, if given.
    configured_budget: Option<u64>,
    /// 0 if the size is not known.
    disk_bytes: u64,
    /// The free space below which the node accepts no writes at all.
    keep_free_bytes: u64,
    free_bytes: Arc<AtomicU64>,
    /// The space that terminations have claimed since the last measurement, and before it. A measurement may precede their writes.
    claimed_bytes: Arc<Mutex<[u64; 2]>>,
    memory_bytes: Arc<AtomicU64>,
}

/// Why the leader rejects new sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    Budget { stored: u64, budget: u64 },
    Disk { free: u64, needed: u64 },
    Memory { used: u64, limit: u64 },
}

impl Shortage {
    pub(crate) fn cause(self) -> String {
        match self {
            Shortage::Budget { stored, budget } => {
                format!("the stored sessions have {stored} bytes, and their budget is {budget}")
            }
            Shortage::Disk { free, needed } => {
                format!("the leader's disk has {free} free bytes, and its sessions need {needed} to continue")
            }
            Shortage::Memory { used, limit } => {
                format!("the unfinished sessions take {used} bytes of memory, and the leader's limit allows {limit}")
            }
        }
    }

    pub(crate) fn hint(self) -> &'static str {
        match self {
            Shortage::Budget { .. } => {
                "delete finished sessions with `rekindle session delete --app APP`, after ending waiting ones if necessary, or raise `--history-budget` on the nodes"
            }
            Shortage::Disk { .. } => {
                "delete finished sessions with `rekindle session delete --app APP`, after ending waiting ones if necessary, or free space on the nodes' disks"
            }
            Shortage::Memory { .. } => "end unfinished sessions, or give the nodes more memory",
        }
    }
}

impl Capacity {
    /// Free space and memory count as unlimited until they are measured.
    pub(crate) fn new(configured_budget: Option<u64>, disk_bytes: u64, keep_free_bytes: u64) -> Self {
        let unlimited = || Arc::new(AtomicU64::new(u64::MAX));
        Capacity {
            configured_budget,
            disk_bytes,
            keep_free_bytes,
            free_bytes: unlimited(),
            claimed_bytes: Arc::default(),
            memory_bytes: unlimited(),
        }
    }

    pub(crate) fn set_free_bytes(&self, bytes: u64) {
        let mut claimed = lock(&self.claimed_bytes);
        *claimed = [0, claimed[0]];
        self.free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Claims the space for terminating a session of this size. Enough remains for its deletion, and for the snapshot and the compactions that
    /// then free its space.
    pub(crate) fn claim_for_termination(&self, machine: &StateMachine, session_bytes: u64) -> Result<(), RequestError> {
        let has_finished = machine.state().apps().history().count() > 0;
        self.claim(session_bytes, stored_bytes(machine), machine.index().bytes(), has_finished)
    }

    fn claim(&self, session_bytes: u64, stored: u64, used: u64, has_finished: bool) -> Result<(), RequestError> {
        let mut claimed = lock(&self.claimed_bytes);
        let earlier: u64 = claimed.iter().sum();
        // Only a session that nothing else can precede may take the disk close to its critical limit.
        let quarters = if has_finished || earlier > 0 { 3 } else { 2 };
        let bytes = session_bytes.saturating_mul(ENDING_FACTOR);
        let free = self.free_bytes.load(Ordering::Relaxed).saturating_sub(earlier);
        let needed = (self.keep_free_bytes / 4 * quarters).saturating_add(snapshot_space(used) + bytes);
        if free < needed {
            return Err(RequestError::DiskFull { free, needed });
        }
        // A follower may have less space than the leader, and must have measured it before the next terminations arrive.
        let margin = self.needed_bytes(stored, used);
        if earlier > 0 && free < margin && earlier + bytes > self.keep_free_bytes / 4 {
            return Err(RequestError::DiskFull { free, needed: margin });
        }
        claimed[0] += bytes;
        Ok(())
    }

    pub(crate) fn set_memory_bytes(&self, bytes: u64) {
        self.memory_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The limit of [`stored_bytes`].
    pub(crate) fn budget_bytes(&self, machine: &StateMachine) -> u64 {
        self.budget_bytes_if(machine.state().apps().history().is_indexed_in_store())
    }

    /// The default leaves half of the disk to the log, snapshots and compaction.
    fn budget_bytes_if(&self, is_indexed_in_store: bool) -> u64 {
        let usable = if self.disk_bytes == 0 { IN_STATE_BYTES } else { self.disk_bytes / 2 };
        self.configured_budget.unwrap_or(if is_indexed_in_store { usable } else { usable.min(IN_STATE_BYTES) })
    }

    /// The limit of the unfinished sessions' estimated memory.
    pub(crate) fn unfinished_limit_bytes(&self) -> u64 {
        let memory = self.memory_bytes.load(Ordering::Relaxed);
        let reserved = RESERVED_MEMORY_BYTES.min(memory / 4 * 3);
        ((memory - reserved) / MEMORY_DIVISOR).min(LIVE_BYTES)
    }

    /// The limit of the large sessions that were loaded from disk and still run.
    pub(crate) fn wake_budget_bytes(&self) -> u64 {
        self.unfinished_limit_bytes() / WAKE_DIVISOR
    }

    pub(crate) fn shortage(&self, machine: &StateMachine) -> Option<Shortage> {
        self.shortage_at(stored_bytes(machine), self.budget_bytes(machine), machine.index().bytes())
    }

    pub(crate) fn lacks_disk(&self, machine: &StateMachine) -> bool {
        self.free_bytes.load(Ordering::Relaxed) < self.needed_bytes(stored_bytes(machine), machine.index().bytes())
    }

    /// The free space that new sessions need.
    fn needed_bytes(&self, stored: u64, used: u64) -> u64 {
        self.keep_free_bytes.saturating_add(snapshot_space(used) + stored.saturating_mul(2).min(MAX_MARGIN_BYTES))
    }

    fn shortage_at(&self, stored: u64, budget: u64, used: u64) -> Option<Shortage> {
        let free = self.free_bytes.load(Ordering::Relaxed);
        let needed = self.needed_bytes(stored, used);
        let limit = self.unfinished_limit_bytes();
        if stored >= budget {
            Some(Shortage::Budget { stored, budget })
        } else if (self.keep_free_bytes..needed).contains(&free) {
            // With even less, the node rejects every write, and hands over its leadership.
            Some(Shortage::Disk { free, needed })
        } else {
            (used >= limit).then_some(Shortage::Memory { used, limit })
        }
    }
}

/// The disk space for a snapshot of sessions that take this much memory.
pub(crate) fn snapshot_space(memory_bytes: u64) -> u64 {
    memory_bytes + memory_bytes / 2
}

/// The size of the finished sessions' records, and the estimated size of the unfinished sessions, before compression.
pub(crate) fn stored_bytes(machine: &StateMachine) -> u64 {
    machine.state().apps().history().bytes().saturating_add(machine.index().whole_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn the_default_budget_follows_the_disk_once_the_index_is_on_it() {
        let budget = |disk_bytes, is_in_store| Capacity::new(None, disk_bytes, 0).budget_bytes_if(is_in_store);
        assert_eq!(budget(200 * GIB, true), 100 * GIB);
        assert_eq!(budget(200 * GIB, false), 16 * GIB);
        assert_eq!(budget(8 * GIB, true), 4 * GIB);
        assert_eq!(budget(8 * GIB, false), 4 * GIB);
    }

    #[test]
    fn a_configured_budget_is_exact() {
        assert_eq!(Capacity::new(Some(1_000), 200 * GIB, 0).budget_bytes_if(true), 1_000);
    }

    #[test]
    fn the_margin_of_free_space_grows_with_the_stored_sessions_up_to_a_limit() {
        let capacity = Capacity::new(None, 1_000 * GIB, 128 * MIB);
        let shortage = |free, stored| {
            capacity.set_free_bytes(free);
            capacity.shortage_at(stored, 500 * GIB, 0)
        };
        assert_eq!(shortage(200 * MIB, MIB), None);
        assert_eq!(shortage(200 * MIB, 50 * MIB), Some(Shortage::Disk { free: 200 * MIB, needed: 228 * MIB }));
        assert_eq!(shortage(4 * GIB, 400 * GIB), None);
    }

    #[test]
    fn terminations_wait_for_a_measurement_once_they_have_claimed_the_spare_space() {
        let capacity = Capacity::new(None, GIB, 128 * MIB);
        let admitted = |free, has_finished| {
            capacity.set_free_bytes(free * MIB);
            (0..100).filter(|_| capacity.claim(MIB, 0, 2 * MIB, has_finished).is_ok()).count()
        };
        assert_eq!([139, 139, 107, 102, 102].map(|free| admitted(free, true)), [8, 0, 2, 0, 0]);
        assert_eq!([70, 71].map(|free| admitted(free, false)), [0, 1]);
        assert_eq!(admitted(1_000, true), 100);
    }

    #[test]
    fn the_limits_of_memory_follow_that_of_the_process() {
        let capacity = Capacity::new(None, 0, 0);
        assert_eq!((capacity.unfinished_limit_bytes(), capacity.wake_budget_bytes()), (3 * GIB, 512 * MIB));
        capacity.set_memory_bytes(512 * MIB);
        assert_eq!(capacity.unfinished_limit_bytes(), 32 * MIB);
        capacity.set_memory_bytes((512 + 1_200) * MIB);
        assert_eq!(capacity.wake_budget_bytes(), 50 * MIB);
        assert_eq!(capacity.shortage_at(0, GIB, 299 * MIB), None);
        assert_eq!(
            capacity.shortage_at(0, GIB, 300 * MIB),
            Some(Shortage::Memory { used: 300 * MIB, limit: 300 * MIB })
        );
    }
}
