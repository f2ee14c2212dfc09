//! The agent's side of its keeper: starts it, starts it again when it is gone, and tells each worker's task what becomes of
//! its process.
//!
//! Invariants
//! * whoever waits for a process hears of its end, whatever ended it, the keeper's end included;
//! * orders are queued while the table is held, so none overtakes another, and none is lost while the keeper lives;
//! * who gives an order does not wait for the keeper.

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
use rekindle_keeper::messages::{End, Event, Obstacle, Order, Program, Used};
use rekindle_net::backoff::Backoff;
use rekindle_net::secret::variables;
use tokio::sync::oneshot;

use crate::worker::descriptors;

/// Before a keeper that ended is started again; longer each time that it cannot be.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// A process that runs.
#[derive(Debug)]
pub(crate) struct Begun {
    pub(crate) pid: u32,
    /// Limits that this host cannot keep it to, each with the reason.
    pub(crate) unlimited: Vec<String>,
}

/// Ends the keeper when it is dropped.
#[derive(Debug)]
pub(crate) struct EndsOnDrop(pub(crate) Keeper);

impl Drop for EndsOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// A handle on the keeper.
#[derive(Clone, Debug)]
pub(crate) struct Keeper(Arc<Shared>);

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
    connection: Option<Arc<Connection>>,
    /// To the thread that gives orders. It holds a few for each process, and one lease.
    queue: Option<mpsc::Sender<(Arc<Connection>, Queued)>>,
    lease_is_queued: bool,
    /// On the keeper's clock, in milliseconds.
    lease: Option<u64>,
    processes: HashMap<u64, Process>,
    /// Numbers of processes that may still be started, and whether they are to be stopped before that.
    expected: HashMap<u64, bool>,
}

impl Table {
    /// A keeper that is gone has killed everything, and needs no orders.
    fn give(&self, order: Queued) {
        if let (Some(queue), Some(connection)) = (&self.queue, &self.connection) {
            drop(queue.send((Arc::clone(connection), order)));
        }
    }
}

/// An order that the keeper has not taken yet.
enum Queued {
    Start(u64, Program, [OwnedFd; 3]),
    End(Order),
    /// The newest one by the time that it is given.
    Lease,
}

#[derive(Debug)]
struct Process {
    name: String,
    started: Option<oneshot::Sender<Result<Begun, Obstacle>>>,
    ended: Option<oneshot::Sender<(End, Used)>>,
    hangs: Option<oneshot::Sender<u32>>,
}

/// A process that is being started.
pub(crate) struct Launched<Input = OwnedFd> {
    pub(crate) stdin: Input,
    pub(crate) stdout: OwnedFd,
    pub(crate) stderr: OwnedFd,
    /// Or why it does not run.
    pub(crate) started: oneshot::Receiver<Result<Begun, Obstacle>>,
    /// How it ended, and what it took; nothing that it started is left then. Nobody says it if its keeper was killed, and the process
    /// with it.
    pub(crate) ended: oneshot::Receiver<(End, Used)>,
    /// Told if it was killed and does not end: the id of a process that hangs.
    pub(crate) hangs: oneshot::Receiver<u32>,
}

impl Keeper {
    /// Starts a keeper with this command, and a thread that hears it until [`Keeper::end`].
    pub(crate) fn start(command: Vec<OsString>, held: Option<File>) -> io::Result<(Self, JoinHandle<()>)> {
        let connection = Arc::new(Connection::start(&command, held.as_ref(), &variables::ALL)?);
        let (queue, queued) = mpsc::channel();
        let table =
            Mutex::new(Table { connection: Some(Arc::clone(&connection)), queue: Some(queue), ..Table::default() });
        let (numbers, stopping) = (AtomicU64::new(1), AtomicBool::new(false));
        let keeper = Keeper(Arc::new(Shared { command, held, table, numbers, stopping }));
        let (giving, hearing) = (keeper.clone(), keeper.clone());
        let giving = std::thread::Builder::new().name("orders".to_owned()).spawn(move || giving.give(queued))?;
        let hear = move || {
            hearing.hear(connection);
            // A panic in it has been reported by its hook.
            drop(giving.join());
        };
        let thread = std::thread::Builder::new().name("keeper".to_owned()).spawn(hear).inspect_err(|_| keeper.end())?;
        Ok((keeper, thread))
    }

    /// A number for a process that is to be started.
    pub(crate) fn number(&self) -> u64 {
        let number = self.0.numbers.fetch_add(1, Ordering::Relaxed);
        self.table().expected.insert(number, false);
        number
    }

    /// Starts a process.
    pub(crate) fn launch(&self, number: u64, program: Program) -> io::Result<Launched> {
        let (theirs, ours) = io::pipe()?;
        self.launch_with_input(number, program, (ours.into(), theirs.into()))
    }

    /// Starts a process whose standard input is the second end of a pipe or socket pair.
    pub(crate) fn launch_with_input<Input>(
        &self,
        number: u64,
        program: Program,
        (stdin, their_input): (Input, OwnedFd),
    ) -> io::Result<Launched<Input>> {
        let (our_output, their_output) = io::pipe()?;
        let (our_error, their_error) = io::pipe()?;
        descriptors::leave_enough(&their_error)?;
        let (born, started) = oneshot::channel();
        let (dead, ended) = oneshot::channel();
        let (stuck, hangs) = oneshot::channel();
        let mut table = self.table();
        if table.expected.remove(&number) == Some(true) {
            return Err(io::Error::other("it was stopped before it was started"));
        }
        if table.connection.is_none() {
            return Err(io::Error::other("the keeper of this host is being started"));
        }
        let name = program.name.clone();
        table.processes.insert(number, Process { name, started: Some(born), ended: Some(dead), hangs: Some(stuck) });
        table.give(Queued::Start(number, program, [their_input, their_output.into(), their_error.into()]));
        let (stdout, stderr) = (our_output.into(), our_error.into());
        Ok(Launched { stdin, stdout, stderr, started, ended, hangs })
    }

    /// Kills a process and all that it started. One that is not started yet never is.
    pub(crate) fn kill(&self, number: u64) {
        self.tell(number, Order::Kill { number });
    }

    /// Asks a process and all that it started to end, and kills what is left after `grace`.
    pub(crate) fn stop(&self, number: u64, grace: Duration) {
        self.tell(number, Order::Stop { number, grace_ms: millis(grace) });
    }

    fn tell(&self, number: u64, order: Order) {
        let mut table = self.table();
        if table.processes.contains_key(&number) {
            table.give(Queued::End(order));
        } else {
            table.expected.entry(number).and_modify(|doomed| *doomed = true);
        }
    }

    /// A process that was not started before will not be: nobody has to remember that it was to be stopped.
    pub(crate) fn forget(&self, number: u64) {
        self.table().expected.remove(&number);
    }

    /// Lets all processes run until then, on the clock of [`rekindle_keeper::messages::since_boot`], and no longer.
    pub(crate) fn lease(&self, until: Duration) {
        let mut table = self.table();
        table.lease = Some(millis(until));
        if !std::mem::replace(&mut table.lease_is_queued, true) {
            table.give(Queued::Lease);
        }
    }

    /// The lease is over. Should somebody have stopped whoever stops the workers then, they are woken.
    pub(crate) fn wake(&self) {
        let connection = self.table().connection.clone();
        if let Some(connection) = connection {
            connection.wake();
        }
    }

    /// Lets the keeper end with all that it started; the thread that hears it ends then.
    pub(crate) fn end(&self) {
        self.0.stopping.store(true, Ordering::Release);
        let connection = {
            let mut table = self.table();
            table.queue = None;
            table.connection.take()
        };
        if let Some(connection) = connection {
            connection.hang_up();
        }
    }

    fn give(&self, queued: mpsc::Receiver<(Arc<Connection>, Queued)>) {
        for (connection, order) in queued {
            let order = match order {
                Queued::Start(number, program, files) => {
                    if let Err(error) = connection.launch(number, program, &files) {
                        self.take(Event::NotStarted { number, obstacle: Obstacle::passing(error.to_string()) });
                    }
                    continue;
                }
                Queued::End(order) => Some(order),
                Queued::Lease => {
                    let mut table = self.table();
                    table.lease_is_queued = false;
                    table.lease.map(|until_ms| Order::Lease { until_ms })
                }
            };
            if order.is_some_and(|order| connection.order(&order).is_err()) {
                // What was to end does so with its keeper.
                connection.hang_up();
            }
        }
    }

    fn hear(&self, mut connection: Arc<Connection>) {
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        loop {
            while let Some(event) = connection.next() {
                backoff.reset();
                self.take(event);
            }
            self.bereave();
            if self.0.stopping.load(Ordering::Acquire) {
                return;
            }
            tracing::error!("the keeper exited and its workers were killed with it; starting a new keeper");
            connection = loop {
                match Connection::start(&self.0.command, self.0.held.as_ref(), &variables::ALL) {
                    Ok(connection) => break Arc::new(connection),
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
            table.give(Queued::Lease);
        }
    }

    /// Whoever waits for one of these has gone if it does not listen.
    fn take(&self, event: Event) {
        let mut table = self.table();
        match event {
            Event::Started { number, pid, unlimited } => {
                let process = table.processes.get_mut(&number);
                let waiting = process.and_then(|process| process.started.take());
                drop(waiting.map(|started| started.send(Ok(Begun { pid, unlimited }))));
            }
            Event::NotStarted { number, obstacle } => {
                let process = table.processes.remove(&number);
                drop(process.and_then(|process| process.started).map(|started| started.send(Err(obstacle))));
            }
            Event::Ended { number, end, used } => {
                let Some(waiting) = table.processes.remove(&number).and_then(|process| process.ended) else { return };
                // Nobody waits for a worker that was left.
                let _ = waiting.send((end, used));
            }
            Event::Lingers { number, pid } => {
                let Some(process) = table.processes.get_mut(&number) else { return };
                tracing::warn!(role = process.name, pid, "a killed worker has not exited: it is blocked in the kernel");
                if let Some(waiting) = process.hangs.take() {
                    // Nobody waits for a worker that was left.
                    let _ = waiting.send(pid);
                }
            }
        }
    }

    /// The keeper is gone, and so is all that it had started.
    fn bereave(&self) {
        let processes = {
            let mut table = self.table();
            table.connection = None;
            std::mem::take(&mut table.processes)
        };
        for process in processes.into_values() {
            drop(process.started.map(|started| started.send(Err(Obstacle::passing("its keeper was killed")))));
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
    fn a_keeper_that_takes_no_orders_holds_nobody_up_and_misses_none() {
        let folder = tempfile::tempdir().expect("a folder");
        let (go, taken) = (folder.path().join("go"), folder.path().join("taken"));
        // Takes nothing until it is told to, and then says when it has the last order.
        let script = r#"until [ -e "$0" ] || [ ! -d "${0%/*}" ]; do sleep 0.01; done; grep -aq LAST && : > "$1"; cat"#;
        let command = vec!["sh".into(), "-c".into(), script.into(), go.clone().into(), taken.clone().into()];
        let (keeper, thread) = Keeper::start(command, None).expect("a keeper");
        // Far more than a socket holds.
        for name in ["x".repeat(4 << 20), "LAST\n".to_owned()] {
            let number = keeper.number();
            keeper.launch(number, Program { name, ..Program::default() }).expect("it is queued");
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
