//! Raises a thread's OS priority, or runs work on a low-priority thread. Priorities matter only when all cores are busy.
//!
//! A late leader is replaced, and an election costs all clients more than the work that delayed it. Raft therefore has
//! the highest priority, and work whose cost grows with the request has the lowest.

use std::{io, thread};

use rekindle_os::extensions::HAS_THREAD_PRIORITIES;
use rustix::process::{getpid, getpriority_process, setpriority_process};
use tokio::sync::oneshot;

use crate::runtime::simulation::is_simulated;

/// Nice offset from the process, for a thread that others wait for.
const HIGH_PRIORITY_NICE: i32 = -10;
/// Nice offset for a background thread: it gets a tenth of a core if other threads want all of it.
const LOW_PRIORITY_NICE: i32 = 10;

/// Sets this thread's nice value relative to the process, not to its parent thread.
fn set_nice_offset(by: i32) -> io::Result<()> {
    if !HAS_THREAD_PRIORITIES {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let usual = getpriority_process(Some(getpid()))?;
    Ok(setpriority_process(None, (usual + by).clamp(-20, 19))?)
}

/// Raises this thread's priority, if the process is permitted to.
pub(crate) fn raise_priority() {
    if let Err(error) = set_nice_offset(HIGH_PRIORITY_NICE) {
        tracing::debug!(%error, "cannot raise the priority of the Raft threads");
    }
}

/// Runs `work` on a low-priority thread. `None` if it panicked, or if no thread can be started.
pub(crate) async fn run_low_priority<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (result_tx, result_rx) = oneshot::channel();
    // The caller may have cancelled.
    let work = move || drop(result_tx.send(work()));
    spawn_low_priority(work).ok()?;
    result_rx.await.ok()
}

/// Runs `work` on a low-priority thread without waiting for it.
pub(crate) fn spawn_low_priority(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    if is_simulated() {
        work();
        return Ok(());
    }
    let work = move || {
        if let Err(error) = set_nice_offset(LOW_PRIORITY_NICE) {
            tracing::debug!(%error, "cannot lower the priority of background work");
        }
        work();
    };
    thread::Builder::new().name("long-work".to_owned()).spawn(work).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_background_work_runs_at_low_priority() {
        let own = getpriority_process(None).expect("a priority");
        let theirs = run_low_priority(|| getpriority_process(None)).await.expect("no panic").expect("a priority");
        assert_eq!(theirs, (own + LOW_PRIORITY_NICE).min(19));
        assert_eq!(getpriority_process(None), Ok(own), "it is that thread's alone");
    }
}
