//! The tasks around one worker process: they read what it writes, write what it is to read, and see it end.
//!
//! Invariants
//! * lines reach the session in the order in which they were written, and the exit after all of them;
//! * a pipe that a stranger holds open delays nothing: after the end of the group only what is in the pipe is read;
//! * dropping the handle kills the process with all that it started.

pub(crate) mod descriptors;
mod exit;
mod input;
pub(crate) mod keeper;
pub(crate) mod orphans;
mod output;
pub mod signals;
mod standby;
mod stderr;
mod version;

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rekindle_files::Links;
use rekindle_keeper::messages::{End, Limits as Allowance, Obstacle, Program, Used};
use rekindle_keeper::process_tree;
use rekindle_net::backoff::Backoff;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_session::worker_api::SupervisorLine;
use rekindle_session::{Launch, Limits};
use rekindle_statemachine::command::Version;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use rekindle_statemachine::saved::Content;
use rekindle_statemachine::spec::Secret;
use serde_json::value::RawValue;
use tokio::net::unix::pipe;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::exit::{Told, account, exit};
use self::input::Writer;
use self::keeper::{Begun, Keeper, Launched};
use self::orphans::{Record, Records};
use self::output::Output;
use self::standby::Standby;
pub(crate) use self::standby::Standbys;
use self::stderr::Stderr;
pub(crate) use self::version::Versions;
use crate::blobs::{Blobs, Fetched, NotFetched};
use crate::blocking::blocking;
use crate::inbox::Input;
use crate::log::{Speaker, Words};

const CHUNK: usize = 64 << 10;
/// No variable of a process is longer.
const SECRET_BYTES: u64 = 128 << 10;
/// A process that ends closes its output a moment before; its exit says more about its end than that. On a busy machine the moment
/// may be long.
const EXIT_AFTER_CLOSE: Duration = Duration::from_secs(5);

/// A handle on a worker process.
#[derive(Debug)]
pub(crate) struct Worker {
    incarnation: Incarnation,
    pid: Option<u32>,
    /// It was killed, and hangs in the kernel: it does nothing more when it comes back from there.
    hangs: bool,
    process: Arc<Process>,
    grace: Duration,
    lines: mpsc::Sender<Vec<u8>>,
    budget: Arc<Semaphore>,
    gone: CancellationToken,
}

/// One process of the keeper.
#[derive(Debug)]
struct Process {
    keeper: Keeper,
    number: u64,
    /// The number of the standby that runs in its place.
    adopted: OnceLock<u64>,
    /// It is not to be started any more.
    doomed: CancellationToken,
}

impl Process {
    fn new(keeper: Keeper) -> Self {
        Process { number: keeper.number(), keeper, adopted: OnceLock::new(), doomed: CancellationToken::new() }
    }

    fn running_number(&self) -> u64 {
        self.adopted.get().copied().unwrap_or(self.number)
    }

    fn adopt(&self, number: u64) {
        self.adopted.get_or_init(|| number);
        if self.doomed.is_cancelled() {
            self.kill();
        }
    }

    fn kill(&self) {
        self.doomed.cancel();
        self.keeper.kill(self.running_number());
    }
}

/// What a worker's tasks need from their agent.
#[derive(Clone)]
pub(crate) struct Surroundings {
    pub(crate) session: SessionId,
    /// Which session of that name.
    pub(crate) generation: Generation,
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) words: Arc<Words>,
    /// Those of the session.
    pub(crate) limits: Limits,
    pub(crate) blobs: Option<Blobs>,
    pub(crate) keeper: Keeper,
    pub(crate) records: Option<Records>,
    pub(crate) sayings: Arc<str>,
    pub(crate) versions: Versions,
    pub(crate) tasks: TaskTracker,
    /// Cancelled once the session may start workers.
    pub(crate) free: CancellationToken,
}

impl Worker {
    /// Starts a process; what becomes of it comes as inputs of the session.
    pub(crate) fn start(launch: Launch, standby: Option<Standby>, around: Surroundings) -> Self {
        let process = Arc::new(Process::new(around.keeper.clone()));
        let (lines, unread) = mpsc::channel(2 * around.limits.unread_lines);
        // One read may complete a line of any length.
        let most = around.limits.read_ahead_bytes.max(around.limits.line_bytes + 2 * CHUNK);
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
        let tasks = around.tasks.clone();
        let attendant = Attendant { launch, around, process, budget };
        tasks.spawn(async move {
            attendant.run(standby, unread).await;
            gone.cancel();
        });
        worker
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// It was started, as this process.
    pub(crate) fn runs_as(&mut self, pid: u32) {
        self.pid = Some(pid);
    }

    /// Its process, once it runs.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.pid
    }

    /// It was killed, and does not end.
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

    /// Asks it to end, with all that it started, and kills what is left after its time of grace.
    pub(crate) fn stop(&self, why: &str) {
        if self.grace.is_zero() {
            return self.kill();
        }
        // One that does not read its lines is told by the signal.
        let _ = self.lines.try_send(SupervisorLine::Stop { why }.to_bytes());
        self.process.doomed.cancel();
        self.process.keeper.stop(self.process.running_number(), self.grace);
    }

    /// How long it has to end when it is asked to.
    pub(crate) fn grace(&self) -> Duration {
        self.grace
    }

    /// Queues a line. There is room for every line that the session allows itself; a process that is gone reads none.
    pub(crate) fn write(&self, line: Vec<u8>) {
        if let Err(mpsc::error::TrySendError::Full(_)) = self.lines.try_send(line) {
            tracing::error!("a worker's queue is full");
        }
    }

    /// So many bytes of its output are done with: as many more may be read.
    pub(crate) fn consumed(&self, bytes: usize) {
        self.budget.add_permits(bytes);
    }

    /// Completes when the process is gone with all that it started and its exit is told, or when it never started.
    pub(crate) fn gone(&self) -> CancellationToken {
        self.gone.clone()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.process.kill();
    }
}

struct Attendant {
    launch: Launch,
    around: Surroundings,
    process: Arc<Process>,
    budget: Arc<Semaphore>,
}

impl Attendant {
    async fn run(self, standby: Option<Standby>, unread: mpsc::Receiver<Vec<u8>>) {
        let ready = async {
            // Also a sleep of no time takes until the next tick of the timer, and a session waits for this process.
            if !self.launch.delay.is_zero() {
                // Those that have lost the same thing do not come back together.
                sleep(Backoff::new(self.launch.delay, self.launch.delay).next_wait()).await;
            }
            self.around.free.cancelled().await;
            self.beginning().await
        };
        let ready = self.process.doomed.run_until_cancelled(ready).await;
        let started = match ready {
            Some(Ok(beginning)) => {
                self.adopt_or_start(standby).await.map(|started| (started, beginning)).map_err(Setback::Obstacle)
            }
            Some(Err(setback)) => Err(setback),
            None => Err(Setback::Obstacle(Obstacle::passing("it was stopped before it was started"))),
        };
        self.process.keeper.forget(self.process.number);
        let launch = || Box::new(self.launch.clone());
        match started {
            Ok(((ends, death), beginning)) => self.attend(ends, death, beginning, unread).await,
            Err(Setback::Obstacle(obstacle)) => self.tell(Input::CannotStart { launch: launch(), obstacle }).await,
            Err(Setback::CodeChanged) => self.tell(Input::CodeChanged { launch: launch() }).await,
            Err(Setback::Lost(message)) => self.tell(Input::CheckpointLost { launch: launch(), message }).await,
        }
    }

    /// What the process is told first, with the state that it goes on from.
    async fn beginning(&self) -> Result<Beginning, Setback> {
        let (mut start, mut file) = (self.launch.start.clone(), None);
        if let Some(blob) = &self.launch.saved {
            let none = "its checkpoint is in a blob store, and this agent has none: `agent start --blobs`";
            let blobs = self.around.blobs.as_ref().ok_or_else(|| Setback::Obstacle(Obstacle::lasting(none)))?;
            let session = (self.around.session.clone(), self.around.generation);
            match blob.content {
                Content::Json => {
                    let text = blobs.text(&session, self.launch.role, blob).await?;
                    let json = RawValue::from_string(text).map_err(|_| Setback::Lost("it is not JSON".to_owned()))?;
                    start.checkpoint = Some(json);
                }
                Content::File => {
                    let fetched = blobs.file(&session, self.launch.role, blob).await?;
                    start.checkpoint_path = Some(fetched.path.clone());
                    file = Some(fetched);
                }
            }
        }
        Ok(Beginning { line: SupervisorLine::Start(&start).to_bytes(), version: self.version().await?, _file: file })
    }

    /// The version of the worker's code, if the cluster does not know it. Other code does not repeat what was done.
    async fn version(&self) -> Result<Option<Version>, Setback> {
        let start = &self.launch.start;
        if start.mode != Mode::Replay {
            return Ok(None);
        }
        let Launch { folder, command, process, .. } = self.launch.clone();
        let versions = self.around.versions.clone();
        let read = blocking(move || versions.of(Path::new(&folder), &command, &process.version)).await;
        let digest = read.map_err(|error| Setback::Obstacle(Obstacle::lasting(error.to_string())))?;
        match (digest, self.launch.version) {
            (Some(digest), Some(known)) if start.base < start.position && !known.repeats(digest, start.base) => {
                Err(Setback::CodeChanged)
            }
            (Some(digest), known) if known.is_none_or(|known| known.digest != digest) => {
                Ok(Some(Version { digest, since: start.base }))
            }
            _ => Ok(None),
        }
    }

    async fn adopt_or_start(&self, standby: Option<Standby>) -> Result<(Ends, Death), Obstacle> {
        if let Some(standby) = standby
            && let Some(adopted) = standby.hand_to(self).await
        {
            return Ok(adopted);
        }
        self.start(false).await
    }

    async fn start(&self, is_standby: bool) -> Result<(Ends, Death), Obstacle> {
        let mut program = self.program().await?;
        // Killing a standby that was not used must spare the process that has its incarnation.
        program.marks.extend(is_standby.then(|| ("REKINDLE_STANDBY_ID".to_owned(), self.process.number.to_string())));
        let launched = self.process.keeper.launch(self.process.number, program);
        let launched = launched.map_err(|error| Obstacle::passing(error.to_string()))?;
        let Launched { stdin, stdout, stderr, started, ended, hangs } = launched;
        let ends = |begun| {
            Ok::<_, io::Error>(Ends {
                begun,
                stdin: pipe::Sender::from_owned_fd(stdin)?,
                stdout: pipe::Receiver::from_owned_fd(stdout)?,
                stderr: pipe::Receiver::from_owned_fd(stderr)?,
            })
        };
        let begun = started.await.map_err(|_| Obstacle::passing("its keeper has exited"))??;
        let ends = ends(begun).map_err(|error| {
            self.process.kill();
            Obstacle::passing(format!("its pipes cannot be used: {error}"))
        })?;
        Ok((ends, Death { ended, hangs }))
    }

    /// What is run, with the values that only this host knows.
    async fn program(&self) -> Result<Program, Obstacle> {
        let Launch { name, command, environment, folder, process, incarnation, .. } = &self.launch;
        let mut environment = environment.clone();
        environment.insert(signals::VARIABLE.to_owned(), self.around.sayings.to_string());
        let mut secrets = Vec::new();
        for (variable, secret) in &process.secrets {
            let value = match secret {
                Secret::File(file) => {
                    let file = Path::new(folder).join(file);
                    let path = file.clone();
                    blocking(move || rekindle_files::read_text(&path, SECRET_BYTES, Links::Followed))
                        .await
                        .map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
                        .map_err(|error| format!("the file {}: {error}", file.display()))
                }
                Secret::Variable(from) => {
                    std::env::var(from).map_err(|_| format!("`{from}`, which is not set for its agent"))
                }
            };
            let value =
                value.map_err(|missing| Obstacle::lasting(format!("cannot read `{variable}` from {missing}")))?;
            secrets.push(value.clone());
            environment.insert(variable.clone(), value);
        }
        self.around.words.hide(name, &secrets);
        let marks = [
            ("REKINDLE_SESSION", self.around.session.0.clone()),
            ("REKINDLE_GENERATION", self.around.generation.to_string()),
            ("REKINDLE_ROLE", name.clone()),
            ("REKINDLE_INCARNATION", incarnation.to_string()),
        ];
        Ok(Program {
            name: name.clone(),
            command: command.clone(),
            folder: folder.clone(),
            environment,
            marks: marks.map(|(variable, value)| (variable.to_owned(), value)).into(),
            limits: Allowance {
                memory_bytes: process.limits.memory_bytes,
                cpu_thousandths: process.limits.cpu_thousandths,
                processes: process.limits.processes,
                open_files: process.limits.open_files,
                usual_open_files: descriptors::raise(),
            },
        })
    }

    async fn attend(&self, ends: Ends, mut death: Death, beginning: Beginning, unread: mpsc::Receiver<Vec<u8>>) {
        let (role, incarnation) = (self.launch.role, self.launch.incarnation);
        if let Some(version) = beginning.version {
            self.tell(Input::Version { role, incarnation, version }).await;
        }
        let Begun { pid, unlimited } = ends.begun;
        let (dead, record) = (CancellationToken::new(), self.write_down(pid));
        self.tell(Input::Started { role, incarnation, pid, unlimited }).await;
        let (inputs, tells_after) = (self.around.inputs.clone(), (self.around.limits.unread_lines / 4).max(1));
        let writer = Writer { role, incarnation, inputs, stdin: ends.stdin, tells_after };
        self.around.tasks.spawn(writer.run(beginning.line.clone(), unread, dead.clone()));
        let (last, last_words) = oneshot::channel();
        let speaker = Speaker { role, name: &self.launch.name, incarnation };
        self.around.words.begin(speaker);
        let stderr = Stderr::new(speaker, Arc::clone(&self.around.words), &self.around.limits, last);
        self.around.tasks.spawn(stderr.run(ends.stderr, dead.clone()));

        let mut output = Output::new(ends.stdout, &self.around.limits);
        let told = tokio::select! {
            biased;
            told = self.end(&mut death) => told,
            () = self.listen(&mut output) => self.outlive(pid, &mut death).await,
        };
        dead.cancel();
        let lines = output.last_words();
        if !lines.is_empty() {
            self.tell(Input::Lines { role, incarnation, lines }).await;
        }
        let last_words = account(last_words.await.unwrap_or_default(), told);
        self.tell(Input::Exited { role, incarnation, exit: exit(told), last_words }).await;
        if let Ok(Some(record)) = record.await {
            self.around.tasks.spawn_blocking(|| record.erase());
        }
    }

    /// Where a successor of this agent finds the process, should this one be killed together with its keeper.
    fn write_down(&self, pid: u32) -> JoinHandle<Option<Record>> {
        let (records, name) = (self.around.records.clone(), self.launch.name.clone());
        let session = (self.around.session.clone(), self.around.generation);
        tokio::task::spawn_blocking(move || records?.enter(pid, &session, &name))
    }

    /// Waits for the end of the process. Tells if it is overdue.
    async fn end(&self, death: &mut Death) -> Told {
        loop {
            tokio::select! {
                biased;
                // Without a keeper there is no process.
                told = &mut death.ended => return told.ok(),
                Ok(pid) = &mut death.hangs, if !death.hangs.is_terminated() => {
                    self.tell(Input::Hangs { role: self.launch.role, pid }).await;
                }
            }
        }
    }

    /// The worker's output is at its end: mostly because it exits, but it may live on.
    async fn outlive(&self, pid: u32, death: &mut Death) -> Told {
        loop {
            if let Ok(told) = timeout(EXIT_AFTER_CLOSE, self.end(death)).await {
                return told;
            }
            let process = i32::try_from(pid).ok().and_then(process_tree::Process::find);
            if process.is_some_and(|process| !process.is_zombie()) {
                break;
            }
            // The keeper will tell.
        }
        self.tell(Input::Closed { role: self.launch.role, incarnation: self.launch.incarnation }).await;
        self.end(death).await
    }

    /// Reads until the worker closes its output. May be dropped at any await: what is read and not handed on is in `output`.
    async fn listen(&self, output: &mut Output) {
        loop {
            let more = match output.read().await {
                Ok(more) => more,
                Err(error) => {
                    tracing::error!(session = %self.around.session, role = self.launch.name, %error, "cannot read from a worker");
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
            let Ok(paid) = self.budget.acquire_many(output.price()).await else { return };
            let Ok(place) = self.around.inputs.reserve().await else {
                self.process.kill();
                return;
            };
            // Given back line by line as they are done.
            paid.forget();
            let lines = std::mem::take(&mut output.lines);
            place.send(Input::Lines { role: self.launch.role, incarnation: self.launch.incarnation, lines });
        }
    }

    /// A session that is gone has no use for its workers.
    async fn tell(&self, input: Input) {
        if self.around.inputs.send(input).await.is_err() {
            self.process.kill();
        }
    }
}

/// What a process begins with.
struct Beginning {
    line: Vec<u8>,
    version: Option<Version>,
    /// There as long as the process is.
    _file: Option<Fetched>,
}

/// Why a process is not started.
enum Setback {
    Obstacle(Obstacle),
    /// The state that it was to go on from is lost, and why.
    Lost(String),
    /// It was to repeat what other code did.
    CodeChanged,
}

impl From<NotFetched> for Setback {
    fn from(why: NotFetched) -> Self {
        match why {
            NotFetched::Lost(message) => Setback::Lost(message),
            NotFetched::Elsewhere(message) => Setback::Obstacle(Obstacle::lasting(message)),
            NotFetched::Failed(message) => Setback::Obstacle(Obstacle::passing(message)),
        }
    }
}

/// What is heard of the end of a process.
struct Death {
    ended: oneshot::Receiver<(End, Used)>,
    hangs: oneshot::Receiver<u32>,
}

/// Our ends of the pipes, on the runtime.
struct Ends {
    begun: Begun,
    stdin: pipe::Sender,
    stdout: pipe::Receiver,
    stderr: pipe::Receiver,
}
