//! Defines `Worker`, the worker's side of the JSON-lines API: it sends and receives messages, runs steps and saves checkpoints.

use std::io::{self, BufRead, BufReader, Stdin, Stdout, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Error;
use crate::line::{self, Incoming, Outgoing, StepState};
use crate::message::Message;
use crate::start::{Limits, Mode, Start};
use crate::{OUTPUT_LIMIT, RESULT_LIMIT, json};

/// The size of a checkpoint line without its state, in bytes.
const AROUND_CHECKPOINT: usize = r#"{"type":"checkpoint","data":}"#.len();

/// The only key of a checkpoint whose state is `None`, because `null` means that there is no checkpoint.
const SAVED_NONE: &str = "rekindle:none";

/// Encodes the line that saves a state. Also returns the size of the state in it, in bytes.
fn checkpoint_line<T: Serialize + ?Sized>(data: &T) -> Result<(Vec<u8>, usize), Error> {
    let failed = |source| Error::Encode { what: "the checkpoint".into(), source };
    let mut line = line::encode(&Outgoing::Checkpoint { data }).map_err(failed)?;
    if line.ends_with(b"\"data\":null}\n") && json::is_none(data) {
        line =
            line::encode(&Outgoing::Checkpoint { data: &serde_json::json!({ SAVED_NONE: true }) }).map_err(failed)?;
    }
    // The newline does not count.
    let bytes = line.len() - 1 - AROUND_CHECKPOINT;
    Ok((line, bytes))
}

/// The size of an output line without its value, in bytes.
const AROUND_OUTPUT: usize = r#"{"type":"output","data":}"#.len() + 1;

/// The interval between heartbeats while a worker sleeps.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// Indicates whether a [step](Worker::step) has been attempted before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// This is the first attempt.
    First,
    /// An earlier attempt started, but its outcome is unknown. Check the external system and complete the remaining
    /// work. An idempotent action can simply be repeated.
    Unknown,
}

/// A worker's connection to the agent.
///
/// `R` and `W` are standard input and output by default. Use [`Worker::new`] for other streams.
#[derive(Debug)]
pub struct Worker<R = BufReader<Stdin>, W = Stdout> {
    reader: R,
    writer: W,
    start: Start,
    done: u64,
    stored: Option<u64>,
    refused: Option<u64>,
    asks_again: bool,
}

impl Worker {
    /// Connects to the agent that started this process, and reads the `start` line from standard input.
    pub fn from_stdio() -> Result<Self, Error> {
        Self::new(BufReader::new(io::stdin()), io::stdout())
    }
}

impl<R: BufRead, W: Write> Worker<R, W> {
    /// Connects over any reader and writer, and reads the `start` line.
    pub fn new(mut reader: R, writer: W) -> Result<Self, Error> {
        match line::read(&mut reader)? {
            Incoming::Start(start) => {
                Ok(Self { reader, writer, done: start.base, stored: None, refused: None, asks_again: false, start })
            }
            other => {
                Err(Error::BadLine { line: format!("{other:?}"), reason: "the first line must be `start`".into() })
            }
        }
    }

    /// Returns the `start` line that the agent sent.
    pub fn start(&self) -> &Start {
        &self.start
    }

    /// Returns the session ID.
    pub fn session(&self) -> &str {
        &self.start.session
    }

    /// Returns the generation, which distinguishes sessions that reuse the name of a deleted session. The value comes
    /// from `REKINDLE_GENERATION`, and is 0 if that variable is unset or invalid.
    pub fn generation(&self) -> u64 {
        std::env::var("REKINDLE_GENERATION").ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Returns the role that this worker implements.
    pub fn role(&self) -> &str {
        &self.start.role
    }

    /// Returns the incarnation number: 1 for the role's first process, increasing with each restart.
    pub fn incarnation(&self) -> u64 {
        self.start.incarnation
    }

    /// Returns the number of this role's events that had survived recovery when this process started.
    pub fn position(&self) -> u64 {
        self.start.position
    }

    /// Returns the position from which this process started executing.
    pub fn base(&self) -> u64 {
        self.start.base
    }

    /// Returns the number of sends among the events before [`base`](Self::base).
    pub fn sent(&self) -> u64 {
        self.start.sent
    }

    /// Returns the current position: [`base`](Self::base) plus the sends and receives of this process.
    pub fn done(&self) -> u64 {
        self.done
    }

    /// Returns the name of the protocol state at [`base`](Self::base).
    pub fn state(&self) -> &str {
        &self.start.state
    }

    /// Returns the events that the protocol allows at [`base`](Self::base), as `peer!label` or `peer?label`.
    pub fn next(&self) -> &[String] {
        &self.start.next
    }

    /// Returns the recovery mode of this role.
    pub fn mode(&self) -> Mode {
        self.start.mode
    }

    /// Returns the checkpoint saved at [`base`](Self::base), if there is one. Fails with [`Error::Decode`] if it cannot
    /// be deserialized as a `T`.
    pub fn checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        if self.start.checkpoint.get(SAVED_NONE).is_some() {
            // A program that saved an `Option<T>` may ask for a `T`.
            return Ok(T::deserialize(&Value::Null).ok());
        }
        Option::deserialize(&self.start.checkpoint)
            .map_err(|source| Error::Decode { what: "the checkpoint".into(), source })
    }

    /// Returns the path of the [checkpoint file](Self::save_checkpoint_file) saved at [`base`](Self::base), if there is
    /// one. This process may read, modify or move the file. It is deleted when the process exits.
    pub fn checkpoint_path(&self) -> Option<&Path> {
        self.start.checkpoint_path.as_deref()
    }

    /// Returns the size limits for this worker.
    pub fn limits(&self) -> Limits {
        self.start.limits
    }

    /// Returns the position of this process's latest checkpoint that the agent has confirmed as stored. The value is
    /// updated only when a call, such as [`receive`](Self::receive), reads from the agent.
    pub fn stored(&self) -> Option<u64> {
        self.stored
    }

    /// Returns the position of the latest checkpoint that the agent has refused to store. A failure rolls the role back
    /// to an earlier checkpoint instead.
    pub fn refused(&self) -> Option<u64> {
        self.refused
    }

    /// Sends a message. May block while the receiver is slow.
    pub fn send<T: Serialize + ?Sized>(&mut self, to: &str, label: &str, payload: &T) -> Result<(), Error> {
        let bytes = line::encode(&Outgoing::Send { to, label, payload })
            .map_err(|source| Error::Encode { what: format!("the payload of `{label}` to {to}"), source })?;
        // The newline does not count.
        let (length, limit) = (bytes.len() - 1, self.start.limits.line);
        if length > limit {
            return Err(Error::MessageTooLarge { to: to.to_owned(), label: label.to_owned(), bytes: length, limit });
        }
        line::write(&mut self.writer, &bytes)?;
        self.done += 1;
        Ok(())
    }

    /// Waits for the next message from any peer that the protocol state allows.
    pub fn receive(&mut self) -> Result<Message, Error> {
        self.request(None)
    }

    /// Waits for the next message from `peer`.
    pub fn receive_from(&mut self, peer: &str) -> Result<Message, Error> {
        self.request(Some(peer))
    }

    /// Saves a checkpoint of the worker's state after the last send or receive. Does not wait until it is stored.
    pub fn save_checkpoint<T: Serialize + ?Sized>(&mut self, data: &T) -> Result<(), Error> {
        let (line, bytes) = checkpoint_line(data)?;
        let limits = self.start.limits;
        let limit = limits.checkpoint.min(limits.line - AROUND_CHECKPOINT);
        if bytes > limit {
            return Err(Error::CheckpointTooLarge { bytes: bytes as u64, limit: limit as u64 });
        }
        line::write(&mut self.writer, &line)?;
        self.wait_if_moving()
    }

    /// Saves the file at `path` as a checkpoint of the worker's state after the last send or receive. Use it for state
    /// that exceeds the line limit. Requires a blob store.
    ///
    /// The file must not change until the checkpoint is [stored](Self::stored) or [refused](Self::refused), so write a
    /// new file each time.
    pub fn save_checkpoint_file(&mut self, path: &Path) -> Result<(), Error> {
        let (bytes, limit) = (std::fs::metadata(path).map_err(Error::Io)?.len(), self.start.limits.checkpoint_file);
        if bytes > limit {
            return Err(Error::CheckpointTooLarge { bytes, limit });
        }
        self.write(&Outgoing::CheckpointFile { path })?;
        self.wait_if_moving()
    }

    /// After the last checkpoint before a planned move, sends `border` again instead of starting a round that would be repeated.
    fn wait_if_moving(&mut self) -> Result<(), Error> {
        if self.asks_again {
            self.ask_at_border()?;
        }
        Ok(())
    }

    /// Saves `state` as a checkpoint if the other roles also checkpoint at this border, and returns whether it was
    /// saved. Call it at a border of the protocol: between two statements or at the start of a loop.
    ///
    /// If the next event can only be a receive, this call blocks until that message arrives. A state that exceeds the
    /// size limit is not saved: the problem is reported to the operator, and the worker continues.
    pub fn at_border<T: Serialize + ?Sized>(&mut self, state: &T) -> Result<bool, Error> {
        if !self.ask_at_border()? {
            return Ok(false);
        }
        let (line, bytes) = checkpoint_line(state)?;
        let Limits { line: longest, checkpoint, .. } = self.start.limits;
        if bytes + AROUND_CHECKPOINT > longest {
            self.log(&format!("checkpoint not saved: it is {bytes} bytes, which exceeds the line limit (`max_line`)"))?;
            return Ok(false);
        }
        line::write(&mut self.writer, &line)?;
        self.wait_if_moving()?;
        // The agent refuses a checkpoint that exceeds its limit.
        Ok(bytes <= checkpoint)
    }

    /// Returns whether to save a checkpoint at this border. Use it instead of [`at_border`](Self::at_border) if the
    /// worker saves its checkpoints in another way, for example as files.
    pub fn ask_at_border(&mut self) -> Result<bool, Error> {
        self.write(&Outgoing::Border)?;
        let (save, again) = self.answer(|line| match line {
            Incoming::Border { save, again } => ControlFlow::Break((save, again)),
            other => ControlFlow::Continue(other),
        })?;
        self.asks_again = again;
        Ok(save)
    }

    /// Runs a side effect: calls `act` and records its result under `key`. Once a result is recorded, later calls with
    /// that key return it without calling `act`, even after a crash. The key identifies the step within this role.
    ///
    /// If `act` returns an error or the process crashes during it, no result is recorded, and the next call passes
    /// [`Attempt::Unknown`] to `act`. To record a known failure, return it inside `Ok`.
    pub fn step<T, E>(&mut self, key: &str, act: impl FnOnce(Attempt) -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.step_as(key, false, act)
    }

    /// Like [`step`](Self::step), for an action that is safe to repeat. If the outcome of an earlier attempt is
    /// unknown, `act` is called again.
    pub fn idempotent_step<T, E>(&mut self, key: &str, act: impl FnOnce() -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.step_as(key, true, |_| act())
    }

    /// Reads an external value, such as the time, a service response or the contents of a file. Calls `read` and
    /// records its result before returning it. After a crash, the same key returns the recorded value, so a worker that
    /// depends on it can run in mode `replay`.
    ///
    /// `read` may run again if the process crashes during the call, so it must have no side effects. The key shares a
    /// namespace with the keys of [`step`](Self::step).
    pub fn input<T, E>(&mut self, key: &str, read: impl FnOnce() -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.idempotent_step(key, read)
    }

    /// Sleeps for `time` on a durable timer: after a crash, the same call waits only for the remaining time. The key
    /// shares a namespace with the keys of [`step`](Self::step). A sleeping worker sends heartbeats, so `stall_timeout`
    /// does not stop it.
    pub fn sleep(&mut self, key: &str, time: Duration) -> Result<(), Error> {
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let end = self.input(key, || Ok::<f64, Error>(now() + time.as_secs_f64()))?;
        // Never wait longer than `time`, even if the clock was set back or the role has moved to a host with a different clock.
        let rest = Duration::try_from_secs_f64((end - now()).max(0.0)).unwrap_or(time).min(time);
        let (begin, mut left) = (Instant::now(), rest);
        while !left.is_zero() {
            self.alive()?;
            thread::sleep(left.min(HEARTBEAT_INTERVAL));
            left = rest.saturating_sub(begin.elapsed());
        }
        Ok(())
    }

    fn step_as<T, E>(&mut self, key: &str, idempotent: bool, act: impl FnOnce(Attempt) -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.write(&Outgoing::Step { key, idempotent })?;
        let (state, result) = self.answer(|line| match line {
            Incoming::Step { state, result } => ControlFlow::Break((state, result)),
            other => ControlFlow::Continue(other),
        })?;
        let what = || format!("the result of step `{key}`");
        let result = match state {
            StepState::New => act(Attempt::First)?,
            StepState::Unknown => act(Attempt::Unknown)?,
            StepState::Done => {
                return serde_json::from_value(result).map_err(|source| Error::Decode { what: what(), source }.into());
            }
        };
        self.remember(key, &result)?;
        Ok(result)
    }

    fn remember<T: Serialize + DeserializeOwned>(&mut self, key: &str, result: &T) -> Result<(), Error> {
        let failed = |source| Error::Encode { what: format!("the result of step `{key}`"), source };
        let text = json::to_vec(result).map_err(failed)?;
        let bytes = text.len();
        if bytes > RESULT_LIMIT {
            return Err(Error::TooLarge { what: format!("the result of step `{key}`"), bytes, limit: RESULT_LIMIT });
        }
        let line = line::encode(&Outgoing::Result { key, data: result }).map_err(failed)?;
        // Read it as the next process would: a result that cannot be read would fail every restart.
        serde_json::from_slice(&text).and_then(serde_json::from_value::<T>).map_err(failed)?;
        line::write(&mut self.writer, &line)?;
        self.answer(|line| match line {
            Incoming::Remembered {} => ControlFlow::Break(()),
            other => ControlFlow::Continue(other),
        })
    }

    /// Emits an output of at most 64 KiB of JSON. `rekindle session output` shows it exactly once, as soon as no
    /// failure can roll it back.
    pub fn output<T: Serialize + ?Sized>(&mut self, data: &T) -> Result<(), Error> {
        self.give("the output", &Outgoing::Output { data }, AROUND_OUTPUT)
    }

    /// Writes an output or a published value, unless it is too large. `around` is the size of the line without the value.
    fn give<T: Serialize + ?Sized>(&mut self, what: &str, line: &Outgoing<'_, T>, around: usize) -> Result<(), Error> {
        let line = line::encode(line).map_err(|source| Error::Encode { what: what.to_owned(), source })?;
        let (bytes, limit) = (line.len() - around, OUTPUT_LIMIT);
        if bytes > limit {
            return Err(Error::TooLarge { what: what.to_owned(), bytes, limit });
        }
        line::write(&mut self.writer, &line)
    }

    /// Publishes a value, such as the role's progress, for `rekindle session query`. It replaces the previously
    /// published value. The limit is 64 KiB of JSON.
    pub fn publish<T: Serialize + ?Sized>(&mut self, data: &T) -> Result<(), Error> {
        self.give("the published value", &Outgoing::Publish { data }, AROUND_OUTPUT + 1)
    }

    /// Writes a line to the agent's log. Text longer than one eighth of the line limit is truncated.
    pub fn log(&mut self, text: &str) -> Result<(), Error> {
        // JSON escaping expands a byte to at most six, so the line stays within the limit.
        let text = &text[..text.floor_char_boundary(self.start.limits.line / 8)];
        self.write(&Outgoing::Log { text })
    }

    /// Sends a heartbeat. In a role with a `stall_timeout`, call it during long work between events.
    pub fn alive(&mut self) -> Result<(), Error> {
        self.write(&Outgoing::Alive)
    }

    fn request(&mut self, from: Option<&str>) -> Result<Message, Error> {
        self.write(&Outgoing::Receive { from })?;
        let message = self.answer(|line| match line {
            Incoming::Message(message) => ControlFlow::Break(message),
            other => ControlFlow::Continue(other),
        })?;
        self.done += 1;
        Ok(message)
    }

    /// Reads lines until `take` recognises the reply to the pending request, and handles notifications on the way.
    fn answer<A>(&mut self, take: impl Fn(Incoming) -> ControlFlow<A, Incoming>) -> Result<A, Error> {
        loop {
            match take(line::read(&mut self.reader)?) {
                ControlFlow::Break(answer) => return Ok(answer),
                ControlFlow::Continue(Incoming::Stored { position }) => self.stored = Some(position),
                ControlFlow::Continue(Incoming::Refused { position }) => self.refused = Some(position),
                ControlFlow::Continue(Incoming::Stop { why }) => return Err(Error::Stopped { why }),
                ControlFlow::Continue(Incoming::Unknown) => {}
                ControlFlow::Continue(other) => {
                    let reason = "it is not a response to the pending request".to_owned();
                    return Err(Error::BadLine { line: format!("{other:?}"), reason });
                }
            }
        }
    }

    /// Writes a line without payload.
    fn write(&mut self, line: &Outgoing<'_>) -> Result<(), Error> {
        let bytes = line::encode(line).map_err(|source| Error::Encode { what: "a line".into(), source })?;
        line::write(&mut self.writer, &bytes)
    }
}
