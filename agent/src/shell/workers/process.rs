//! Supervises one hosted worker process: starts it through the keeper, exchanges frames with it, and reports its end after its last frame.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use rekindle_agent_core::ProcessId;
use rekindle_keeper::messages::End;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::printable::signal_name;
use rekindle_processes::launcher::{Origin, Request, Running};
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, STDERR_HEADING, ToWorker};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::mask::Mask;
use super::shared::{Loans, SharedBodies};
use super::socket::{self, Outgoing, Reader};
use crate::shell::Environment;
use crate::shell::code::{CodeDir, Launch};
use crate::shell::logs::output;

/// Names the descriptor of a worker's socket.
pub(super) const SOCKET_VARIABLE: &str = "REKINDLE_WORKER_FD";
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// How long to wait for the exit of a worker that has closed its socket. It is usually exiting, and its exit status is the better
/// diagnostic.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Lines of standard error that are part of the cause of a worker's death.
pub(crate) const TAIL_LINES: usize = 8;

pub(crate) enum Event {
    /// The process has started, with this pid.
    Started(ProcessId, u32),
    /// A template has forked the process, so its revision's workers start quickly.
    Forked(ProcessId),
    /// The process's resident memory, in bytes.
    Measured(ProcessId, u64),
    Frames(ProcessId, Vec<Frame<FromWorker>>),
    /// The process has exited. The text completes the sentence "the worker …".
    Exited(ProcessId, String),
    /// The stream to a process on another agent has broken, for this reason.
    Unreachable(ProcessId, String),
}

/// A handle on a worker process. Dropping it kills the process.
pub(crate) struct Process {
    /// Needs no bound: it holds only replies to the worker's own requests, and instance starts.
    frames: mpsc::UnboundedSender<Outgoing>,
    _kill: DropGuard,
}

impl Process {
    /// Returns the handle, the receiver of the frames written to it, and a token that is cancelled when the handle is dropped.
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<Outgoing>, CancellationToken) {
        let ((frames, outgoing), kill) = (mpsc::unbounded_channel(), CancellationToken::new());
        (Process { frames, _kill: kill.clone().drop_guard() }, outgoing, kill)
    }

    pub(crate) fn write(&self, frames: Outgoing) {
        // A process that has exited reads nothing.
        drop(self.frames.send(frames));
    }
}

pub(crate) fn spawn(
    id: ProcessId,
    (code, role): (Arc<CodeDir>, Option<usize>),
    environment: Arc<Environment>,
    (events, bodies): (mpsc::Sender<Event>, Arc<SharedBodies>),
    tasks: &TaskTracker,
) -> Process {
    let (process, outgoing, kill) = Process::new();
    let task = WorkerTask {
        id,
        code,
        role,
        environment,
        events,
        bodies,
        frames: process.frames.clone(),
        kill,
        tasks: tasks.clone(),
    };
    tasks.spawn(async move {
        let cause = task.run(outgoing).await.unwrap_or_else(|error| format!("could not be started: {error}"));
        if !task.kill.is_cancelled() {
            tracing::warn!(app = task.code.spec.app, "a worker {cause}");
        }
        drop(task.events.send(Event::Exited(id, cause)).await);
    });
    process
}

/// The task that starts one worker process and supervises it until it exits.
struct WorkerTask {
    id: ProcessId,
    code: Arc<CodeDir>,
    /// The role that the process loads, as an index into the spec's roles.
    role: Option<usize>,
    environment: Arc<Environment>,
    events: mpsc::Sender<Event>,
    bodies: Arc<SharedBodies>,
    frames: mpsc::UnboundedSender<Outgoing>,
    kill: CancellationToken,
    tasks: TaskTracker,
}

impl WorkerTask {
    /// Returns how the process ended, or why it did not start.
    async fn run(&self, outgoing: mpsc::UnboundedReceiver<Outgoing>) -> Result<String, String> {
        let launch = self.kill.run_until_cancelled(self.code.launch(self.role)).await;
        let mut launch = launch.ok_or("it was stopped while its code was being installed")??;
        let settings = self.role.and_then(|role| self.code.spec.roles.get(role));
        let request = settings.map_or_default(|role| role.resources.clone());
        let held = self.kill.run_until_cancelled(self.environment.inventory.take(&request)).await;
        let held = held.ok_or("it was stopped while it waited for its resources")??;
        launch.environment.extend(held.variable());
        let may_fork = launch.may_fork;
        let (mut request, mask) = self.request(launch);
        let mut template = may_fork.then(|| self.code.templates.of(&request, &mask, &self.environment, &self.tasks));
        if let Some(template) = &mut template {
            let offer = self.kill.run_until_cancelled(template.offer(&mut request)).await;
            offer.ok_or("it was stopped while its libraries were being loaded")?;
        }
        let is_offered = request.template.is_some();
        let (mut socket, input) = socket_pair().map_err(|error| error.to_string())?;
        let handle = self.environment.launcher.handle();
        let running = self.environment.launcher.start(&handle, request, input, &self.tasks).await;
        let Running { pid, unlimited, is_forked, stdout, stderr, mut ended } =
            running.map_err(|spawn_error| spawn_error.message)?;
        if is_forked {
            drop(self.events.send(Event::Forked(self.id)).await);
        } else if let Some(template) = template.as_ref().filter(|_| is_offered) {
            template.discard();
        }
        let role = settings.map_or("", |role| role.name.as_str());
        for warning in unlimited.iter().map(|limit| format!("role `{role}` runs without its limit {limit}")) {
            if self.code.is_new_warning(&warning) {
                tracing::warn!(app = self.code.spec.app, "{warning}");
            }
        }
        drop(self.events.send(Event::Started(self.id, pid)).await);
        let (reader, writer) = socket.split();
        let loans = Loans::default();
        let reader = Reader::new(reader, (self.id, &self.bodies), &loans, self.frames.clone());
        // If the worker stops reading, the reader still has to pass on what the worker wrote.
        let writing = async {
            let mut refused = BTreeSet::new();
            let restore = |frames: &mut _| self.restore(frames, &mask, &mut refused);
            drop(socket::write(writer, outgoing, &self.bodies, &loans, restore).await);
            std::future::pending::<()>().await;
        };
        let exchange = async {
            let stop_cause = tokio::select! {
                stop_cause = self.read(reader, &mask) => stop_cause,
                () = writing => None,
                () = self.kill.cancelled() => Some("was stopped because it did not confirm an abort in time".to_owned()),
            };
            let exit_timeout = if stop_cause.is_some() { Duration::ZERO } else { EXIT_TIMEOUT };
            if let Ok(end) = timeout(exit_timeout, &mut ended).await {
                return stop_cause.unwrap_or_else(|| describe_end(end.ok()));
            }
            handle.kill();
            drop(ended.await);
            stop_cause.unwrap_or_else(|| "closed its socket".to_owned())
        };
        let (mut exchange, mut tail) = (std::pin::pin!(exchange), VecDeque::new());
        let cause = {
            let mut unused = VecDeque::new();
            let logs = async { tokio::join!(self.log(stdout, &mask, &mut unused), self.log(stderr, &mask, &mut tail)) };
            let mut logs = std::pin::pin!(logs);
            tokio::select! {
                cause = &mut exchange => {
                    drop(timeout(EXIT_TIMEOUT, logs).await);
                    cause
                }
                ((), ()) = &mut logs => exchange.await,
            }
        };
        Ok(with_tail(mask.text(&cause), tail))
    }

    fn request(&self, launch: Launch) -> (Request, Arc<Mask>) {
        let Launch { command, directory, mut environment, secrets, mask, limits, .. } = launch;
        let app = &self.code.spec.app;
        environment.extend(secrets);
        environment.insert(SOCKET_VARIABLE.to_owned(), "0".to_owned());
        let request = Request {
            owner: (SessionId(app.clone()), Generation::UNNAMED),
            name: app.clone(),
            command,
            directory: directory.to_string_lossy().into_owned(),
            environment,
            marks: [("REKINDLE_WORKER_ID".to_owned(), format!("{:032x}", rand::random::<u128>()))].into(),
            limits,
            origin: Origin::Executed,
            template: None,
        };
        (request, Arc::new(mask))
    }

    /// Puts the secrets back into the frames for the worker, and reports the instances that fail instead.
    fn restore(&self, frames: &mut Vec<Frame<ToWorker>>, mask: &Mask, refused: &mut BTreeSet<InstanceId>) {
        let failures = mask.restore_all(frames, refused);
        if !failures.is_empty() {
            let (events, event) = (self.events.clone(), Event::Frames(self.id, failures));
            self.tasks.spawn(async move { drop(events.send(event).await) });
        }
    }

    /// Passes frames on until the socket closes. Returns what was wrong with a malformed one.
    async fn read(&self, mut socket: Reader<'_>, mask: &Mask) -> Option<String> {
        while socket.fill().await {
            let mut frames = Vec::new();
            let malformed = loop {
                match socket.next() {
                    Ok(Some(frame)) => {
                        if let Err(error) = mask.frame(frame, &mut frames) {
                            break Some(error);
                        }
                    }
                    end => break end.err(),
                }
            };
            if !frames.is_empty() {
                self.events.send(Event::Frames(self.id, frames)).await.ok()?;
            }
            if malformed.is_some() {
                return malformed;
            }
        }
        None
    }

    /// Copies standard output or error to the agent's log, and keeps the last lines.
    async fn log(&self, pipe: pipe::Receiver, mask: &Mask, tail: &mut VecDeque<String>) {
        let is_logged = |text: &str| {
            let Some(frame) = stall_report(text) else {
                tail.push_back(text.to_owned());
                tail.drain(..tail.len().saturating_sub(TAIL_LINES));
                return true;
            };
            // A report with an empty stack only means that a debugger has stopped the worker, and is not logged.
            let has_stack = !matches!(&frame.header, FromWorker::Blocked { text } if text.is_empty());
            // The report is lost if the queue is full. The stall is then logged without its stack.
            drop(self.events.try_send(Event::Frames(self.id, vec![frame])));
            has_stack
        };
        output::copy(pipe, (&self.code.spec.app, self.id.0), &self.environment, mask, is_logged).await;
    }
}

/// The frame for a line in which a worker's watchdog thread reports the stack that blocks its event loop.
fn stall_report(line: &str) -> Option<Frame<FromWorker>> {
    #[derive(serde::Deserialize)]
    struct Report {
        #[serde(default)]
        instance: u64,
        stack: String,
    }
    let Report { instance, stack } = serde_json::from_str(line.split_once("rekindle-stall ")?.1).ok()?;
    let header = FromWorker::Blocked { text: stack };
    Some(Frame { instance: InstanceId(instance), header, body: <_>::default() })
}

pub(super) fn socket_pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    for end in [&ours, &theirs] {
        // Large payloads cross in fewer system calls. The kernel caps the size, and the default works too.
        let _ = rustix::net::sockopt::set_socket_send_buffer_size(end, SOCKET_BUFFER_BYTES);
    }
    ours.set_nonblocking(true)?;
    Ok((UnixStream::from_std(ours)?, theirs.into()))
}

/// Adds the last lines of standard error to the cause of a worker's death.
pub(crate) fn with_tail(cause: String, tail: VecDeque<String>) -> String {
    let tail = Vec::from(tail).join("\n");
    if tail.is_empty() { cause } else { format!("{cause}{STDERR_HEADING}{tail}") }
}

pub(crate) fn describe_end(end: Option<End>) -> String {
    match end {
        Some(End::Status(status)) => format!("exited with status {status}"),
        Some(End::Signal(signal)) => {
            format!("was killed by signal {signal}{}", signal_name(signal).map_or_default(|it| format!(" ({it})")))
        }
        Some(End::OutOfMemory { limit_bytes: Some(limit) }) => {
            format!("was killed because it ran out of memory at its limit of {}", rekindle_files::format_size(limit))
        }
        Some(End::OutOfMemory { limit_bytes: None }) => "was killed because it ran out of memory".to_owned(),
        None => "ended with its keeper".to_owned(),
    }
}
