//! Starts, monitors and stops the child process that runs one role of a deployment file as part of an app. It carries JSON lines between
//! the process's pipes and the adapter that translates them for the agent.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bytes::BytesMut;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use rekindle_files::{Links, blocking};
use rekindle_keeper::messages::End;
use rekindle_launch::json_lines::{DEADLINE_VARIABLE, Spec};
use rekindle_model::limits::TEXT_BYTES;
use rekindle_os::lookup::SearchPath;
use rekindle_processes::log::LogLines;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use rekindle_wire::json_lines::LineSplitter;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use super::adapter::{Adapter, Output};
use super::heartbeat::Heartbeat;
use super::{ToAgent, send_frame};
use crate::shell::{TAIL_LINES, describe_end, with_tail};

/// How long a process may run without its standard output before its last event.
const CLOSED_OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long without output, a complete object counts as a line even without its line break.
const LINE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the pipes of a process that has exited are read: a daemon may have inherited them.
const PIPE_TIMEOUT: Duration = Duration::from_secs(1);
/// While this many bytes of the process's input are unread, its output is not read either.
const MAX_UNREAD_BYTES: usize = 1 << 20;
/// While this many are unread, it gets no notices.
const MAX_NOTICE_BYTES: usize = 64 << 10;

pub(super) async fn run(
    id: InstanceId,
    spec: Spec,
    mut frames: mpsc::UnboundedReceiver<Frame<ToWorker>>,
    agent: ToAgent,
) -> InstanceId {
    let file = std::env::temp_dir().join(format!("rekindle-checkpoint-{:032x}", rand::random::<u128>()));
    let wanted_by_ms = std::env::var(DEADLINE_VARIABLE).ok().and_then(|text| text.parse().ok());
    let mut adapter = Adapter::new(spec.clone(), file.clone(), wanted_by_ms);
    let mut process = None::<Process>;
    let last = 'life: loop {
        let outputs = tokio::select! {
            frame = frames.recv() => match frame {
                Some(frame) => adapter.on_frame(frame.header, &frame.body),
                None => break FromWorker::Aborted,
            },
            Some(outputs) = async { Some(process.as_mut()?.next(&mut adapter).await) } => outputs,
        };
        let mut outputs = VecDeque::from(outputs);
        while let Some(output) = outputs.pop_front() {
            match output {
                Output::Spawn(variables) => match Process::spawn(&spec, &variables) {
                    Ok(spawned) => process = Some(spawned),
                    Err(cause) => break 'life crashed(format!("could not be started: {cause}")),
                },
                Output::WriteFile(content) => {
                    let path = file.clone();
                    if let Err(error) = blocking(move || rekindle_files::create_new(&path)?.write_all(&content)).await {
                        break 'life crashed(format!("could not be started: cannot write {}: {error}", file.display()));
                    }
                }
                Output::ReadFile(path) => {
                    let name = path.display().to_string();
                    let limit = adapter.file_bytes();
                    let content = blocking(move || rekindle_files::read(&path, limit, Links::Refused)).await;
                    outputs.extend(adapter.on_file(content.map_err(|error| format!("the file {name}: {error}"))));
                }
                Output::Line(line) => process.iter_mut().for_each(|process| process.unread.extend_from_slice(&line)),
                Output::Notice(line) => {
                    if let Some(process) = process.as_mut().filter(|it| it.unread.len() < MAX_NOTICE_BYTES) {
                        process.unread.extend_from_slice(&line);
                    }
                }
                Output::CloseInput => process.iter_mut().for_each(|process| process.is_input_complete = true),
                Output::Frame(header, body) => drop(agent.send(Frame { instance: id, header, body }).await),
                Output::End(last) => break 'life last,
                Output::Stop(last) => {
                    if let Some(process) = &mut process {
                        for text in process.stop(Duration::from_millis(spec.grace_ms())).await {
                            send_frame(&agent, id, FromWorker::Log { level: "info".to_owned(), text, undone: None })
                                .await;
                        }
                    }
                    break 'life last;
                }
            }
        }
    };
    if let Some(process) = process {
        process.kill().await;
    }
    // There may be no such file, or the worker has moved it.
    drop(std::fs::remove_file(file));
    send_frame(&agent, id, last).await;
    frames.close();
    if std::iter::from_fn(|| frames.try_recv().ok()).any(|frame| matches!(frame.header, ToWorker::Abort { .. })) {
        send_frame(&agent, id, FromWorker::Aborted).await;
    }
    id
}

/// `error` completes the sentence "the worker …".
fn crashed(error: String) -> FromWorker {
    FromWorker::Failed { error, traceback: None, crashed: true, diverged: false }
}

struct Process {
    child: Child,
    group: Pid,
    /// Each pipe is `None` once it is closed.
    stdin: Option<ChildStdin>,
    stdout: Option<ChildStdout>,
    stderr: Option<ChildStderr>,
    unread: BytesMut,
    /// Standard input is closed once `unread` is written.
    is_input_complete: bool,
    lines: LineSplitter,
    /// When `lines` last got bytes.
    read_at: Instant,
    log: LogLines,
    tail: VecDeque<String>,
    status: Option<std::io::Result<ExitStatus>>,
    /// When the pipes count as closed. Set once the process has exited and none of its lines is queued.
    closes_at: Option<Instant>,
    is_reported: bool,
    heartbeat: Option<Heartbeat>,
}

impl Process {
    fn spawn(spec: &Spec, variables: &BTreeMap<String, String>) -> Result<Self, String> {
        let (program, arguments) = spec.command.split_first().ok_or("its command is empty")?;
        let path = spec.environment.get("PATH").map(Into::into).or_else(|| std::env::var_os("PATH"));
        let directory = std::env::current_dir().map_err(|error| error.to_string())?;
        let file = SearchPath::new(&directory, path.as_deref()).find(program).map_err(|error| error.to_string())?;
        let mut command = Command::new(&file);
        command.args(arguments).env_remove("REKINDLE_WORKER_FD").envs(&spec.environment).envs(variables);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        let cause = |error: std::io::Error| match rekindle_keeper::script::defect(&file) {
            Some(defect) => format!("`{program}`: {defect}"),
            None => format!("`{program}`: {error}"),
        };
        let mut child = command.kill_on_drop(true).spawn().map_err(cause)?;
        let id = child.id().and_then(|id| i32::try_from(id).ok()).ok_or("it has no process id")?;
        Ok(Process {
            group: Pid::from_raw(id),
            stdin: child.stdin.take(),
            stdout: child.stdout.take(),
            stderr: child.stderr.take(),
            child,
            unread: BytesMut::new(),
            is_input_complete: false,
            lines: LineSplitter::new(usize::try_from(spec.line_bytes).unwrap_or(usize::MAX)),
            read_at: Instant::now(),
            log: LogLines::new(TEXT_BYTES),
            tail: VecDeque::new(),
            status: None,
            closes_at: None,
            is_reported: false,
            heartbeat: spec.stall.map(Heartbeat::new),
        })
    }

    /// Waits for the next output or the exit of the process, and passes it to the adapter. Cancel-safe.
    async fn next(&mut self, adapter: &mut Adapter) -> Vec<Output> {
        if self.status.is_some() && self.stdout.is_none() && self.stderr.is_none() {
            if std::mem::replace(&mut self.is_reported, true) {
                std::future::pending::<()>().await;
            }
            return adapter.on_exit(self.outcome());
        }
        self.stdin.take_if(|_| self.is_input_complete && self.unread.is_empty());
        if self.stdin.is_none() {
            self.unread.clear();
        }
        let reads = adapter.wants_lines() && self.unread.len() < MAX_UNREAD_BYTES;
        self.closes_at =
            (reads && self.status.is_some()).then(|| self.closes_at.unwrap_or(Instant::now() + PIPE_TIMEOUT));
        let closes_at = self.closes_at;
        let is_mute = self.stdout.is_none() && self.status.is_none() && adapter.awaits_events();
        let (mut lines, mut logged) = (Vec::new(), Vec::new());
        let (stdin, unread) = (&mut self.stdin, &mut self.unread);
        let heartbeat = self.heartbeat.as_mut().filter(|_| adapter.can_act() && self.status.is_none());
        tokio::select! {
            biased;
            Some(written) = async { Some(stdin.as_mut().filter(|_| !unread.is_empty())?.write_buf(unread).await) } => {
                self.stdin.take_if(|_| written.is_err());
            }
            Some(bytes) = read(&mut self.stdout), if reads => {
                self.read_at = Instant::now();
                self.lines.push(&bytes, &mut lines);
                if self.stdout.take_if(|_| bytes.is_empty()).is_some() {
                    self.lines.finish(&mut lines);
                }
            }
            Some(()) = async { sleep_until(closes_at?).await; Some(()) } => (self.stdout, self.stderr) = (None, None),
            Some(bytes) = read(&mut self.stderr) => {
                self.log.push(&bytes, |line| logged.push(line.to_owned()));
                if self.stderr.take_if(|_| bytes.is_empty()).is_some() {
                    self.log.finish(|line| logged.push(line.to_owned()));
                }
            }
            status = self.child.wait(), if self.status.is_none() => {
                (self.status, self.stdin) = (Some(status), None);
                self.signal(Signal::SIGKILL);
            }
            () = sleep_until(self.read_at + LINE_TIMEOUT), if reads && self.lines.is_open() => {
                self.lines.pause(&mut lines);
            }
            Some(tick) = async { Some(heartbeat?.tick().await) } => {
                if let Err(cause) = tick {
                    return adapter.on_stall(with_tail(cause, std::mem::take(&mut self.tail)));
                }
            }
            () = sleep_until(self.read_at + CLOSED_OUTPUT_TIMEOUT), if is_mute => {
                return adapter.on_stall("closed its standard output before its last event (end of output)".to_owned());
            }
            // Nothing can happen until the agent replies.
            else => std::future::pending().await,
        }
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.note(&lines, !logged.is_empty());
        }
        self.tail.extend(logged.iter().cloned());
        self.tail.drain(..self.tail.len().saturating_sub(TAIL_LINES));
        let mut outputs: Vec<Output> = logged.into_iter().flat_map(|line| adapter.on_log(line)).collect();
        if !lines.is_empty() {
            outputs.extend(adapter.on_lines(lines.into_iter().map(|(line, _)| line)));
        }
        outputs
    }

    fn outcome(&mut self) -> Result<(), String> {
        let status = self.status.as_ref().and_then(|status| status.as_ref().ok().copied());
        if status.is_some_and(|status| status.success()) {
            return Ok(());
        }
        let end = status.and_then(|status| status.code().map(End::Status).or(status.signal().map(End::Signal)));
        Err(with_tail(describe_end(end), std::mem::take(&mut self.tail)))
    }

    /// Asks the process to exit, and waits for that. Returns the last lines that it logs meanwhile.
    async fn stop(&mut self, grace: Duration) -> VecDeque<String> {
        self.tail.clear();
        if self.status.is_none() {
            drop(timeout(grace, self.terminate()).await);
        }
        std::mem::take(&mut self.tail)
    }

    async fn terminate(&mut self) {
        let mut has_signalled = false;
        loop {
            let (stdin, unread) = (&mut self.stdin, &mut self.unread);
            tokio::select! {
                biased;
                Some(written) = async { Some(stdin.as_mut().filter(|_| !unread.is_empty())?.write_buf(unread).await) } => {
                    self.stdin.take_if(|_| written.is_err());
                }
                () = std::future::ready(()), if !has_signalled => {
                    has_signalled = true;
                    self.signal(Signal::SIGTERM);
                }
                Some(bytes) = read(&mut self.stderr) => {
                    self.log.push(&bytes, |line| self.tail.push_back(line.to_owned()));
                    self.tail.drain(..self.tail.len().saturating_sub(TAIL_LINES));
                    self.stderr.take_if(|_| bytes.is_empty());
                }
                Some(bytes) = read(&mut self.stdout) => drop(self.stdout.take_if(|_| bytes.is_empty())),
                _ = self.child.wait() => return,
            }
        }
    }

    async fn kill(mut self) {
        if self.status.is_some() {
            return;
        }
        self.signal(Signal::SIGKILL);
        // The process may have left its process group.
        drop(self.child.kill().await);
    }

    fn signal(&self, signal: Signal) {
        // The group may be empty.
        let _ = killpg(self.group, signal);
    }
}

/// Reads from a pipe. Returns `None` if there is no pipe, and an empty vector at end of file.
async fn read(pipe: &mut Option<impl AsyncRead + Unpin>) -> Option<Vec<u8>> {
    let (pipe, mut bytes) = (pipe.as_mut()?, Vec::with_capacity(64 << 10));
    drop(pipe.read_buf(&mut bytes).await);
    Some(bytes)
}
