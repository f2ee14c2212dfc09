//! The single disk writer: it writes the queued jobs as one batch with one sync, then calls their completions.
//!
//! Invariants
//! * jobs are written, and their completions called, in the order in which they were queued;
//! * a completion is called only once its job is as durable as requested;
//! * a failed write exits the process before any caller sees the result, because the node would otherwise lead or
//!   follow without a log. Neither a full disk nor a stalled reader of the exit message can block the exit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::sync::{mpsc, oneshot, watch};

use super::corruption::Damage;
use super::free_space::Space;
use super::{Disk, Durability, Op, Table};
use crate::runtime::exit::{self, ExitKind};
use crate::runtime::mutants::Mutant;
use crate::runtime::priority::raise_priority;

/// The capacity of the job queue; when it is full, the Raft core waits.
const QUEUE_CAPACITY: usize = 4096;
/// The most jobs in one batch, which is also limited by [`BATCH_BYTES`].
const BATCH_JOBS: usize = 2048;
const BATCH_BYTES: usize = 8 << 20;

type Completion = Box<dyn FnOnce() + Send>;

/// Operations that are written atomically.
struct Job {
    ops: Vec<Op>,
    durability: Durability,
    done: Completion,
}

/// Where writes run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriterMode {
    /// On a dedicated thread.
    #[default]
    Thread,
    /// In a task of the node's runtime, for a simulation, where threads would break determinism.
    Task,
}

/// Queues changes. Cheap to clone; the writer ends when every clone is gone.
#[derive(Clone)]
pub(crate) struct Writer {
    queue: mpsc::Sender<Job>,
    stall: Arc<Stall>,
    space: watch::Receiver<Space>,
    /// Records read errors of this writer's disk.
    pub(crate) damage: Damage,
}

/// Joins the writer's thread.
pub(crate) struct WriterThread(Option<JoinHandle<()>>);

/// When the write in progress started.
struct Stall {
    origin: Instant,
    /// Milliseconds after `origin`, plus one; 0 while no write is in progress.
    since: AtomicU64,
}

impl Stall {
    fn begin(&self) {
        let now = u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX - 1);
        self.since.store(now + 1, Ordering::Relaxed);
    }

    fn end(&self) {
        self.since.store(0, Ordering::Relaxed);
    }
}

impl Writer {
    /// Starts the writer. `space` reports the disk's free space.
    pub(crate) fn start(
        disk: Arc<dyn Disk>,
        mode: WriterMode,
        space: watch::Receiver<Space>,
    ) -> io::Result<(Self, WriterThread)> {
        let stall = Arc::new(Stall { origin: Instant::now(), since: AtomicU64::new(0) });
        let (queue, jobs) = mpsc::channel(QUEUE_CAPACITY);
        let watched = Arc::clone(&stall);
        let thread = match mode {
            WriterMode::Thread => {
                let run = move || {
                    raise_priority();
                    run(jobs, disk.as_ref(), &watched);
                };
                Some(thread::Builder::new().name("log-writer".to_owned()).spawn(run)?)
            }
            WriterMode::Task => {
                tokio::spawn(run_as_task(jobs, disk, watched));
                None
            }
        };
        Ok((Writer { queue, stall, space, damage: Damage::default() }, WriterThread(thread)))
    }

    /// Queues a job; `done` is called once it is written.
    pub(crate) async fn submit(
        &self,
        ops: Vec<Op>,
        durability: Durability,
        done: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        self.queue.send(Job { ops, durability, done: Box::new(done) }).await.map_err(|_| stopped())
    }

    /// Writes, syncs, and returns when that is done.
    pub(crate) async fn commit(&self, ops: Vec<Op>) -> io::Result<()> {
        self.write(ops, Durability::Synced).await
    }

    /// Writes, and returns when that is done.
    pub(crate) async fn write(&self, ops: Vec<Op>, durability: Durability) -> io::Result<()> {
        let (tell, told) = oneshot::channel();
        // The caller may have cancelled.
        let done = move || {
            let _ = tell.send(());
        };
        self.submit(ops, durability, done).await?;
        told.await.map_err(|_| stopped())
    }

    /// Subscribes to the state of free disk space.
    pub(crate) fn space(&self) -> watch::Receiver<Space> {
        self.space.clone()
    }

    /// How long the write in progress has taken so far.
    pub(crate) fn stalled_for(&self) -> Duration {
        match self.stall.since.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => self.stall.origin.elapsed().saturating_sub(Duration::from_millis(since - 1)),
        }
    }
}

impl WriterThread {
    /// Waits until everything that was queued is written. Blocks; every [`Writer`] must be gone.
    pub(crate) fn join(self) {
        if let Some(handle) = self.0 {
            // A panic in the writer has been reported by its hook.
            let _ = handle.join();
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the log writer has stopped")
}

/// Jobs that are written together.
struct Batch {
    ops: Vec<Op>,
    durability: Durability,
    done: Vec<Completion>,
}

impl Batch {
    /// Collects queued jobs up to the batch limits.
    fn gather(first: Job, jobs: &mut mpsc::Receiver<Job>) -> Self {
        let mut bytes = size(&first.ops);
        let mut batch = Batch { ops: first.ops, durability: first.durability, done: vec![first.done] };
        while batch.done.len() < BATCH_JOBS && bytes < BATCH_BYTES {
            let Ok(job) = jobs.try_recv() else { break };
            bytes += size(&job.ops);
            batch.ops.extend(job.ops);
            batch.durability = batch.durability.max(job.durability);
            batch.done.push(job.done);
        }
        batch
    }

    fn complete(self) {
        for done in self.done {
            done();
        }
    }
}

fn run(mut jobs: mpsc::Receiver<Job>, disk: &dyn Disk, stall: &Stall) {
    while let Some(first) = jobs.blocking_recv() {
        let batch = Batch::gather(first, &mut jobs);
        stall.begin();
        write(disk, &batch.ops, batch.durability);
        stall.end();
        batch.complete();
    }
}

async fn run_as_task(mut jobs: mpsc::Receiver<Job>, disk: Arc<dyn Disk>, stall: Arc<Stall>) {
    while let Some(first) = jobs.recv().await {
        let batch = Batch::gather(first, &mut jobs);
        stall.begin();
        write(disk.as_ref(), &batch.ops, batch.durability);
        disk.settled().await;
        stall.end();
        batch.complete();
    }
}

fn write(disk: &dyn Disk, ops: &[Op], durability: Durability) {
    let durability = if Mutant::WritesNotSynced.is_injected() { Durability::Buffered } else { durability };
    or_exit(disk.write(ops, durability));
}

/// Ends the process if a write has failed.
pub(crate) fn or_exit<T>(written: io::Result<T>) -> T {
    written.unwrap_or_else(|error| {
        let ending = ExitKind::of_write(&error);
        let what = if ending == ExitKind::DiskFull { "the disk is full" } else { "a write failed" };
        exit::end(
            ending,
            &format!(
                "the node exits because {what}: {error}; everything that it acknowledged is on disk, and it can be \
                 restarted"
            ),
        )
    })
}

/// The bytes of the keys and values.
pub(super) fn size(ops: &[Op]) -> usize {
    ops.iter()
        .map(|op| match op {
            Op::Put { key, value, .. } => key.len() + value.len(),
            Op::Delete { key, .. } => key.len(),
            Op::DeleteRange { .. } => size_of::<Table>(),
        })
        .sum()
}
