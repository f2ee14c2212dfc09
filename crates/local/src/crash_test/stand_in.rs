//! `rekindle stand-in`: the other roles of `rekindle test`.
//!
//! In the baseline session, a stand-in runs the role's real worker, and forwards and records its lines. In later sessions it replays the
//! recording: it sends the recorded messages, and waits for each message that the role received.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, anyhow};
use rekindle_keeper::lookup::SearchPath;
use serde::Deserialize;
use serde_json::{Value, json};

use super::recording::{self, Event};

/// Reads an environment variable that the agent sets for every worker.
fn own(variable: &str) -> Result<String> {
    std::env::var(variable).with_context(|| format!("`{variable}` is not set: only an agent starts this command"))
}

/// The relevant part of a line from the worker.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum WorkerLine {
    Send {
        to: String,
        label: String,
        #[serde(default)]
        payload: Value,
    },
    Receive,
    #[serde(other)]
    Other,
}

/// The relevant part of a line from the agent.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum AgentLine {
    Start {
        position: usize,
    },
    Message {
        from: String,
        label: String,
        #[serde(default)]
        payload: Value,
    },
    #[serde(other)]
    Other,
}

/// Records events in order: what a worker sends after requesting a message is written only once that message has
/// arrived.
struct EventRecorder {
    file: File,
    /// Events not yet written, in order. `None` is a placeholder for a requested message that has not arrived.
    open: VecDeque<Option<Event>>,
}

impl EventRecorder {
    fn said(&mut self, line: &[u8]) -> io::Result<()> {
        match serde_json::from_slice(line) {
            Ok(WorkerLine::Send { to, label, payload }) => {
                let line = Some(String::from_utf8_lossy(line).into_owned());
                self.open.push_back(Some(Event { sent: true, peer: to, label, payload, line }));
            }
            Ok(WorkerLine::Receive) => self.open.push_back(None),
            // A malformed line is forwarded unrecorded, and the agent rejects it.
            Ok(WorkerLine::Other) | Err(_) => {}
        }
        self.write()
    }

    fn heard(&mut self, line: &[u8]) -> io::Result<()> {
        if let Ok(AgentLine::Message { from, label, payload }) = serde_json::from_slice(line)
            && let Some(asked) = self.open.iter_mut().find(|event| event.is_none())
        {
            *asked = Some(Event { sent: false, peer: from, label, payload, line: None });
        }
        self.write()
    }

    fn write(&mut self) -> io::Result<()> {
        while let Some(Some(event)) = self.open.front() {
            recording::append(&mut self.file, event)?;
            self.open.pop_front();
        }
        Ok(())
    }
}

/// Runs a worker, and records its messages in the directory.
pub fn record(folder: &Path, command: &[String]) -> Result<ExitCode> {
    let script = recording::said(folder, &own("REKINDLE_ROLE")?);
    let (program, arguments) = command.split_first().context("it has no command")?;
    let path = std::env::var_os("PATH");
    let program = SearchPath::new(&std::env::current_dir()?, path.as_deref()).find(program);
    let program = program.map_err(|error| anyhow!("{error}"))?;
    let mut child = Command::new(&program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))?;
    let mut input = child.stdin.take().context("it has no input")?;
    let output = child.stdout.take().context("it has no output")?;
    let notes = Arc::new(Mutex::new(EventRecorder { file: File::create(script)?, open: VecDeque::new() }));
    let heard = Arc::clone(&notes);
    // The thread ends with this process, or when the worker closes its input.
    std::thread::spawn(move || {
        forward(io::stdin().lock(), &mut input, |line| heard.lock().unwrap_or_else(PoisonError::into_inner).heard(line))
    });
    forward(BufReader::new(output), &mut io::stdout().lock(), |line| {
        notes.lock().unwrap_or_else(PoisonError::into_inner).said(line)
    })?;
    Ok(exit_code_of(child.wait()?))
}

/// Records each line before forwarding it, so that the record exists by the time the receiver sees the line.
fn forward(from: impl BufRead, to: &mut impl Write, mut note: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    for line in from.split(b'\n') {
        let mut line = line?;
        note(&line)?;
        line.push(b'\n');
        to.write_all(&line)?;
        to.flush()?;
    }
    Ok(())
}

fn exit_code_of(status: ExitStatus) -> ExitCode {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

/// Replays a role's recording from the directory. `ends`: the recorded session ran to completion.
pub fn play(folder: &Path, ends: bool) -> Result<ExitCode> {
    let (session, role) = (own("REKINDLE_SESSION")?, own("REKINDLE_ROLE")?);
    let heard = &recording::heard(folder, &session, &role);
    let script = recording::read(&recording::said(folder, &role))?;
    let mut input = io::stdin().lock();
    let AgentLine::Start { position } = next(&mut input)? else { return Err(anyhow!("no start line")) };
    let mut notes = resume_recording(heard, position, &script)?;
    let mut output = io::stdout().lock();
    let mut as_before = true;
    for event in script.iter().skip(position) {
        let now = if let Some(line) = &event.line {
            writeln!(output, "{line}")?;
            output.flush()?;
            event.clone()
        } else {
            writeln!(output, "{}", json!({"type": "receive", "from": event.peer}))?;
            output.flush()?;
            message(&mut input)?
        };
        recording::append(&mut notes, &now)?;
        as_before = now.label == event.label;
        if !as_before {
            break;
        }
    }
    if !ends || !as_before {
        // There is nothing left to replay, but exiting mid-protocol would count as a failure. Wait for the agent to close the input.
        io::copy(&mut input, &mut io::sink())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Keeps the first `position` events. An event that was performed but not recorded before an exit counts as matching
/// the script.
fn resume_recording(file: &Path, position: usize, script: &[Event]) -> Result<File> {
    let mut standing = recording::read(file)?;
    standing.truncate(position);
    standing.extend(script.iter().take(position).skip(standing.len()).cloned());
    let mut file = File::create(file)?;
    standing.iter().try_for_each(|event| recording::append(&mut file, event))?;
    Ok(file)
}

fn message(input: &mut impl BufRead) -> Result<Event> {
    loop {
        if let AgentLine::Message { from, label, payload } = next(input)? {
            return Ok(Event { sent: false, peer: from, label, payload, line: None });
        }
    }
}

fn next(input: &mut impl BufRead) -> Result<AgentLine> {
    let mut line = String::new();
    if input.read_line(&mut line)? == 0 {
        return Err(anyhow!("the agent is gone"));
    }
    Ok(serde_json::from_str(&line)?)
}
