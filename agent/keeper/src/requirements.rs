//! Checks that the kernel provides what the keeper and its parent process (the *guard*) need.

use std::fmt::Display;
use std::io;

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::prctl::get_child_subreaper;
use nix::time::ClockId;
use rustix::process::{PidfdFlags, getpid, pidfd_open};

use crate::process_tree::Process;

const NEWER_KERNEL: &str = "use Linux 5.3 or later, and allow this system call in the container's seccomp profile";
const MOUNT_PROC: &str = "mount the proc file system of this PID namespace on /proc";

/// Returns an error that names the first requirement that this host does not meet, and the remedy.
pub fn check_host() -> io::Result<()> {
    let me = getpid();
    let own = std::fs::read_link("/proc/self").map_err(|error| unmet("/proc", error, MOUNT_PROC))?;
    if own.to_str() != Some(&me.as_raw_pid().to_string()) {
        return Err(unmet("/proc", "it belongs to another PID namespace", MOUNT_PROC));
    }
    Process::find(me.as_raw_pid()).ok_or_else(|| unmet("/proc/PID/stat", "it cannot be read", MOUNT_PROC))?;
    pidfd_open(me, PidfdFlags::empty()).map_err(|error| unmet("pidfd_open(2)", error, NEWER_KERNEL))?;
    memfd_create("rekindle-check", MFdFlags::MFD_CLOEXEC)
        .map_err(|error| unmet("memfd_create(2)", error, NEWER_KERNEL))?;
    get_child_subreaper().map_err(|error| unmet("prctl(2) with PR_SET_CHILD_SUBREAPER", error, NEWER_KERNEL))?;
    ClockId::CLOCK_BOOTTIME.now().map_err(|error| unmet("CLOCK_BOOTTIME", error, NEWER_KERNEL))?;
    Ok(())
}

fn unmet(requirement: &str, cause: impl Display, remedy: &str) -> io::Error {
    let message = format!("this host cannot run workers: {requirement} is unusable: {cause}\nhint: {remedy}");
    io::Error::new(io::ErrorKind::Unsupported, message)
}
