//! Shares the time at which the agent's lease expires between the keeper, which writes it, and its parent (the *guard*), which enforces it.
//!
//! It lives in shared memory, so that neither process ever waits for the other.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};

use crate::messages::since_boot;

/// Holds milliseconds on the clock of [`since_boot`].
#[derive(Debug)]
pub(crate) struct Deadline(File);

impl Deadline {
    /// Creates the deadline in the guard.
    pub(crate) fn make() -> io::Result<Self> {
        let deadline = Deadline(memfd_create("rekindle-deadline", MFdFlags::MFD_CLOEXEC)?.into());
        deadline.set(None)?;
        Ok(deadline)
    }

    /// The descriptor that the guard passes to the keeper.
    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Opens the deadline in the keeper, from the descriptor that the guard passed.
    pub(crate) fn join(file: OwnedFd) -> Self {
        Deadline(file.into())
    }

    /// Sets the deadline; `None` while nothing runs, and before there is a lease.
    pub(crate) fn set(&self, until: Option<Duration>) -> io::Result<()> {
        let until = until.map_or(u64::MAX, |until| u64::try_from(until.as_millis()).unwrap_or(u64::MAX));
        self.0.write_all_at(&until.to_ne_bytes(), 0)
    }

    /// The time until the deadline, zero once it has passed. `None` if none is set.
    pub(crate) fn left(&self) -> io::Result<Option<Duration>> {
        let mut until = [0; 8];
        self.0.read_exact_at(&mut until, 0)?;
        let until = u64::from_ne_bytes(until);
        Ok((until != u64::MAX).then(|| Duration::from_millis(until).saturating_sub(since_boot())))
    }
}
