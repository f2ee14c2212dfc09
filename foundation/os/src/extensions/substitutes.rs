//! Substitutes for Linux-only system calls on other systems. `linux.rs` describes each.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::net::{RecvFlags, SendFlags};

pub const HAS_THREAD_PRIORITIES: bool = false;
/// Only hosted workers send descriptors.
pub const RECEIVE_FLAGS: RecvFlags = RecvFlags::empty();
/// Rust's runtime ignores `SIGPIPE`.
pub const SEND_FLAGS: SendFlags = SendFlags::empty();

/// After an upgrade, this starts the new executable.
pub fn executable() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| "rekindle".into())
}

pub fn sync_file_system(_directory: &Path) -> io::Result<()> {
    rustix::fs::sync();
    Ok(())
}

pub fn send_file(_socket: BorrowedFd<'_>, _file: BorrowedFd<'_>, _offset: u64, _count: usize) -> io::Result<usize> {
    Err(ErrorKind::Unsupported.into())
}

pub fn is_sealed(_file: BorrowedFd<'_>) -> bool {
    false
}

pub fn watch_removals(_directory: &Path) -> io::Result<OwnedFd> {
    Err(ErrorKind::Unsupported.into())
}

pub fn memory_limit() -> Option<u64> {
    None
}

pub fn resident_bytes() -> Option<u64> {
    None
}

pub fn knows_connection_owners() -> bool {
    false
}

pub fn connection_owner(_from: SocketAddr, _to: SocketAddr) -> std::io::Result<Option<u32>> {
    Err(std::io::ErrorKind::Unsupported.into())
}
