//! Descriptors that the keeper inherits from its guard.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::RawFd;

/// Replaces the descriptor with this number by one that workers do not inherit.
pub(crate) fn take(number: &str, options: &OpenOptions) -> io::Result<File> {
    let inherited: RawFd = number.parse().map_err(io::Error::other)?;
    let file = options.open(format!("/proc/self/fd/{inherited}"))?;
    nix::unistd::close(inherited)?;
    Ok(file)
}
