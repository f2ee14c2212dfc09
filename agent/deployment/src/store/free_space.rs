//! Monitors free disk space. Without it, sessions wait instead of writing, because a failed write would end the agent.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rekindle_files::{Volume, volume};

/// A sixteenth of the disk, up to this size, is reserved for the database's own work.
const MAX_RESERVE_BYTES: u64 = 128 << 20;

type VolumeProbe = Box<dyn Fn() -> io::Result<Volume> + Send>;

/// How much room there is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Space {
    Enough,
    /// Only the reserve for the database's own work is left.
    Low,
    /// Somebody else has taken that, too.
    Exhausted,
}

pub struct SpaceMonitor {
    probe: VolumeProbe,
    /// The result of the last probe.
    pub(super) is_low: Arc<AtomicBool>,
}

impl SpaceMonitor {
    /// Monitors the file system that contains the directory.
    pub fn for_directory(folder: PathBuf) -> Self {
        SpaceMonitor::with_probe(Box::new(move || volume(&folder)))
    }

    pub(super) fn with_probe(probe: VolumeProbe) -> Self {
        SpaceMonitor { probe, is_low: Arc::default() }
    }

    /// Measures the free space. Fails if the directory is gone, because later writes would reach no disk.
    pub(super) fn probe(&self) -> Result<Space, String> {
        let Volume { total, free } = (self.probe)().map_err(|error| format!("the message directory: {error}"))?;
        let (left, was) = ((total / 16).min(MAX_RESERVE_BYTES), self.is_low.load(Ordering::Relaxed));
        // A quarter more, so that it does not go to and fro.
        let needed = left + left / 4;
        let is_low = free < if was { needed } else { left };
        match (was, is_low) {
            (false, true) => {
                tracing::warn!(free, needed, "the disk is nearly full: durable sessions wait for free space");
            }
            (true, false) => tracing::warn!(free, "the disk has free space again"),
            (false, false) | (true, true) => {}
        }
        self.is_low.store(is_low, Ordering::Relaxed);
        Ok(match is_low {
            false => Space::Enough,
            true if free >= left / 4 => Space::Low,
            true => Space::Exhausted,
        })
    }
}
