//! Identifies the worker that a process descends from, when no cgroup does.
//!
//! A daemon leaves its parent and process group, and may clear its environment, but it keeps its resource limits. The
//! limit on file locks has had no effect since Linux 2.4.25 (`getrlimit(2)`), so each worker's is set to a number that
//! identifies it.

use std::fs;

use rekindle_os::read_proc;

use crate::process_tree::Process;

/// Higher than any real limit. The worker's process id is added to it.
const MARK_BASE: u64 = 1 << 30;

/// The limit that marks the descendants of the worker with this pid.
pub fn mark(worker: u32) -> u64 {
    MARK_BASE + u64::from(worker)
}

/// Marks a process, and all that it starts.
#[cfg(target_os = "linux")]
pub(crate) fn begin(pid: i32) {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

    let limit = Rlimit { current: Some(mark(pid.cast_unsigned())), ..getrlimit(Resource::Locks) };
    // If the hard limit is lower, only the process group and the environment identify the worker.
    let _ = prlimit(Pid::from_raw(pid), Resource::Locks, limit);
}

/// The surviving descendants of the worker with this pid and start time. The caller ensures that the pid has not been
/// reused.
pub fn descendants(worker: i32, started: u64) -> Vec<Process> {
    // The same pid in another namespace is a different worker.
    let namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let is_here = |process: &Process| namespace(&process.pid.to_string()) == namespace("self");
    Process::all()
        .filter(|process| process.started >= started && of(process.pid) == Some(worker))
        .filter(is_here)
        .collect()
}

/// The id of the nearest ancestor of a process that was marked.
pub(crate) fn of(pid: i32) -> Option<i32> {
    let limits = read_proc(format!("/proc/{pid}/limits")).ok()?;
    let locks = limits.lines().find_map(|line| line.strip_prefix("Max file locks"))?;
    locks.split_ascii_whitespace().next()?.parse::<u64>().ok()?.checked_sub(MARK_BASE)?.try_into().ok()
}
