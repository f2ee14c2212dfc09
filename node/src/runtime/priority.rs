//! Which threads come first when the cores are taken.
//!
//! A leader that is late is replaced, and each election costs all clients more than what made it late. So the consensus
//! comes before everything else, and what takes longer the more somebody asks for comes last. On a machine with cores to
//! spare nobody notices.

use std::{io, thread};

use rustix::process::{getpid, getpriority_process, setpriority_process};
use tokio::sync::oneshot;

use crate::runtime::simulation::is_simulated;

/// Of a thread that others wait for, against the process as a whole.
const FIRST: i32 = -10;
/// Of a thread that takes what others leave: a tenth of a core if they want all of it.
const LAST: i32 = 10;

/// Gives this thread another place than the process has, not than its parent.
fn step(by: i32) -> io::Result<()> {
    let usual = getpriority_process(Some(getpid()))?;
    Ok(setpriority_process(None, (usual + by).clamp(-20, 19))?)
}

/// Puts this thread before others; where a process may not have that, it stays where it is.
pub(crate) fn come_first() {
    if let Err(error) = step(FIRST) {
        tracing::debug!(%error, "cannot raise the priority of the Raft threads");
    }
}

/// Does something on a thread that comes last. `None` if it panicked, or if there are no more threads.
pub(crate) async fn last<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (tell, told) = oneshot::channel();
    // Whoever asked may have gone.
    let work = move || drop(tell.send(work()));
    begin_last(work).ok()?;
    told.await.ok()
}

/// The same without waiting for it.
pub(crate) fn begin_last(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    if is_simulated() {
        work();
        return Ok(());
    }
    let work = move || {
        if let Err(error) = step(LAST) {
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
    async fn long_work_gives_way_and_the_rest_does_not() {
        let own = getpriority_process(None).expect("a priority");
        let theirs = last(|| getpriority_process(None)).await.expect("no panic").expect("a priority");
        assert_eq!(theirs, (own + LAST).min(19));
        assert_eq!(getpriority_process(None), Ok(own), "it is that thread's alone");
    }
}
