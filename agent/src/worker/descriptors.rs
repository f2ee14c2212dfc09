//! How many files this process may have open. Each worker takes three, so many workers need more than what is usual.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// More than any agent needs.
const MAX_OPEN_FILES: u64 = 1 << 16;

/// So many are for the store on disk and for connections, or a quarter of all if that is less.
const RESERVED: u64 = 256;

static USUAL: OnceLock<Option<u64>> = OnceLock::new();

/// Raises the limit of this process as far as it may. Gives what it was: workers are to have what they would have without this.
pub(crate) fn raise() -> Option<u64> {
    *USUAL.get_or_init(|| {
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
        let wanted = MAX_OPEN_FILES.min(hard);
        if soft < wanted
            && let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, wanted, hard)
        {
            tracing::warn!(%error, "cannot raise the open file limit");
        }
        Some(soft)
    })
}

/// Refuses a descriptor for a worker if it is one of the last: a store that can open no file ends the agent, with all its workers. The
/// system gives the lowest number that is free.
pub(crate) fn leave_enough(newest: &impl AsRawFd) -> io::Result<()> {
    let (limit, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if u64::try_from(newest.as_raw_fd()).is_ok_and(|number| number < limit - RESERVED.min(limit / 4)) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "too many open files: its agent is limited to {limit}, and reserves the last ones for itself; raise that \
         limit or set --capacity"
    )))
}
