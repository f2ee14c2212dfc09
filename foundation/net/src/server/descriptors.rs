//! Raises this process's limit on open files, and derives from it how many connections a server may accept.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::incoming::ConnectionLimits;

/// The target limit, higher than any node or agent needs.
const MAX_OPEN_FILES: u64 = 1 << 16;

/// Raises the soft limit as far as the hard limit allows, and returns the previous one. A process that starts workers must give
/// them that one, or they would inherit the raised limit.
pub fn raise() -> Option<u64> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    let wanted = MAX_OPEN_FILES.min(hard);
    if soft < wanted
        && let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, wanted, hard)
    {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
    Some(soft)
}

/// Limits that leave half of the descriptors to the database, to workers and to outgoing calls.
pub fn connections() -> ConnectionLimits {
    let bounds = ConnectionLimits::default();
    match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((soft, _)) => {
            let half = usize::try_from(soft / 2).unwrap_or(usize::MAX);
            ConnectionLimits { connections: bounds.connections.min(half), ..bounds }
        }
        Err(_) => bounds,
    }
}
