//! The one thread that writes to an agent's disk. The changes that all sessions queue meanwhile share one sync.
//!
//! Invariants
//! * jobs are done in the order in which they were given, as far as a caller can observe;
//! * only changes wait for free space: the lease, the end of a session and the end of the agent depend on the other jobs;
//! * no change is acknowledged before it is synced;
//! * after a write that failed nothing is written or acknowledged: the agent exits, and its successor finds every
//!   acknowledged change on disk.
//!
//! The queue needs no bound of its own: a session has at most one batch of changes in it, and what it may add to the next one
//! is bounded: by `unsynced_bytes` for its senders here, and by their windows for those elsewhere.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rekindle_deployment_core::store::{Change, StoredSession};
use rekindle_statemachine::agents::DiskProgress;
use rekindle_statemachine::ids::{Generation, SessionId, SessionKey, StoreId};
use tokio::sync::oneshot;

use super::disk::{Batch, Disk};
use super::free_space::{Space, SpaceMonitor};

/// A batch is written when it reaches this size.
const MAX_BATCH_BYTES: usize = 8 << 20;
/// How often it looks whether there is room again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Gives jobs to the writer. It ends when every clone is gone.
#[derive(Clone, Debug)]
pub struct Store {
    jobs: Sender<Job>,
    id: StoreId,
    is_low: Arc<AtomicBool>,
}

#[derive(Debug)]
enum Job {
    Keep { session: SessionKey, changes: Vec<Change>, done: oneshot::Sender<()> },
    Load { session: SessionKey, kept: oneshot::Sender<StoredSession> },
    Forget { session: SessionKey },
    Retain { active: HashMap<SessionId, Generation> },
    Reached { reply: oneshot::Sender<DiskProgress> },
    StartOver { reply: oneshot::Sender<StoreId> },
}

impl Job {
    /// Whether earlier changes of a session are of no use after it. Who loads a session goes on without those of who had it before.
    fn outdates(&self, of: &SessionKey) -> bool {
        match self {
            Job::Forget { session } | Job::Load { session, .. } => session == of,
            Job::Retain { active } => active.get(&of.0) != Some(&of.1),
            Job::StartOver { .. } => true,
            Job::Keep { .. } | Job::Reached { .. } => false,
        }
    }
}

impl Store {
    /// Opens the store in `folder`. Should it fail later, `failed` is told why, once.
    pub fn open(
        folder: &Path,
        space_monitor: SpaceMonitor,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Result<(Self, JoinHandle<()>), String> {
        let mut disk = Disk::open(folder)?;
        let (id, is_low) = (disk.id(), Arc::clone(&space_monitor.is_low));
        let (jobs, queue) = channel();
        let writer = move || {
            if let Err(error) = run(&mut disk, &space_monitor, &queue) {
                failed(error);
            }
        };
        let thread = thread::Builder::new().name("message-writer".to_owned()).spawn(writer);
        Ok((Store { jobs, id, is_low }, thread.map_err(|error| error.to_string())?))
    }

    /// Which store it was when it was opened.
    pub(crate) fn id(&self) -> StoreId {
        self.id
    }

    /// Whether the writer waits for free disk space.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Writes changes of a session. Answered once they are synced; never, if the store has failed.
    pub(crate) fn keep(&self, session: SessionKey, changes: Vec<Change>) -> oneshot::Receiver<()> {
        let (done, synced) = oneshot::channel();
        self.submit(Job::Keep { session, changes, done });
        synced
    }

    /// What is kept of a session. Not answered if the store has failed.
    pub(crate) fn load(&self, session: SessionKey) -> oneshot::Receiver<StoredSession> {
        let (kept, loaded) = oneshot::channel();
        self.submit(Job::Load { session, kept });
        loaded
    }

    /// A session is over.
    pub(crate) fn forget(&self, session: SessionKey) {
        self.submit(Job::Forget { session });
    }

    /// Every session but these is over.
    pub(crate) fn retain(&self, active: HashMap<SessionId, Generation>) {
        self.submit(Job::Retain { active });
    }

    /// How far every role got of which something is kept. Not answered if the store has failed.
    pub(crate) fn reached(&self) -> oneshot::Receiver<DiskProgress> {
        let (reply, reached) = oneshot::channel();
        self.submit(Job::Reached { reply });
        reached
    }

    /// Gives up all that is kept, and says which store it is from now on. Not answered if it has failed.
    pub(crate) fn start_over(&self) -> oneshot::Receiver<StoreId> {
        let (reply, id) = oneshot::channel();
        self.submit(Job::StartOver { reply });
        id
    }

    fn submit(&self, job: Job) {
        // A store that has failed takes the agent down with it; whoever waits for an answer sees that none comes.
        drop(self.jobs.send(job));
    }
}

fn run(disk: &mut Disk, space_monitor: &SpaceMonitor, queue: &Receiver<Job>) -> Result<(), String> {
    // Changes for which there is no room.
    let mut waiting = Vec::new();
    let batch = &mut disk.batch();
    loop {
        let first =
            if waiting.is_empty() { queue.recv().map_err(Into::into) } else { queue.recv_timeout(POLL_INTERVAL) };
        if matches!(first, Err(RecvTimeoutError::Disconnected)) {
            // Nobody was told of what waits.
            return Ok(());
        }
        let jobs: Vec<Job> = first.into_iter().chain(queue.try_iter()).collect();
        let space = space_monitor.probe()?;
        if space == Space::Enough {
            execute(disk, batch, waiting.drain(..).chain(jobs))?;
            continue;
        }
        for job in jobs {
            if matches!(job, Job::Keep { .. }) {
                waiting.push(job);
            } else {
                overtake(disk, batch, job, &mut waiting, space)?;
            }
        }
    }
}

/// Does a job before the changes that wait, and gives up those that must not be written after it.
fn overtake(disk: &mut Disk, batch: &mut Batch, job: Job, waiting: &mut Vec<Job>, space: Space) -> Result<(), String> {
    let deletes = matches!(job, Job::Forget { .. } | Job::Retain { .. } | Job::StartOver { .. });
    let is_outdated = |earlier: &mut Job| matches!(earlier, Job::Keep { session, .. } if job.outdates(session));
    let outdated: Vec<Job> = waiting.extract_if(.., is_outdated).collect();
    let sessions = disk.sessions()?.len();
    execute(disk, batch, [job].into_iter())?;
    for earlier in outdated {
        if let (Job::Keep { done, .. }, true) = (earlier, deletes) {
            // The disk is as if they had been written first. A session that has ended needs no answer.
            let _ = done.send(());
        }
    }
    if space == Space::Low && disk.sessions()?.len() < sessions {
        disk.compact();
    }
    Ok(())
}

fn execute(disk: &mut Disk, batch: &mut Batch, jobs: impl Iterator<Item = Job>) -> Result<(), String> {
    let mut done = Vec::new();
    for job in jobs {
        match job {
            Job::Keep { session, changes, done: reply } => {
                for change in &changes {
                    batch.add(&session, change);
                }
                done.push(reply);
            }
            Job::Forget { session } => batch.forget(&session),
            Job::Load { session, kept } => {
                flush(disk, batch, &mut done)?;
                // Whoever asked may have gone.
                drop(kept.send(disk.load(&session)?));
            }
            Job::Reached { reply } => {
                flush(disk, batch, &mut done)?;
                // As above.
                drop(reply.send(disk.reached()?));
            }
            Job::StartOver { reply } => {
                flush(disk, batch, &mut done)?;
                *batch = disk.batch();
                // As above.
                let _ = reply.send(disk.start_over()?);
            }
            Job::Retain { active } => {
                flush(disk, batch, &mut done)?;
                let over = disk.sessions()?.into_iter();
                over.filter(|(name, generation)| active.get(name) != Some(generation))
                    .for_each(|session| batch.forget(&session));
            }
        }
        if batch.size() >= MAX_BATCH_BYTES {
            flush(disk, batch, &mut done)?;
        }
    }
    flush(disk, batch, &mut done)
}

/// Writes what is gathered, and tells whoever waits for it.
fn flush(disk: &Disk, batch: &mut Batch, done: &mut Vec<oneshot::Sender<()>>) -> Result<(), String> {
    if !batch.is_empty() {
        disk.write(batch)?;
    }
    for reply in done.drain(..) {
        // A session that has ended needs no answer.
        let _ = reply.send(());
    }
    Ok(())
}
