//! The tasks around one worker process, which read its output, write its input, and watch for its exit.
//!
//! Invariants
//! * lines reach the session in the order in which they were written, and the exit after all of them;
//! * a pipe that an outside process holds open delays nothing: once the unit has exited, only buffered data is read;
//! * dropping the handle kills the process and its descendants.

mod exit;
mod input;
mod output;
pub mod signals;
mod standby;
mod stderr;
mod version;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rekindle_blobs::{Blobs, FetchError, FetchedFile};
use rekindle_deployment_core::Launch;
use rekindle_files::blocking;
use rekindle_keeper::messages::SpawnError;
use rekindle_keeper::process_tree;
use rekindle_launch::signals::SOCKET_VARIABLE;
use rekindle_net::backoff::Backoff;
use rekindle_processes::launcher::{self, ExitWatch, Handle, Launcher, Origin, Request, Running, secrets};
use rekindle_processes::log::{LogSource, SessionLogs};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::Version;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use rekindle_statemachine::saved::Content;
use rekindle_wire::json_lines::AgentLine;
use rekindle_wire::limits::Limits;
use serde_json::value::RawValue;
use tokio::net::unix::pipe;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::exit::{ExitReport, append_usage, exit};
use self::input::Writer;
use self::output::Output;
use self::standby::Standby;
pub(crate) use self::standby::Standbys;
use self::stderr::Stderr;
pub use self::version::Versions;
use crate::inbox::Input;

const CHUNK_BYTES: usize = 64 << 10;
/// An exiting process closes its output shortly before, and its exit status is more informative than that. On a busy
/// machine the gap may be long.
const EXIT_AFTER_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle on a worker process.
#[derive(Debug)]
pub(crate) struct Worker {
    incarnation: Incarnation,
    pid: Option<u32>,
    /// The process was killed but is stuck in the kernel. It cannot run any more of its own code.
    hangs: bool,
    process: Arc<Handle>,
    grace: Duration,
    lines: mpsc::Sender<Vec<u8>>,
    budget: Arc<Semaphore>,
    gone: CancellationToken,
}

/// What a worker's tasks need from their agent.
#[derive(Clone)]
pub(crate) struct WorkerContext {
    pub(crate) session: SessionId,
    pub(crate) generation: Generation,
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) logs: Arc<SessionLogs>,
    /// The session's limits.
    pub(crate) limits: Limits,
    pub(crate) blobs: Option<Blobs>,
    pub(crate) launcher: Launcher,
    pub(crate) signal_socket: Arc<str>,
    pub(crate) versions: Versions,
    pub(crate) tasks: TaskTracker,
    /// Cancelled once the session may start workers.
    pub(crate) may_start: CancellationToken,
}

impl Worker {
    /// Starts a process. Its events arrive as inputs of the session.
    pub(crate) fn start(launch: Launch, standby: Option<Standby>, ctx: WorkerContext) -> Self {
        let process = Arc::new(ctx.launcher.handle());
        let (lines, unread) = mpsc::channel(2 * ctx.limits.unread_lines);
        // One read may complete a line of any length.
        let most = ctx.limits.read_ahead_bytes.max(ctx.limits.line_bytes + 2 * CHUNK_BYTES);
        let budget = Arc::new(Semaphore::new(most));
        let gone = CancellationToken::new();
        let worker = Worker {
            incarnation: launch.incarnation,
            pid: None,
            hangs: false,
            process: Arc::clone(&process),
            grace: Duration::from_millis(launch.process.grace_ms),
            lines,
            budget: Arc::clone(&budget),
            gone: gone.clone(),
        };
        let tasks = ctx.tasks.clone();
        let task = WorkerTask { launch, ctx, process, budget };
        tasks.spawn(async move {
            task.run(standby, unread).await;
            gone.cancel();
        });
        worker
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) fn set_pid(&mut self, pid: u32) {
        self.pid = Some(pid);
    }

    /// Its process, once it runs.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.pid
    }

    /// Records that the process was killed but does not exit.
    pub(crate) fn hangs(&mut self) {
        self.hangs = true;
    }

    /// Whether it can still act.
    pub(crate) fn can_act(&self) -> bool {
        !self.hangs
    }

    /// Kills it with all that it started.
    pub(crate) fn kill(&self) {
        self.process.kill();
    }

    /// Asks the process and its descendants to exit, and kills what is left after the grace period.
    pub(crate) fn stop(&self, why: &str) {
        if self.grace.is_zero() {
            return self.kill();
        }
        // A worker that does not read its input still gets the signal.
        let _ = self.lines.try_send(AgentLine::Stop { why }.to_bytes());
        self.process.stop(self.grace);
    }

    /// Its grace period.
    pub(crate) fn grace(&self) -> Duration {
        self.grace
    }

    /// Queues a line for the worker. The queue can hold every line that the session may send; lines to an exited
    /// process are dropped.
    pub(crate) fn write(&self, line: Vec<u8>) {
        if let Err(mpsc::error::TrySendError::Full(_)) = self.lines.try_send(line) {
            tracing::error!("a worker's queue is full");
        }
    }

    /// Releases read-ahead budget for `bytes` of output that were processed.
    pub(crate) fn consumed(&self, bytes: usize) {
        self.budget.add_permits(bytes);
    }

    /// Cancelled once the process and its descendants are gone and its exit is reported, or if it never started.
    pub(crate) fn gone(&self) -> CancellationToken {
        self.gone.clone()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.process.kill();
    }
}

/// The task that starts one worker process and supervises it until it exits.
struct WorkerTask {
    launch: Launch,
    ctx: WorkerContext,
    process: Arc<Handle>,
    budget: Arc<Semaphore>,
}

impl WorkerTask {
    async fn run(self, standby: Option<Standby>, unread: mpsc::Receiver<Vec<u8>>) {
        let ready = async {
            // Even a zero sleep lasts until the timer's next tick, and a session is waiting for this process.
            if !self.launch.delay.is_zero() {
                // Add jitter, so that roles that failed for the same reason do not restart together.
                sleep(Backoff::new(self.launch.delay, self.launch.delay).next_wait()).await;
            }
            self.ctx.may_start.cancelled().await;
            self.start_data().await
        };
        let ready = self.process.stop_requested.run_until_cancelled(ready).await;
        let started = match ready {
            Some(Ok(start_data)) => {
                self.adopt_or_start(standby).await.map(|started| (started, start_data)).map_err(LaunchError::SpawnError)
            }
            Some(Err(error)) => Err(error),
            None => Err(LaunchError::SpawnError(SpawnError::transient("it was stopped before it was started"))),
        };
        let launch = || Box::new(self.launch.clone());
        match started {
            Ok((started, start_data)) => self.supervise(started, start_data, unread).await,
            Err(LaunchError::SpawnError(spawn_error)) => {
                self.send_input(Input::CannotStart { launch: launch(), spawn_error }).await;
            }
            Err(LaunchError::CodeChanged) => self.send_input(Input::CodeChanged { launch: launch() }).await,
            Err(LaunchError::Lost(message)) => {
                self.send_input(Input::CheckpointLost { launch: launch(), message }).await;
            }
        }
    }

    /// Builds the process's start line, with the checkpoint that it resumes from.
    async fn start_data(&self) -> Result<StartData, LaunchError> {
        let (mut start, mut file) = (self.launch.start.clone(), None);
        if let Some(blob) = &self.launch.saved {
            let none = "its checkpoint is in a blob store, and this agent has none: `agent start --blobs`";
            let blobs = self.ctx.blobs.as_ref().ok_or_else(|| LaunchError::SpawnError(SpawnError::permanent(none)))?;
            let session = (self.ctx.session.clone(), self.ctx.generation);
            match blob.content {
                Content::Json => {
                    let text = blobs.text(&session, self.launch.role, blob).await?;
                    let json =
                        RawValue::from_string(text).map_err(|_| LaunchError::Lost("it is not JSON".to_owned()))?;
                    start.checkpoint = Some(json);
                }
                Content::File => {
                    let fetched = blobs.file(&session, self.launch.role, blob).await?;
                    start.checkpoint_path = Some(fetched.path.clone());
                    file = Some(fetched);
                }
            }
        }
        Ok(StartData { line: AgentLine::Start(&start).to_bytes(), version: self.version().await?, _file: file })
    }

    /// The version of the worker's code, if the cluster does not know it yet. Fails if changed code would have to
    /// replay.
    async fn version(&self) -> Result<Option<Version>, LaunchError> {
        let start = &self.launch.start;
        if start.mode != Mode::Replay {
            return Ok(None);
        }
        let Launch { folder, command, process, .. } = self.launch.clone();
        let versions = self.ctx.versions.clone();
        let read = blocking(move || versions.of(Path::new(&folder), &command, &process.version)).await;
        let digest = read.map_err(|error| LaunchError::SpawnError(SpawnError::permanent(error.to_string())))?;
        match (digest, self.launch.version) {
            (Some(digest), Some(known)) if start.base < start.position && !known.repeats(digest, start.base) => {
                Err(LaunchError::CodeChanged)
            }
            (Some(digest), known) if known.is_none_or(|known| known.digest != digest) => {
                Ok(Some(Version { digest, since: start.base }))
            }
            _ => Ok(None),
        }
    }

    async fn adopt_or_start(&self, standby: Option<Standby>) -> Result<Started, SpawnError> {
        if let Some(standby) = standby
            && let Some(adopted) = standby.hand_to(self).await
        {
            return Ok(adopted);
        }
        self.start(false).await
    }

    async fn start(&self, is_standby: bool) -> Result<Started, SpawnError> {
        let mut request = self.request().await?;
        // Killing a standby that was not used must spare the process that has its incarnation.
        request.marks.extend(is_standby.then(|| ("REKINDLE_STANDBY_ID".to_owned(), self.process.number.to_string())));
        let (stdin, input) = launcher::input_pipe().map_err(|error| SpawnError::transient(error.to_string()))?;
        Ok((stdin, self.ctx.launcher.start(&self.process, request, input, &self.ctx.tasks).await?))
    }

    /// The program to run, with the secrets that only this host knows.
    async fn request(&self) -> Result<Request, SpawnError> {
        let Launch { name, command, environment, folder, process, incarnation, .. } = &self.launch;
        let mut values = BTreeMap::new();
        for (variable, secret) in &process.secrets {
            let (name, secret, directory) = (variable.clone(), secret.clone(), folder.clone());
            let read = blocking(move || Ok(secrets::read(&name, &secret, Path::new(&directory), &[]))).await;
            let value = read.map_err(|error| error.to_string()).flatten().map_err(SpawnError::permanent)?;
            values.insert(variable.clone(), value);
        }
        self.ctx.logs.hide(name, &values.values().cloned().collect::<Vec<_>>());
        let mut environment = environment.clone();
        environment.insert(SOCKET_VARIABLE.to_owned(), self.ctx.signal_socket.to_string());
        environment.extend(values);
        let marks = [
            ("REKINDLE_SESSION", self.ctx.session.0.clone()),
            ("REKINDLE_GENERATION", self.ctx.generation.to_string()),
            ("REKINDLE_ROLE", name.clone()),
            ("REKINDLE_INCARNATION", incarnation.to_string()),
        ];
        Ok(Request {
            owner: (self.ctx.session.clone(), self.ctx.generation),
            name: name.clone(),
            command: command.clone(),
            directory: folder.clone(),
            environment,
            marks: marks.map(|(variable, value)| (variable.to_owned(), value)).into(),
            limits: process.limits.clone(),
            origin: Origin::Executed,
            template: None,
        })
    }

    async fn supervise(&self, (stdin, running): Started, start_data: StartData, unread: mpsc::Receiver<Vec<u8>>) {
        let (role, incarnation) = (self.launch.role, self.launch.incarnation);
        if let Some(version) = start_data.version {
            self.send_input(Input::Version { role, incarnation, version }).await;
        }
        let Running { pid, unlimited, stdout, stderr: error_pipe, exit: mut exit_watch, .. } = running;
        let dead = CancellationToken::new();
        self.send_input(Input::Started { role, incarnation, pid, unlimited }).await;
        let (inputs, report_after) = (self.ctx.inputs.clone(), (self.ctx.limits.unread_lines / 4).max(1));
        let writer = Writer { role, incarnation, inputs, stdin, report_after };
        self.ctx.tasks.spawn(writer.run(start_data.line.clone(), unread, dead.clone()));
        let (last, stderr_tail) = oneshot::channel();
        let log_source = LogSource { role, name: &self.launch.name, incarnation };
        self.ctx.logs.begin(log_source);
        let stderr = Stderr::new(log_source, Arc::clone(&self.ctx.logs), &self.ctx.limits, last);
        self.ctx.tasks.spawn(stderr.run(error_pipe, dead.clone()));

        let mut output = Output::new(stdout, &self.ctx.limits);
        let report = tokio::select! {
            biased;
            report = self.end(&mut exit_watch) => report,
            () = self.read_output(&mut output) => self.wait_after_close(pid, &mut exit_watch).await,
        };
        dead.cancel();
        let lines = output.remaining_lines();
        if !lines.is_empty() {
            self.send_input(Input::Lines { role, incarnation, lines }).await;
        }
        let stderr_tail = append_usage(stderr_tail.await.unwrap_or_default(), report);
        self.send_input(Input::Exited { role, incarnation, exit: exit(report), stderr_tail }).await;
    }

    /// Waits for the process to exit, and notifies the session if it hangs.
    async fn end(&self, exit_watch: &mut ExitWatch) -> ExitReport {
        loop {
            tokio::select! {
                biased;
                // If the keeper is gone, so is the process.
                report = &mut exit_watch.ended => return report.ok(),
                Ok(pid) = &mut exit_watch.hangs, if !exit_watch.hangs.is_terminated() => {
                    self.send_input(Input::Hangs { role: self.launch.role, pid }).await;
                }
            }
        }
    }

    /// Called when the worker's output has ended. Usually it is exiting, but it may still be running.
    async fn wait_after_close(&self, pid: u32, exit_watch: &mut ExitWatch) -> ExitReport {
        loop {
            if let Ok(report) = timeout(EXIT_AFTER_CLOSE_TIMEOUT, self.end(exit_watch)).await {
                return report;
            }
            let process = i32::try_from(pid).ok().and_then(process_tree::Process::find);
            if process.is_some_and(|process| !process.is_zombie()) {
                break;
            }
            // The keeper reports the exit later.
        }
        self.send_input(Input::StdoutClosed { role: self.launch.role, incarnation: self.launch.incarnation }).await;
        self.end(exit_watch).await
    }

    /// Reads until the worker closes its output. Cancel-safe: lines that were read and not passed on stay in `output`.
    async fn read_output(&self, output: &mut Output) {
        loop {
            let more = match output.read().await {
                Ok(more) => more,
                Err(error) => {
                    tracing::error!(session = %self.ctx.session, role = self.launch.name, %error, "cannot read from a worker");
                    self.process.kill();
                    return;
                }
            };
            if output.lines.is_empty() {
                if more {
                    continue;
                }
                return;
            }
            let Ok(permits) = self.budget.acquire_many(output.buffered_bytes()).await else { return };
            let Ok(place) = self.ctx.inputs.reserve().await else {
                self.process.kill();
                return;
            };
            // The permits are returned line by line, as the session processes them.
            permits.forget();
            let lines = std::mem::take(&mut output.lines);
            place.send(Input::Lines { role: self.launch.role, incarnation: self.launch.incarnation, lines });
        }
    }

    /// Kills the process if its session is gone.
    async fn send_input(&self, input: Input) {
        if self.ctx.inputs.send(input).await.is_err() {
            self.process.kill();
        }
    }
}

/// The start line of a process, with its code version and checkpoint file.
struct StartData {
    line: Vec<u8>,
    version: Option<Version>,
    /// Keeps the checkpoint file for the lifetime of the process.
    _file: Option<FetchedFile>,
}

/// Why a process is not started.
enum LaunchError {
    SpawnError(SpawnError),
    /// The checkpoint to resume from is lost, with the reason.
    Lost(String),
    /// The process would have to replay events of different code.
    CodeChanged,
}

impl From<FetchError> for LaunchError {
    fn from(why: FetchError) -> Self {
        match why {
            FetchError::Lost(message) => LaunchError::Lost(message),
            FetchError::Elsewhere(message) => LaunchError::SpawnError(SpawnError::permanent(message)),
            FetchError::Failed(message) => LaunchError::SpawnError(SpawnError::transient(message)),
        }
    }
}

/// A process that has started, with the pipe to its standard input.
type Started = (pipe::Sender, Running);
