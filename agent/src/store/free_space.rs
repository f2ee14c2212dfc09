//! Whether there is room on the disk. Without it no changes are written, so sessions wait: a write that fails would end the agent.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rekindle_files::{Volume, volume};

/// What is left to the database for its own work: a sixteenth of the disk, and no more than this.
const MOST_LEFT: u64 = 128 << 20;

type Look = Box<dyn Fn() -> io::Result<Volume> + Send>;

/// How much room there is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Space {
    Enough,
    /// Only for the database's own work.
    Short,
    /// Somebody else has taken that, too.
    Exhausted,
}

pub(crate) struct Room {
    look: Look,
    /// What the last look has found.
    pub(super) short: Arc<AtomicBool>,
}

impl Room {
    /// On the file system that a folder is on.
    pub(crate) fn beside(folder: PathBuf) -> Self {
        Room::by(Box::new(move || volume(&folder)))
    }

    pub(super) fn by(look: Look) -> Self {
        Room { look, short: Arc::default() }
    }

    /// An error if the folder is gone: what is written then is on no disk.
    pub(super) fn look(&self) -> Result<Space, String> {
        let Volume { total, free } = (self.look)().map_err(|error| format!("the message directory: {error}"))?;
        let (left, was) = ((total / 16).min(MOST_LEFT), self.short.load(Ordering::Relaxed));
        // A quarter more, so that it does not go to and fro.
        let needed = left + left / 4;
        let short = free < if was { needed } else { left };
        match (was, short) {
            (false, true) => {
                tracing::warn!(free, needed, "the disk is nearly full: durable sessions wait for free space");
            }
            (true, false) => tracing::warn!(free, "the disk has free space again"),
            (false, false) | (true, true) => {}
        }
        self.short.store(short, Ordering::Relaxed);
        Ok(match short {
            false => Space::Enough,
            true if free >= left / 4 => Space::Short,
            true => Space::Exhausted,
        })
    }
}
