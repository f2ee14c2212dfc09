//! Checks which user a local connection belongs to, so that a server on loopback without a secret admits only the user who runs it.

use std::io;
use std::net::SocketAddr;

use rekindle_os::extensions::{connection_owner, knows_connection_owners};

/// The problem of a call from another user.
pub const OTHER_USER: &str = "the id of another user of this machine";
/// What that user is told.
pub const OWNER_ONLY: &str = "this cluster has no secret, so it admits only the user who started it\n\
    hint: connect as that user; to share the cluster, start it with --secret-file (`rekindle cluster secret FILE` creates one)";

/// Whether a server without credentials at this address can be kept to its owner.
pub fn is_enforceable(address: SocketAddr) -> bool {
    address.ip().is_loopback() && knows_connection_owners()
}

/// Whether the local connection from `from` to `to` belongs to this process's user, or to root, which has full access anyway.
/// `None` if the client has already closed it, so that it belongs to no user.
pub fn is_from_owner(from: SocketAddr, to: SocketAddr) -> io::Result<Option<bool>> {
    if !knows_connection_owners() {
        return Ok(Some(false));
    }
    Ok(connection_owner(from, to)?.map(|user| [0, rekindle_os::user_id()].contains(&user)))
}
