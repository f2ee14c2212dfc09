//! Raises the agent's limit on open files, and refuses to start a worker that would use up the last ones. Each worker takes three, so many
//! workers need more than the usual limit.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit};

/// Reserved for the disk store and for connections, but at most a quarter of the limit.
const RESERVED_DESCRIPTORS: u64 = 256;

static ORIGINAL_LIMIT: OnceLock<Option<u64>> = OnceLock::new();

/// Raises this process's soft limit as far as allowed. Returns the original one, which workers get.
pub fn raise() -> Option<u64> {
    *ORIGINAL_LIMIT.get_or_init(rekindle_net::server::descriptors::raise)
}

/// Rejects a worker's descriptor if it is one of the reserved last ones: a store that cannot open a file ends the
/// agent, with all its workers. The kernel assigns the lowest free number.
pub(crate) fn check_reserve(newest: &impl AsRawFd) -> io::Result<()> {
    let (limit, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if u64::try_from(newest.as_raw_fd()).is_ok_and(|number| number < limit - RESERVED_DESCRIPTORS.min(limit / 4)) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "too many open files: its agent is limited to {limit}, and reserves the last ones for itself; raise that \
         limit, or add agents"
    )))
}
