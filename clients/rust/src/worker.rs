//! The worker's side of the conversation with its supervisor.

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

/// What the line of a checkpoint has besides the state.
const AROUND_CHECKPOINT: usize = r#"{"type":"checkpoint","data":}"#.len();

/// The only key of a checkpoint whose state is `None`, because `null` means that there is no checkpoint.
const SAVED_NONE: &str = "rekindle:none";

/// The line that saves a state, and how many bytes of it are the state.
fn checkpoint_line<T: Serialize + ?Sized>(data: &T) -> Result<(Vec<u8>, usize), Error> {
    let failed = |source| Error::Encode { what: "the checkpoint".into(), source };
    let mut line = line::encode(&Outgoing::Checkpoint { data }).map_err(failed)?;
    if line.ends_with(b"\"data\":null}\n") && json::is_none(data) {
        line =
            line::encode(&Outgoing::Checkpoint { data: &serde_json::json!({ SAVED_NONE: true }) }).map_err(failed)?;
    }
    // The line end does not count.
    let bytes = line.len() - 1 - AROUND_CHECKPOINT;
    Ok((line, bytes))
}

/// What the line of an output has besides the value.
const AROUND_OUTPUT: usize = r#"{"type":"output","data":}"#.len() + 1;

/// Between two signs of life of a worker that sleeps.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// What is known of a [step](Worker::step) that is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Nobody has begun it.
    First,
    /// It was begun before, and nobody knows what came of it: find that out, and do what is left to do. What does no harm if it is
    /// done twice may simply be done again.
    Unknown,
}

/// The connection to the supervisor.
///
/// `R` and `W` are standard input and output, unless [`Worker::new`] was given others.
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
    /// Connects to the supervisor that started this process: reads its `start` line from standard input.
    pub fn from_stdio() -> Result<Self, Error> {
        Self::new(BufReader::new(io::stdin()), io::stdout())
    }
}

impl<R: BufRead, W: Write> Worker<R, W> {
    /// Connects over any reader and writer: reads the `start` line.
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

    /// All that the worker was told when it started.
    pub fn start(&self) -> &Start {
        &self.start
    }

    /// Id of the session.
    pub fn session(&self) -> &str {
        &self.start.session
    }

    /// Which session of that name: a name may be given again once a session is deleted.
    pub fn generation(&self) -> u64 {
        std::env::var("REKINDLE_GENERATION").ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// The role that this worker plays.
    pub fn role(&self) -> &str {
        &self.start.role
    }

    /// 1 for the first process of the role, higher with each restart.
    pub fn incarnation(&self) -> u64 {
        self.start.incarnation
    }

    /// How many events of this role stood when the process was started.
    pub fn position(&self) -> u64 {
        self.start.position
    }

    /// How many events were done for this process when it was started.
    pub fn base(&self) -> u64 {
        self.start.base
    }

    /// How many of the events before [`base`](Self::base) are sends.
    pub fn sent(&self) -> u64 {
        self.start.sent
    }

    /// How many events of this role are done now, seen from this process: [`base`](Self::base) and its own.
    pub fn done(&self) -> u64 {
        self.done
    }

    /// The name of the state at [`base`](Self::base).
    pub fn state(&self) -> &str {
        &self.start.state
    }

    /// The events that may come next at [`base`](Self::base), as `peer!label` or `peer?label`.
    pub fn next(&self) -> &[String] {
        &self.start.next
    }

    /// The recovery mode of this role.
    pub fn mode(&self) -> Mode {
        self.start.mode
    }

    /// The state that was saved at [`base`](Self::base), if there is one.
    pub fn checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        if self.start.checkpoint.get(SAVED_NONE).is_some() {
            // A program that saved an `Option<T>` may ask for a `T`.
            return Ok(T::deserialize(&Value::Null).ok());
        }
        Option::deserialize(&self.start.checkpoint)
            .map_err(|source| Error::Decode { what: "the checkpoint".into(), source })
    }

    /// The file that was saved at [`base`](Self::base), if [the state was saved as one](Self::save_checkpoint_file). This process
    /// may read it, change it, or move it away; it is gone with the process.
    pub fn checkpoint_path(&self) -> Option<&Path> {
        self.start.checkpoint_path.as_deref()
    }

    /// How much this worker may give at once.
    pub fn limits(&self) -> Limits {
        self.start.limits
    }

    /// Position of the last checkpoint of this process that the supervisor called stored, as far as was read.
    pub fn stored(&self) -> Option<u64> {
        self.stored
    }

    /// Position of the last one that the supervisor is not going to store: a failure takes the role back to the one before.
    pub fn refused(&self) -> Option<u64> {
        self.refused
    }

    /// Sends a message. May block while the receiver is slow.
    pub fn send<T: Serialize + ?Sized>(&mut self, to: &str, label: &str, payload: &T) -> Result<(), Error> {
        let bytes = line::encode(&Outgoing::Send { to, label, payload })
            .map_err(|source| Error::Encode { what: format!("the payload of `{label}` to {to}"), source })?;
        // The line end does not count.
        let (length, limit) = (bytes.len() - 1, self.start.limits.line);
        if length > limit {
            return Err(Error::MessageTooLarge { to: to.to_owned(), label: label.to_owned(), bytes: length, limit });
        }
        line::write(&mut self.writer, &bytes)?;
        self.done += 1;
        Ok(())
    }

    /// Waits for the next message, from whichever peer the state allows.
    pub fn receive(&mut self) -> Result<Message, Error> {
        self.request(None)
    }

    /// Waits for the next message of one peer.
    pub fn receive_from(&mut self, peer: &str) -> Result<Message, Error> {
        self.request(Some(peer))
    }

    /// Saves the worker's state as it is after the last send or receive. Does not wait until it is stored.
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

    /// Saves the worker's state as it is after the last send or receive, which this file has: for states that are too large for
    /// a line. Needs a blob store.
    ///
    /// The file has to stay as it is until the checkpoint is [stored](Self::stored) or [refused](Self::refused): write a new one each
    /// time.
    pub fn save_checkpoint_file(&mut self, path: &Path) -> Result<(), Error> {
        let (bytes, limit) = (std::fs::metadata(path).map_err(Error::Io)?.len(), self.start.limits.checkpoint_file);
        if bytes > limit {
            return Err(Error::CheckpointTooLarge { bytes, limit });
        }
        self.write(&Outgoing::CheckpointFile { path })?;
        self.wait_if_moving()
    }

    /// After the last checkpoint before a planned move, asks again instead of starting a round that would be repeated.
    fn wait_if_moving(&mut self) -> Result<(), Error> {
        if self.asks_again {
            self.ask_at_border()?;
        }
        Ok(())
    }

    /// To be called at a border of the protocol, between two of its statements or at the head of a loop: saves the state if
    /// the other roles save theirs at this border too. Whether it did.
    ///
    /// Where the next event can only be a receive, this waits until its message is there. A state that is too large is not saved,
    /// which whoever looks after the session is told, and the worker goes on.
    pub fn at_border<T: Serialize + ?Sized>(&mut self, state: &T) -> Result<bool, Error> {
        if !self.ask_at_border()? {
            return Ok(false);
        }
        let (line, bytes) = checkpoint_line(state)?;
        let Limits { line: longest, checkpoint, .. } = self.start.limits;
        if bytes + AROUND_CHECKPOINT > longest {
            self.log(&format!(
                "the state is not saved: it takes {bytes} bytes, more than a line may have (`max_line`)"
            ))?;
            return Ok(false);
        }
        line::write(&mut self.writer, &line)?;
        self.wait_if_moving()?;
        // Of one that is larger, the supervisor says that it is not stored.
        Ok(bytes <= checkpoint)
    }

    /// The same for workers that save their state in another way: whether to do so here.
    pub fn ask_at_border(&mut self) -> Result<bool, Error> {
        self.write(&Outgoing::Border)?;
        let (save, again) = self.answer(|line| match line {
            Incoming::Border { save, again } => ControlFlow::Break((save, again)),
            other => ControlFlow::Continue(other),
        })?;
        self.asks_again = again;
        Ok(save)
    }

    /// Does something to the world outside, at most once for this key: `act` is called, and what it returns is remembered. Asked again
    /// after a crash, the step gives the same result and does nothing. The key is a name among the steps of this role.
    ///
    /// An error of `act` leaves open what came of the step: return what can be said.
    pub fn step<T, E>(&mut self, key: &str, act: impl FnOnce(Attempt) -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.step_as(key, false, act)
    }

    /// The same for what does no harm if it is done twice: where nobody knows what came of it, `act` is just called again.
    pub fn idempotent_step<T, E>(&mut self, key: &str, act: impl FnOnce() -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.step_as(key, true, |_| act())
    }

    /// Takes something in from the world: `read` is called, which asks for the time, the answer of a service or the words of a file,
    /// and what it returns is stored before the program sees it. Asked again after a crash, it is the same, whatever the world says
    /// by then. So workers that depend on it may run in mode `replay`.
    ///
    /// It may be called again if a process dies in the middle, so let it only read. The key is one among those of
    /// [`step`](Self::step).
    pub fn input<T, E>(&mut self, key: &str, read: impl FnOnce() -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.idempotent_step(key, read)
    }

    /// Waits for so long, crashes included: a process that comes to it again waits only for what is left. The key is one among those of
    /// [`step`](Self::step). No `stall_timeout` ends a worker that sleeps.
    pub fn sleep(&mut self, key: &str, time: Duration) -> Result<(), Error> {
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let end = self.input(key, || Ok::<f64, Error>(now() + time.as_secs_f64()))?;
        // Nobody waits longer because a clock was set back, or is another one.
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

    /// Gives something out to the world, at most 64 KiB of JSON. Whoever reads it with `rekindle session output` gets it once no
    /// failure can undo it, and only once.
    pub fn output<T: Serialize + ?Sized>(&mut self, data: &T) -> Result<(), Error> {
        self.give("the output", &Outgoing::Output { data }, AROUND_OUTPUT)
    }

    /// Writes a line with a value, `around` which it has so many bytes.
    fn give<T: Serialize + ?Sized>(&mut self, what: &str, line: &Outgoing<'_, T>, around: usize) -> Result<(), Error> {
        let line = line::encode(line).map_err(|source| Error::Encode { what: what.to_owned(), source })?;
        let (bytes, limit) = (line.len() - around, OUTPUT_LIMIT);
        if bytes > limit {
            return Err(Error::TooLarge { what: what.to_owned(), bytes, limit });
        }
        line::write(&mut self.writer, &line)
    }

    /// Says something of this role to whoever asks with `rekindle session query`, in place of what it said before: how far it is, for
    /// example. At most 64 KiB of JSON.
    pub fn publish<T: Serialize + ?Sized>(&mut self, data: &T) -> Result<(), Error> {
        self.give("what is published", &Outgoing::Publish { data }, AROUND_OUTPUT + 1)
    }

    /// Writes a line to the supervisor's log. What does not fit into a line is cut off.
    pub fn log(&mut self, text: &str) -> Result<(), Error> {
        // In JSON a byte takes at most six.
        let text = &text[..text.floor_char_boundary(self.start.limits.line / 8)];
        self.write(&Outgoing::Log { text })
    }

    /// Says that the worker gets on, though it has no event to do: for roles with a `stall_timeout` and long steps.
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

    /// Reads up to the line that answers a question, which `take` recognises.
    fn answer<A>(&mut self, take: impl Fn(Incoming) -> ControlFlow<A, Incoming>) -> Result<A, Error> {
        loop {
            match take(line::read(&mut self.reader)?) {
                ControlFlow::Break(answer) => return Ok(answer),
                ControlFlow::Continue(Incoming::Stored { position }) => self.stored = Some(position),
                ControlFlow::Continue(Incoming::Refused { position }) => self.refused = Some(position),
                ControlFlow::Continue(Incoming::Stop { why }) => return Err(Error::Stopped { why }),
                ControlFlow::Continue(Incoming::Unknown) => {}
                ControlFlow::Continue(other) => {
                    let reason = "it answers nothing that was asked".to_owned();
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
