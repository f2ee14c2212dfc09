//! Starts the threads dedicated to Raft, for openraft's core, its network traffic and apply. Also provides the helpers that run slow or
//! blocking work without stalling other tasks.
//!
//! They have the highest priority, where the OS allows it.
//!
//! Invariant: apart from applying an entry, nothing runs on them whose cost grows with a client's request. While a
//! large entry is applied, another thread takes over that thread's other tasks.

use std::time::{Duration, Instant};
use std::{io, thread};

use bytes::Bytes;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::task::{JoinError, spawn_blocking};

use super::simulation::is_simulated;
use crate::runtime::priority::{self, raise_priority};

/// One each for the core, the state machine and connections.
const MAX_THREADS: usize = 3;
/// How long a sequence of short steps keeps its thread.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// When the node is dropped, running tasks get this long to reach their next await.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Smaller entries are applied faster than a thread's other tasks can be handed over.
const LARGE_ENTRY_BYTES: usize = 16 << 10;
/// Bytes freed at a time. While memory is being returned to the OS, no thread of this process can get more from it.
const FREE_CHUNK_BYTES: usize = 8 << 20;

/// The runtime on which Raft runs. Dropping it ends all its tasks.
pub(crate) struct Threads(Executor);

enum Executor {
    Own(Option<Runtime>),
    /// The caller's runtime, for an embedded node, and for a simulation that runs everything on one thread.
    Caller(Handle),
}

impl Threads {
    pub(crate) fn own() -> io::Result<Self> {
        // Every message wakes an idle thread to look for work. Without a free core, that only delays the message.
        let threads = thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, MAX_THREADS));
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("raft")
            .on_thread_start(raise_priority)
            .enable_all()
            .build()?;
        Ok(Threads(Executor::Own(Some(runtime))))
    }

    /// Must be called in a runtime.
    pub(crate) fn on_current_runtime() -> Self {
        Threads(Executor::Caller(Handle::current()))
    }

    pub(crate) fn handle(&self) -> &Handle {
        match &self.0 {
            Executor::Own(Some(runtime)) => runtime.handle(),
            Executor::Caller(handle) => handle,
            // Invariant: only `drop` takes the runtime.
            Executor::Own(None) => unreachable!("the threads have ended"),
        }
    }

    /// Runs a future on these threads, along with any tasks that it spawns.
    pub(crate) async fn run<F>(&self, future: F) -> Result<F::Output, JoinError>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.handle().spawn(future).await
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Executor::Own(runtime) = &mut self.0
            && let Some(runtime) = runtime.take()
        {
            // A runtime cannot be shut down from inside a runtime, where the caller may be.
            let ended = thread::Builder::new()
                .name("raft-end".to_owned())
                .spawn(move || runtime.shutdown_timeout(SHUTDOWN_TIMEOUT))
                .map(thread::JoinHandle::join);
            if !matches!(ended, Ok(Ok(()))) {
                tracing::warn!("the Raft threads did not stop in time");
            }
        }
    }
}

/// Yields periodically during a long sequence of short steps, so that heartbeats are sent even if Raft has only one thread.
pub(crate) struct TimeSlice(Instant);

impl TimeSlice {
    pub(crate) fn begin() -> Self {
        TimeSlice(Instant::now())
    }

    /// Runs the other tasks if the slice is used up. A simulation must not depend on the real clock.
    pub(crate) async fn yield_if_over(&mut self) {
        if self.0.elapsed() >= TIME_SLICE && is_multi_threaded() {
            tokio::task::yield_now().await;
            *self = TimeSlice::begin();
        }
    }
}

/// Like [`run_blocking`], but only if `bytes` of input take long enough to be worth it.
pub(crate) fn run_blocking_if_large<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes >= LARGE_ENTRY_BYTES { run_blocking(work) } else { work() }
}

/// Runs slow work on a low-priority thread, or inline in a single-threaded simulation.
pub(crate) async fn run_low_priority<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    if !is_multi_threaded() {
        return Ok(work());
    }
    priority::run_low_priority(work)
        .await
        .ok_or_else(|| io::Error::other("the background thread is unavailable, or panicked"))
}

/// Runs slow or blocking work on the runtime's blocking pool; a simulation runs it inline.
pub(crate) async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if is_simulated() { Ok(work()) } else { spawn_blocking(work).await }
}

/// Runs slow or blocking work on this thread, while another thread takes over its other tasks.
pub(crate) fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    if is_multi_threaded() { tokio::task::block_in_place(work) } else { work() }
}

/// Wraps the bytes so that dropping them does not stall other threads, however large they are.
pub(crate) fn free_in_background(bytes: Vec<u8>) -> Bytes {
    if bytes.len() > FREE_CHUNK_BYTES { Bytes::from_owner(BackgroundFreed(bytes)) } else { bytes.into() }
}

struct BackgroundFreed(Vec<u8>);

impl AsRef<[u8]> for BackgroundFreed {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for BackgroundFreed {
    fn drop(&mut self) {
        let mut bytes = std::mem::take(&mut self.0);
        // If no thread can be spawned, the bytes are freed here.
        drop(priority::spawn_low_priority(move || {
            for length in (0..bytes.len()).step_by(FREE_CHUNK_BYTES).rev() {
                bytes.truncate(length);
                bytes.shrink_to_fit();
            }
        }));
    }
}

fn is_multi_threaded() -> bool {
    Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_timer_fires_during_a_busy_loop_on_the_only_thread() {
        let busy = async {
            let (timer, mut slice) = (tokio::spawn(tokio::time::sleep(TIME_SLICE)), TimeSlice::begin());
            let begun = Instant::now();
            while !timer.is_finished() && begun.elapsed() < Duration::from_secs(30) {
                slice.yield_if_over().await;
            }
            timer.is_finished()
        };
        assert!(tokio::spawn(busy).await.expect("no panic"));
    }
}
