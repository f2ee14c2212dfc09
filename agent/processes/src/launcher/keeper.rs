//! The agent's side of its keeper: starts and restarts it, and forwards its events to each worker's task.
//!
//! Invariants
//! * a task that waits for a process always learns of its exit, even if the keeper dies;
//! * orders are queued under the table's lock, so they stay in order, and none is lost while the keeper lives;
//! * sending an order never blocks on the keeper.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use rekindle_keeper::Connection;
use rekindle_keeper::messages::{End, Event, Order, Program, SpawnError};
use rekindle_net::backoff::Backoff;
use rekindle_net::secret::variables;
use tokio::sync::{oneshot, watch};

use crate::launcher::descriptors;

/// Delay after a failed restart of the keeper. It grows with each failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// A running process.
#[derive(Debug)]
pub(crate) struct Spawned {
    pub(crate) pid: u32,
    /// The limits that this host cannot enforce, each with the reason.
    pub(crate) unlimited: Vec<String>,
    pub(crate) is_forked: bool,
}

/// Ends the keeper when it is dropped.
#[derive(Debug)]
pub struct KeeperGuard(pub Keeper);

impl Drop for KeeperGuard {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// A handle on the keeper.
#[derive(Clone, Debug)]
pub struct Keeper(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    command: Vec<OsString>,
    /// Locked until every process of every keeper has ended.
    held: Option<File>,
    table: Mutex<Table>,
    numbers: AtomicU64,
    stopping: AtomicBool,
}

#[derive(Debug, Default)]
struct Table {
    /// Hands the first keeper to the reading thread, which starts all later ones.
    first: Option<mpsc::Sender<Arc<Connection>>>,
    connection: Option<Arc<Connection>>,
    /// The queue of the thread that sends orders. It holds at most a few per process, and one lease.
    queue: Option<mpsc::Sender<(Arc<Connection>, Queued)>>,
    lease_is_queued: bool,
    /// The lease's expiry time on the keeper's clock, in milliseconds.
    lease: watch::Sender<Option<u64>>,
    processes: HashMap<u64, Process>,
    /// Numbers of processes that may still be started, and whether they are to be stopped before that.
    expected: HashMap<u64, bool>,
}

impl Table {
    /// Queues a command for the keeper. A keeper that has exited has killed everything, and needs none.
    fn enqueue(&self, order: Queued) {
        if let (Some(queue), Some(connection)) = (&self.queue, &self.connection) {
            drop(queue.send((Arc::clone(connection), order)));
        }
    }
}

/// An order that has not been sent to the keeper yet.
enum Queued {
    Start(u64, Box<Program>, Vec<OwnedFd>),
    Kill(u64),
    /// Stands for the latest lease at the time that it is sent.
    Lease,
}

#[derive(Debug)]
struct Process {
    name: String,
    started: Option<oneshot::Sender<Result<Spawned, SpawnError>>>,
    ended: Option<oneshot::Sender<End>>,
}

/// A process that is being started.
pub(crate) struct Launched {
    pub(crate) stdout: OwnedFd,
    pub(crate) stderr: OwnedFd,
    /// Resolves when the process runs, or with the reason why it does not.
    pub(crate) started: oneshot::Receiver<Result<Spawned, SpawnError>>,
    /// Resolves once its whole unit is gone. Closed without a value if the keeper was killed, and the process with it.
    pub(crate) ended: oneshot::Receiver<End>,
}

impl Keeper {
    /// Creates the handle, and a thread that reads the keeper's events until [`Keeper::end`]. No process starts yet.
    pub fn new(command: Vec<OsString>, held: Option<File>) -> io::Result<(Self, JoinHandle<()>)> {
        let ((queue, queued), (first, started)) = (mpsc::channel(), mpsc::channel());
        let table = Mutex::new(Table { first: Some(first), queue: Some(queue), ..Table::default() });
        let (numbers, stopping) = (AtomicU64::new(1), AtomicBool::new(false));
        let keeper = Keeper(Arc::new(Shared { command, held, table, numbers, stopping }));
        let (writer, reader) = (keeper.clone(), keeper.clone());
        let writer =
            std::thread::Builder::new().name("orders".to_owned()).spawn(move || writer.write_orders(queued))?;
        let read_events = move || {
            if let Ok(connection) = started.recv() {
                reader.read_events(connection);
            }
            // A panic in it has been reported by its hook.
            drop(writer.join());
        };
        let thread =
            std::thread::Builder::new().name("keeper".to_owned()).spawn(read_events).inspect_err(|_| keeper.end())?;
        Ok((keeper, thread))
    }

    /// Starts the keeper's process, unless that has happened. Fails with `Unsupported` if this host cannot run workers.
    pub fn start(&self) -> io::Result<()> {
        let mut table = self.table();
        let Some(first) = &table.first else { return Ok(()) };
        rekindle_keeper::check_host()?;
        let connection = self.connect()?;
        // The reading thread waits for as long as `first` exists.
        drop(first.send(Arc::clone(&connection)));
        (table.first, table.connection) = (None, Some(connection));
        if table.lease_is_queued {
            table.enqueue(Queued::Lease);
        }
        Ok(())
    }

    fn connect(&self) -> io::Result<Arc<Connection>> {
        Connection::start(&self.0.command, self.0.held.as_ref(), &variables::ALL).map(Arc::new)
    }

    /// A number for a process that is to be started.
    pub(crate) fn number(&self) -> u64 {
        let number = self.0.numbers.fetch_add(1, Ordering::Relaxed);
        self.table().expected.insert(number, false);
        number
    }

    /// Starts a process whose standard input is `their_input`. `template` is the socket of the process that is to fork it.
    pub(crate) fn launch(
        &self,
        number: u64,
        program: Program,
        their_input: OwnedFd,
        template: Option<OwnedFd>,
    ) -> io::Result<Launched> {
        let (our_output, their_output) = io::pipe()?;
        let (our_error, their_error) = io::pipe()?;
        descriptors::check_reserve(&their_error)?;
        let (started_sender, started) = oneshot::channel();
        let (ended_sender, ended) = oneshot::channel();
        let mut table = self.table();
        if table.expected.remove(&number) == Some(true) {
            return Err(io::Error::other("it was stopped before it was started"));
        }
        if table.connection.is_none() {
            return Err(io::Error::other("the keeper of this host is being started"));
        }
        let name = program.name.clone();
        table.processes.insert(number, Process { name, started: Some(started_sender), ended: Some(ended_sender) });
        let files = [their_input, their_output.into(), their_error.into()].into_iter().chain(template);
        table.enqueue(Queued::Start(number, Box::new(program), files.collect()));
        let (stdout, stderr) = (our_output.into(), our_error.into());
        Ok(Launched { stdout, stderr, started, ended })
    }

    /// Kills a process and its descendants. A process that has not started yet never will.
    pub(crate) fn kill(&self, number: u64) {
        let mut table = self.table();
        if table.processes.contains_key(&number) {
            table.enqueue(Queued::Kill(number));
        } else {
            table.expected.entry(number).and_modify(|stop_requested| *stop_requested = true);
        }
    }

    /// Releases the number of a process that will not be started, along with any pending stop.
    pub(crate) fn forget(&self, number: u64) {
        self.table().expected.remove(&number);
    }

    /// Lets all processes run until this deadline, on the clock of [`rekindle_keeper::messages::since_boot`].
    pub fn lease(&self, until: Duration) {
        let mut table = self.table();
        table.lease.send_replace(Some(millis(until)));
        if !std::mem::replace(&mut table.lease_is_queued, true) {
            table.enqueue(Queued::Lease);
        }
    }

    /// The end of the lease in milliseconds on the keeper's clock, for processes that the keeper cannot reach.
    pub(crate) fn watch_lease(&self) -> watch::Receiver<Option<u64>> {
        self.table().lease.subscribe()
    }

    /// Resumes the guard and the keeper in case they were stopped, so that they can freeze the workers. Called when the lease expires.
    pub fn wake(&self) {
        let connection = self.table().connection.clone();
        if let Some(connection) = connection {
            connection.wake();
        }
    }

    /// Tells the keeper to exit with all its processes, which also ends the reading thread.
    pub fn end(&self) {
        self.0.stopping.store(true, Ordering::Release);
        let connection = {
            let mut table = self.table();
            (table.first, table.queue) = (None, None);
            table.connection.take()
        };
        if let Some(connection) = connection {
            connection.hang_up();
        }
    }

    fn write_orders(&self, queued: mpsc::Receiver<(Arc<Connection>, Queued)>) {
        for (connection, order) in queued {
            let order = match order {
                Queued::Start(number, program, files) => {
                    if let Err(error) = connection.launch(number, *program, &files) {
                        self.handle_event(Event::NotStarted {
                            number,
                            spawn_error: SpawnError::transient(error.to_string()),
                        });
                    }
                    continue;
                }
                Queued::Kill(number) => Some(Order::Kill { number }),
                Queued::Lease => {
                    let mut table = self.table();
                    table.lease_is_queued = false;
                    (*table.lease.borrow()).map(|until_ms| Order::Lease { until_ms })
                }
            };
            if order.is_some_and(|order| connection.order(&order).is_err()) {
                // If an order cannot be sent, end the keeper, which kills its processes.
                connection.hang_up();
            }
        }
    }

    fn read_events(&self, mut connection: Arc<Connection>) {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            while let Some(event) = connection.next() {
                backoff.reset();
                self.handle_event(event);
            }
            self.on_keeper_exit();
            if self.0.stopping.load(Ordering::Acquire) {
                return;
            }
            tracing::error!("the keeper exited and its workers were killed with it; starting a new keeper");
            connection = loop {
                match self.connect() {
                    Ok(connection) => break connection,
                    Err(error) => tracing::error!(%error, "cannot start a keeper"),
                }
                if self.0.stopping.load(Ordering::Acquire) {
                    return;
                }
                std::thread::sleep(backoff.next_wait());
            };
            let mut table = self.table();
            if self.0.stopping.load(Ordering::Acquire) {
                return;
            }
            table.connection = Some(Arc::clone(&connection));
            table.enqueue(Queued::Lease);
        }
    }

    /// A failed send means that the task that waited for the event is gone.
    fn handle_event(&self, event: Event) {
        let mut table = self.table();
        match event {
            Event::Started { number, pid, unlimited, is_forked } => {
                let process = table.processes.get_mut(&number);
                let waiting = process.and_then(|process| process.started.take());
                drop(waiting.map(|started| started.send(Ok(Spawned { pid, unlimited, is_forked }))));
            }
            Event::NotStarted { number, spawn_error } => {
                let process = table.processes.remove(&number);
                drop(process.and_then(|process| process.started).map(|started| started.send(Err(spawn_error))));
            }
            Event::Ended { number, end } => {
                let Some(waiting) = table.processes.remove(&number).and_then(|process| process.ended) else { return };
                // The worker's task may be gone.
                let _ = waiting.send(end);
            }
            Event::Hung { number, pid } => {
                let Some(process) = table.processes.get(&number) else { return };
                tracing::warn!(role = process.name, pid, "a killed worker has not exited: it is blocked in the kernel");
            }
        }
    }

    /// The keeper has exited, and so have all the processes that it started.
    fn on_keeper_exit(&self) {
        let processes = {
            let mut table = self.table();
            table.connection = None;
            std::mem::take(&mut table.processes)
        };
        for process in processes.into_values() {
            drop(process.started.map(|started| started.send(Err(SpawnError::transient("its keeper was killed")))));
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keeper_that_has_not_started_publishes_the_lease_and_ends() {
        let (keeper, thread) = Keeper::new(vec!["/missing".into()], None).expect("a handle");
        keeper.lease(Duration::from_secs(7));
        assert_eq!(*keeper.watch_lease().borrow(), Some(7_000));
        keeper.start().expect_err("its program is missing");
        keeper.end();
        thread.join().expect("it ends");
    }

    #[test]
    fn an_unresponsive_keeper_blocks_no_caller_and_misses_no_order() {
        let folder = tempfile::tempdir().expect("a folder");
        let (go, taken) = (folder.path().join("go"), folder.path().join("taken"));
        // A fake keeper that reads nothing until told to, and then signals that it received the last order.
        let script = r#"until [ -e "$0" ] || [ ! -d "${0%/*}" ]; do sleep 0.01; done; grep -aq LAST && : > "$1"; cat"#;
        let command = vec!["sh".into(), "-c".into(), script.into(), go.clone().into(), taken.clone().into()];
        let (keeper, thread) = Keeper::new(command, None).expect("a handle");
        keeper.start().expect("a keeper");
        // Far more than a socket holds.
        for name in ["x".repeat(4 << 20), "LAST\n".to_owned()] {
            let number = keeper.number();
            let input = io::pipe().expect("a pipe").0.into();
            keeper.launch(number, Program { name, ..Program::default() }, input, None).expect("it is queued");
            keeper.lease(Duration::from_secs(number));
            keeper.kill(number);
        }
        std::fs::write(go, "").expect("writable");
        let looks = (0..6_000).map(|_| std::thread::sleep(Duration::from_millis(10)));
        assert!(looks.into_iter().any(|()| taken.exists()), "an order was lost");
        keeper.end();
        thread.join().expect("it ends");
    }
}
