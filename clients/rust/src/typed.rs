//! Runtime support for the code that `rekindle protocol codegen` generates.
//!
//! In generated code, each state of a role is a struct that wraps a [`Connection`]. Sending or receiving consumes the
//! struct and returns the next state, so the compiler checks that the worker follows the protocol.

use std::fmt;
use std::io::{self, BufRead, BufReader, Write};
use std::time::Duration;

pub use serde::Serialize;
pub use serde::de::DeserializeOwned;
pub use serde_json::Value;

use crate::{Attempt, Message, Worker};
pub use crate::{Error, Mode, Start};

/// The error type of a handler. Returning an error ends the process, and Rekindle restarts the role.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

type AnyWorker = Worker<Box<dyn BufRead + Send>, Box<dyn Write + Send>>;

/// The connection to the agent, owned by the current state.
pub struct Connection(Box<AnyWorker>);

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}, {} events done", self.0.role(), self.0.session(), self.0.done())
    }
}

impl Connection {
    /// Connects to the agent that started this process.
    pub fn from_stdio() -> Result<Self, Error> {
        Self::new(BufReader::new(io::stdin()), io::stdout())
    }

    /// Connects over any reader and writer.
    pub fn new(reader: impl BufRead + Send + 'static, writer: impl Write + Send + 'static) -> Result<Self, Error> {
        let reader: Box<dyn BufRead + Send> = Box::new(reader);
        let writer: Box<dyn Write + Send> = Box::new(writer);
        Ok(Connection(Box::new(Worker::new(reader, writer)?)))
    }

    /// Returns the `start` line that the agent sent.
    pub fn start(&self) -> &Start {
        self.0.start()
    }

    /// Returns the role that this worker implements.
    pub fn role(&self) -> &str {
        self.0.role()
    }

    /// Runs a side effect and records its result under `key`. See [`Worker::step`].
    pub fn step<T, E>(&mut self, key: &str, act: impl FnOnce(Attempt) -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.0.step(key, act)
    }

    /// Runs a side effect that is safe to repeat. See [`Worker::idempotent_step`].
    pub fn idempotent_step<T, E>(&mut self, key: &str, act: impl FnOnce() -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.0.idempotent_step(key, act)
    }

    /// Reads an external value and records it, so that it is the same after a crash. See [`Worker::input`].
    pub fn input<T, E>(&mut self, key: &str, read: impl FnOnce() -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.0.input(key, read)
    }

    /// Sleeps on a durable timer that survives crashes. See [`Worker::sleep`].
    pub fn sleep(&mut self, key: &str, time: Duration) -> Result<(), Error> {
        self.0.sleep(key, time)
    }

    /// Emits an output, which becomes visible once no failure can roll it back. See [`Worker::output`].
    pub fn output<T: Serialize + ?Sized>(&mut self, data: &T) -> Result<(), Error> {
        self.0.output(data)
    }

    /// Publishes a value that clients can query. See [`Worker::publish`].
    pub fn publish<T: Serialize + ?Sized>(&mut self, data: &T) -> Result<(), Error> {
        self.0.publish(data)
    }

    /// Writes a line to the agent's log.
    pub fn log(&mut self, text: &str) -> Result<(), Error> {
        self.0.log(text)
    }

    /// Sends a heartbeat. See [`Worker::alive`].
    pub fn alive(&mut self) -> Result<(), Error> {
        self.0.alive()
    }

    /// Returns the name of the state in which this process starts.
    pub fn state(&self) -> &str {
        self.0.state()
    }

    /// Checks that code generated for mode `written_for` has a handler for every state in which the role can start.
    /// Returns [`Error::Outdated`] otherwise.
    pub fn check_mode(&self, written_for: Mode) -> Result<(), Error> {
        let begins = |mode| match mode {
            Mode::Restart => 0,
            Mode::Checkpoint | Mode::Replay => 1,
            Mode::Stateless => 2,
        };
        let runs_in = self.0.mode();
        if begins(runs_in) > begins(written_for) {
            let why = format!("it targets recovery mode `{written_for}`, but the role runs in mode `{runs_in}`");
            return Err(Error::Outdated { why });
        }
        Ok(())
    }

    /// Overwrites `place` with the checkpoint, if there is one.
    pub fn restore<T: DeserializeOwned>(&self, place: &mut T) -> Result<(), Error> {
        if let Some(saved) = self.0.checkpoint()? {
            *place = saved;
        }
        Ok(())
    }

    /// Saves `saved` as a checkpoint if the other roles also checkpoint at this border. Does nothing unless the role's
    /// mode is `checkpoint` or `replay`.
    pub fn at_border<T: Serialize>(mut self, saved: &T) -> Result<Self, Error> {
        if matches!(self.0.mode(), Mode::Checkpoint | Mode::Replay) {
            self.0.at_border(saved)?;
        }
        Ok(self)
    }

    /// Sends a message. Only for generated code, which ensures that the protocol allows it.
    #[doc(hidden)]
    pub fn send<T: Serialize + ?Sized>(mut self, to: &str, label: &str, payload: &T) -> Result<Self, Error> {
        self.0.send(to, label, payload)?;
        Ok(self)
    }

    /// Waits for the next message. Only for generated code.
    #[doc(hidden)]
    pub fn receive(mut self) -> Result<(Received, Self), Error> {
        let message = self.0.receive()?;
        let event = format!("{}?{}", message.from, message.label);
        Ok((Received { message, event }, self))
    }

    /// Returns the error for a [`state`](Self::state) that the generated code does not define.
    pub fn unknown_state(&self) -> Error {
        Error::Outdated {
            why: format!("it does not define the state `{}`, in which this process starts", self.state()),
        }
    }
}

/// A received message.
#[derive(Debug)]
pub struct Received {
    message: Message,
    event: String,
}

impl Received {
    /// Returns the event as `peer?label`, the notation of the protocol's state machine.
    pub fn event(&self) -> &str {
        &self.event
    }

    /// Deserializes the payload. A payload with several values is a tuple.
    pub fn decode<T: DeserializeOwned>(self) -> Result<T, Error> {
        self.message.decode()
    }

    /// Returns the error for a message that the generated code does not expect in this state.
    pub fn unexpected(&self) -> Error {
        Error::Outdated { why: format!("it does not expect the message `{}` in this state", self.event) }
    }
}
