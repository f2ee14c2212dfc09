//! Archives worker logs, so that clients can read them later.
//!
//! Invariants
//! * logging never blocks on the disk: lines that do not fit in the queue are dropped, which leaves a gap in their
//!   numbers;
//! * one thread owns the logs, and executes jobs in the order in which they were queued.

mod line;
mod logs;
mod medium;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::ops::{Bound, RangeInclusive};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::SystemTime;

use rekindle_files::Links;
use rekindle_net::encryption::DataKey;
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{Incarnation, SessionKey};
use tokio::sync::oneshot;

use self::line::millis;
use self::logs::{Capacity, Logs};
use self::medium::Medium;
use rekindle_wire::limits::Limits;

/// Maximum size of the lines that wait for the disk.
const MAX_QUEUE_BYTES: usize = 4 << 20;

/// One process of a role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process {
    pub(crate) session: Arc<SessionKey>,
    pub(crate) role: RoleId,
    pub(crate) incarnation: Incarnation,
}

impl Process {
    fn all_of(session: &Arc<SessionKey>) -> RangeInclusive<Process> {
        let at = |role, incarnation| Process { session: Arc::clone(session), role, incarnation };
        at(RoleId(0), Incarnation(0))..=at(RoleId(u16::MAX), Incarnation(u64::MAX))
    }

    fn all_in(session: &Arc<SessionKey>, role: RoleId) -> RangeInclusive<Process> {
        let at = |incarnation| Process { session: Arc::clone(session), role, incarnation };
        at(Incarnation(0))..=at(Incarnation(u64::MAX))
    }
}

/// A handle to the archive. Its thread ends when every clone is dropped.
#[derive(Clone, Debug)]
pub struct Archive {
    shared: Arc<CloseOnDrop>,
}

#[derive(Debug)]
struct CloseOnDrop(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    more: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    batch: Batch,
    /// The sessions that have archived logs.
    sessions: BTreeSet<Arc<SessionKey>>,
    closed: bool,
}

/// The thread's next batch of jobs.
#[derive(Debug, Default)]
struct Batch {
    jobs: Vec<Job>,
    /// The size of the log lines among the jobs.
    bytes: usize,
    /// The number of lines dropped per process because the queue was full. They come after all jobs.
    dropped: BTreeMap<Process, u64>,
}

#[derive(Debug)]
enum Job {
    Begin { process: Process, role: String },
    Line { process: Process, at: SystemTime, text: String },
    End { process: Process },
    Read { session: Arc<SessionKey>, from: Vec<v1::LogPlace>, answer: oneshot::Sender<Vec<v1::ProcessLog>> },
    Forget { session: Arc<SessionKey> },
}

impl Archive {
    /// Starts an archive in `folder`, or in memory. The returned receiver completes when its thread has ended.
    /// With encryption, it moves to a directory beside `folder`.
    pub fn start(folder: Option<&Path>, limits: &Limits) -> io::Result<(Self, oneshot::Receiver<()>)> {
        let (medium, total) = match folder {
            Some(folder) => {
                rekindle_files::ensure_private_dir(folder, &[], Links::Refused)?;
                let mut medium = Medium::Directory(folder.to_owned(), None);
                if let Some(cipher) = DataKey::of_file(&folder.with_extension("key"))? {
                    let sealed = folder.with_extension("encrypted");
                    rekindle_files::ensure_private_dir(&sealed, &[], Links::Refused)?;
                    let plain = std::mem::replace(&mut medium, Medium::Directory(sealed, Some(cipher)));
                    medium.take_over(plain)?;
                }
                (medium, limits.kept_logs_bytes)
            }
            None => (Medium::Memory(HashMap::new()), limits.kept_logs_memory_bytes),
        };
        let capacity = Capacity { role: limits.kept_log_bytes, total, exited: limits.kept_logs };
        let shared = Arc::<Shared>::default();
        let archive = Archive { shared: Arc::new(CloseOnDrop(Arc::clone(&shared))) };
        let (ends, ended) = oneshot::channel();
        let run = move || {
            shared.run(medium, capacity);
            // The receiver may have been dropped.
            let _ = ends.send(());
        };
        thread::Builder::new().name("worker-logs".to_owned()).spawn(run)?;
        Ok((archive, ended))
    }

    /// A process of a role was started.
    pub(crate) fn begin(&self, process: Process, role: &str) {
        self.shared.0.update_queue(|queue| {
            queue.sessions.insert(Arc::clone(&process.session));
            queue.batch.jobs.push(Job::Begin { process, role: role.to_owned() });
        });
    }

    /// Archives a log line of a process.
    pub(crate) fn keep(&self, process: Process, text: &str) {
        self.shared.0.update_queue(|queue| {
            let batch = &mut queue.batch;
            // After one drop, drop all lines until the gap is recorded, so that it ends up in the right place.
            if !batch.dropped.is_empty() || batch.bytes + text.len() > MAX_QUEUE_BYTES {
                *batch.dropped.entry(process).or_default() += 1;
                return;
            }
            batch.bytes += text.len() + size_of::<Job>();
            batch.jobs.push(Job::Line { process, at: SystemTime::now(), text: text.to_owned() });
        });
    }

    /// Records that a process logs nothing more.
    pub(crate) fn end(&self, process: Process) {
        self.shared.0.update_queue(|queue| queue.batch.jobs.push(Job::End { process }));
    }

    /// Reads one page of a session's logs from the given positions. Without positions, lists its processes.
    pub async fn read(&self, session: SessionKey, from: Vec<v1::LogPlace>) -> Vec<v1::ProcessLog> {
        let (answer, answered) = oneshot::channel();
        let session = Arc::new(session);
        self.shared.0.update_queue(|queue| queue.batch.jobs.push(Job::Read { session, from, answer }));
        // The thread outlives every handle, so it always responds.
        answered.await.unwrap_or_default()
    }

    /// Deletes a session's logs.
    pub fn forget(&self, session: SessionKey) {
        let session = Arc::new(session);
        self.shared.0.update_queue(|queue| {
            queue.sessions.remove(&session);
            queue.batch.jobs.push(Job::Forget { session });
        });
    }

    /// Up to `count` archived sessions that are `wanted`, starting after `last` and wrapping around.
    pub fn sessions_after(
        &self,
        last: Option<&SessionKey>,
        count: usize,
        wanted: impl Fn(&SessionKey) -> bool,
    ) -> Vec<SessionKey> {
        let queue = self.shared.0.queue();
        let later =
            queue.sessions.range::<SessionKey, _>((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let earlier = last.map(|last| queue.sessions.range::<SessionKey, _>(..=last));
        let circle = later.chain(earlier.into_iter().flatten()).map(|session| &**session);
        circle.filter(|session| wanted(session)).take(count).cloned().collect()
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.update_queue(|queue| queue.closed = true);
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update_queue(&self, what: impl FnOnce(&mut Queue)) {
        what(&mut self.queue());
        self.more.notify_one();
    }

    /// Runs until every handle is dropped and the queue is empty.
    fn run(&self, medium: Medium, capacity: Capacity) {
        let mut logs = Logs::open(medium, capacity);
        self.queue().sessions.extend(logs.sessions().cloned());
        while let Some(batch) = self.next() {
            batch.execute(&mut logs);
        }
    }

    fn next(&self) -> Option<Batch> {
        let idle = |queue: &mut Queue| queue.batch.is_empty() && !queue.closed;
        let mut queue = self.more.wait_while(self.queue(), idle).unwrap_or_else(PoisonError::into_inner);
        Some(std::mem::take(&mut queue.batch)).filter(|batch| !batch.is_empty())
    }
}

impl Batch {
    fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.dropped.is_empty()
    }

    fn execute(self, logs: &mut Logs) {
        for job in self.jobs {
            job.execute(logs);
        }
        for (process, lines) in self.dropped {
            logs.skip(&process, lines);
        }
        logs.flush();
    }
}

impl Job {
    fn execute(self, logs: &mut Logs) {
        match self {
            Job::Begin { process, role } => logs.begin(&process, &role),
            Job::Line { process, at, text } => logs.add(&process, millis(at), &text),
            Job::End { process } => logs.end(&process),
            // The requester may have timed out while the disk was slow.
            Job::Read { answer, .. } if answer.is_closed() => {}
            Job::Read { session, from, answer } => drop(answer.send(logs.read(&session, &from))),
            Job::Forget { session } => logs.forget(&session),
        }
    }
}

#[cfg(test)]
mod tests {
    use rekindle_statemachine::ids::{Generation, SessionId};

    use super::*;

    fn named(session: &str, generation: u64) -> SessionKey {
        (SessionId(session.to_owned()), Generation(generation))
    }

    fn process(session: SessionKey) -> Process {
        Process { session: Arc::new(session), role: RoleId(0), incarnation: Incarnation(1) }
    }

    #[test]
    fn logging_does_not_block_on_the_disk_and_dropped_lines_leave_a_gap() {
        // No thread drains the queue.
        let shared = Arc::<Shared>::default();
        let archive = Archive { shared: Arc::new(CloseOnDrop(Arc::clone(&shared))) };
        let process = process(named("s", 7));
        archive.begin(process.clone(), "Buyer");
        let said = 10_000;
        for number in 0..said {
            archive.keep(process.clone(), &format!("{number:01000}"));
        }
        assert!(shared.queue().batch.bytes <= MAX_QUEUE_BYTES + 2_000);

        drop(archive);
        let mut logs =
            Logs::open(Medium::Memory(HashMap::new()), Capacity { role: 64 << 20, total: 1 << 30, exited: 1 });
        let batch = shared.next().expect("there is something to do");
        let kept = batch.jobs.len() as u64 - 1;
        assert!(kept > 1_000 && kept < said, "{kept}");
        batch.execute(&mut logs);
        assert!(shared.next().is_none(), "it is closed");
        let log = logs.read(&process.session, &[]).remove(0);
        assert_eq!((log.first, log.next), (1, said + 1));
        let place = v1::LogPlace { role: 0, incarnation: 1, line: kept };
        let lines = logs.read(&process.session, &[place]).remove(0).lines;
        assert_eq!(lines.iter().map(|line| line.number).collect::<Vec<_>>(), [kept]);
    }

    #[tokio::test]
    async fn sessions_are_listed_round_robin_until_they_are_deleted() {
        let (archive, ended) = Archive::start(None, &Limits::default()).expect("a thread");
        let sessions = [named("a", 3), named("a", 9), named("b", 5)];
        for session in &sessions {
            archive.begin(process(session.clone()), "Buyer");
        }
        let after = |last: Option<&SessionKey>| archive.sessions_after(last, 2, |_| true);
        assert_eq!(after(None), sessions[..2]);
        assert_eq!(after(Some(&sessions[1])), [sessions[2].clone(), sessions[0].clone()]);
        assert_eq!(archive.sessions_after(Some(&sessions[2]), 9, |session| session.0.0 == "a"), sessions[..2]);
        archive.forget(sessions[0].clone());
        assert!(archive.read(sessions[0].clone(), Vec::new()).await.is_empty());
        assert_eq!(archive.read(sessions[1].clone(), Vec::new()).await.len(), 1);
        assert_eq!(after(None), sessions[1..]);
        drop(archive);
        ended.await.expect("it ends with the last handle");
    }
}
