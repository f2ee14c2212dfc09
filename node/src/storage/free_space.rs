//! Monitors the node's free disk space and classifies it against a low and a critical limit, so that the node can reject writes before its
//! disk is full.
//!
//! Below the low limit, a node accepts only the commands that free space, and transfers its leadership. Below the critical limit, it also
//! rejects the leader's entries. Votes and log metadata are small and still written, so the node remains a responsive
//! member. It recovers automatically once space is freed.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rekindle_files::{Volume, volume};
use tokio::sync::watch;

use super::reserve::Reserve;
use crate::runtime::threads::offload;
use crate::runtime::ticks::tick;

/// The interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// With this much free space, the disk cannot fill within `AMPLE_POLL_INTERVAL`, so checks are less frequent.
const AMPLE_FREE_BYTES: u64 = 16 << 30;
const AMPLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MIB: u64 = 1 << 20;

/// Reports free disk space.
pub trait FreeSpace: Send + Sync + 'static {
    /// The volume's current size and free space. May block.
    fn look(&self) -> io::Result<Volume>;
}

/// The free space of the file system that holds a directory.
pub(crate) struct DirectorySpace(pub(crate) PathBuf);

impl FreeSpace for DirectorySpace {
    fn look(&self) -> io::Result<Volume> {
        volume(&self.0)
    }
}

/// Limits scaled to the disk's size, since sizes that suit a large disk would fill a small one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// With fewer free bytes, the node accepts no new work.
    pub(crate) low: u64,
    /// With fewer free bytes, it also rejects the leader's entries.
    pub(crate) critical: u64,
    pub(crate) reserve: u64,
    /// The size of each table's write buffer, and thus of the files that it is flushed to.
    pub(crate) write_buffer: u64,
    /// The size limit of the database's write-ahead log.
    pub(crate) write_ahead_log: u64,
}

impl Limits {
    /// Derives the limits for a disk of `total` bytes. `low` is the configured free space to keep, if any.
    pub(crate) fn of(total: u64, low: Option<u64>) -> Self {
        let unit = (total / 64).clamp(MIB, 64 * MIB);
        let low = low.unwrap_or(unit.max(2 * MIB) * 8);
        Limits {
            low,
            critical: low / 2,
            reserve: (unit * 2).min(64 * MIB),
            // A compaction copies about a dozen buffers, which must fit below the critical limit.
            write_buffer: (total / 256).clamp(MIB / 2, 32 * MIB),
            write_ahead_log: unit * 4,
        }
    }
}

/// The state of free disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Space {
    Enough,
    /// Too little for new work.
    Low {
        free: u64,
        needed: u64,
    },
    /// Too little for the leader's entries as well.
    Critical {
        free: u64,
        needed: u64,
    },
}

impl Space {
    /// The next state. Leaving a state needs a quarter more than its limit, to prevent flapping.
    fn judge(self, free: u64, limits: Limits) -> Self {
        let (low, critical) = match self {
            Space::Enough => (limits.low, limits.critical),
            Space::Low { .. } => (limits.low / 4 * 5, limits.critical),
            Space::Critical { .. } => (limits.low / 4 * 5, limits.critical / 4 * 5),
        };
        let needed = limits.low / 4 * 5;
        if free < critical {
            Space::Critical { free, needed }
        } else if free < low {
            Space::Low { free, needed }
        } else {
            Space::Enough
        }
    }

    /// Whether a snapshot and a flush still fit, by which a node deletes its log. Another program may have left no space for them.
    pub(crate) fn allows_flush(self) -> bool {
        !matches!(self, Space::Critical { free, needed } if free < needed / 5)
    }

    fn rank(self) -> u8 {
        match self {
            Space::Enough => 0,
            Space::Low { .. } => 1,
            Space::Critical { .. } => 2,
        }
    }
}

/// Polls free space while there are subscribers, publishes changes, and maintains the reserve. `note_free` gets each measurement,
/// and returns the space for the next snapshot, which is kept free too: only a snapshot frees the log and the records of deleted sessions.
pub(crate) async fn watch(
    source: Arc<dyn FreeSpace>,
    limits: Limits,
    reserve: Option<Arc<Reserve>>,
    space_tx: Arc<watch::Sender<Space>>,
    note_free: impl Fn(u64) -> u64,
) {
    let mut reserved = false;
    loop {
        let asked = Arc::clone(&source);
        let looked = offload(move || asked.look()).await;
        let is_ample = matches!(&looked, Ok(Ok(volume)) if volume.free.saturating_sub(limits.low) >= AMPLE_FREE_BYTES);
        match looked {
            Ok(Ok(volume)) => {
                reserved = reserved || take(reserve.as_ref(), volume, limits);
                let low = limits.low.saturating_add(note_free(volume.free));
                change(&space_tx, volume.free, Limits { low, ..limits });
            }
            Ok(Err(error)) => tracing::debug!(%error, "cannot determine the free disk space"),
            Err(_) => return,
        }
        tick(if is_ample { AMPLE_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

/// Allocates the reserve if enough space would remain.
fn take(reserve: Option<&Arc<Reserve>>, volume: Volume, limits: Limits) -> bool {
    let Some(reserve) = reserve else { return true };
    if volume.free < limits.low.saturating_mul(2).saturating_add(limits.reserve) {
        return false;
    }
    reserve.take().inspect_err(|error| tracing::debug!(%error, "cannot reserve disk space")).is_ok()
}

fn change(space_tx: &watch::Sender<Space>, free: u64, limits: Limits) {
    let before = *space_tx.borrow();
    let now = before.judge(free, limits);
    space_tx.send_if_modified(|space| std::mem::replace(space, now) != now);
    if now.rank() == before.rank() {
        return;
    }
    match now {
        Space::Enough => tracing::warn!(free, "the disk has free space again: the node accepts writes"),
        Space::Low { needed, .. } => {
            tracing::warn!(
                free,
                needed,
                "the disk is nearly full: the node accepts no new writes until space is freed"
            );
        }
        Space::Critical { needed, .. } => tracing::warn!(
            free,
            needed,
            "the disk is full: the node accepts neither new writes nor the leader's entries until space is freed"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_disk_has_small_limits() {
        let small = Limits::of(64 * MIB, None);
        assert_eq!((small.low, small.critical, small.reserve), (16 * MIB, 8 * MIB, 2 * MIB));
        // Three tables with two write buffers each, and the write-ahead log, fit beside the space that is kept free.
        assert!(small.write_buffer * 6 + small.write_ahead_log + small.low + small.reserve < 32 * MIB, "{small:?}");
        let large = Limits::of(1 << 40, None);
        assert_eq!((large.low, large.write_buffer, large.write_ahead_log), (512 * MIB, 32 * MIB, 256 * MIB));
        assert_eq!(Limits::of(1 << 40, Some(10)).low, 10);
    }

    #[test]
    fn free_space_limits_have_hysteresis() {
        let limits = Limits::of(64 * MIB, Some(4000));
        let mut space = Space::Enough;
        let mut ranks = Vec::new();
        for free in [4000, 3999, 4500, 1999, 2400, 2500, 4999, 5000, 0, 9999] {
            space = space.judge(free, limits);
            ranks.push(space.rank());
        }
        assert_eq!(ranks, [0, 1, 1, 2, 2, 1, 1, 0, 2, 0]);
    }
}
