//! Defines, reads and writes the JSON lines that a worker exchanges with its agent.

use std::io::{BufRead, Read, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::message::Message;
use crate::start::Start;
use crate::{Error, json};

/// Larger than any line from an agent, which may carry a line that a worker wrote, of at most 64 MiB.
const MAX_LINE_BYTES: u64 = 72 << 20;

/// Bytes of a bad line that an error shows.
const SHOWN: usize = 200;

/// A line from the agent.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum Incoming {
    /// The first line.
    Start(Start),
    /// The answer to `receive`.
    Message(Message),
    /// A checkpoint has been stored.
    Stored {
        /// The checkpoint's position.
        position: u64,
    },
    /// A checkpoint will not be stored.
    Refused {
        /// The checkpoint's position.
        position: u64,
    },
    /// The answer to `border`.
    Border {
        /// Whether to save the state here.
        save: bool,
        /// The role is about to move, so the worker must send `border` again after saving.
        #[serde(default)]
        again: bool,
    },
    /// The answer to `step`.
    Step {
        /// The step's recorded state.
        state: StepState,
        /// The step's result, if it is done.
        #[serde(default)]
        result: Value,
    },
    /// The answer to `result`.
    Remembered {},
    /// The worker must exit.
    Stop {
        /// The human-readable reason.
        why: String,
    },
    /// A type that this version does not know: ignored.
    #[serde(other)]
    Unknown,
}

/// The recorded state of a step.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StepState {
    New,
    Unknown,
    Done,
}

/// A line to the agent.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum Outgoing<'a, T: ?Sized = ()> {
    /// Sends a message.
    Send {
        /// The receiving role.
        to: &'a str,
        /// The message's label.
        label: &'a str,
        /// Any JSON value.
        payload: &'a T,
    },
    /// Asks for the next message.
    Receive {
        /// Accept a message only from this peer.
        #[serde(skip_serializing_if = "Option::is_none")]
        from: Option<&'a str>,
    },
    /// Saves the state.
    Checkpoint {
        /// Any JSON value.
        data: &'a T,
    },
    /// Saves the state that is in a file.
    #[serde(rename = "checkpoint")]
    CheckpointFile {
        /// Its path.
        path: &'a Path,
    },
    /// Asks whether to save the state at this border.
    Border,
    /// Asks whether to do a step.
    Step {
        /// The step's key.
        key: &'a str,
        /// Whether the step is safe to repeat.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        idempotent: bool,
    },
    /// Records a step's result.
    Result {
        /// The step's key.
        key: &'a str,
        /// Any JSON value.
        data: &'a T,
    },
    /// Emits an output.
    Output {
        /// Any JSON value.
        data: &'a T,
    },
    /// Publishes a value that clients can query.
    Publish {
        /// Any JSON value.
        data: &'a T,
    },
    /// A line for the log.
    Log {
        /// The line.
        text: &'a str,
    },
    /// A heartbeat.
    Alive,
}

/// Reads the next line that is not empty.
pub(crate) fn read(reader: &mut impl BufRead) -> Result<Incoming, Error> {
    let mut line = Vec::new();
    loop {
        line.clear();
        reader.by_ref().take(MAX_LINE_BYTES + 1).read_until(b'\n', &mut line)?;
        if line.len() as u64 > MAX_LINE_BYTES {
            return Err(bad_line(&line, "longer than 72 MiB"));
        }
        // A line without a newline means that the agent exited while writing it.
        if line.last() != Some(&b'\n') {
            return Err(Error::Closed);
        }
        if !line.trim_ascii().is_empty() {
            return serde_json::from_slice(&line).map_err(|error| bad_line(&line, &error.to_string()));
        }
    }
}

/// Encodes a line, including its newline. Fails if its value would not survive a round trip.
pub(crate) fn encode<T: Serialize + ?Sized>(line: &Outgoing<'_, T>) -> Result<Vec<u8>, serde_json::Error> {
    match line {
        Outgoing::Send { payload: data, .. } | Outgoing::Checkpoint { data } | Outgoing::Result { data, .. } => {
            json::check_readable(data)?;
        }
        Outgoing::Output { data } | Outgoing::Publish { data } => json::check_output(data)?,
        _ => {}
    }
    let mut bytes = json::to_vec(line)?;
    bytes.push(b'\n');
    Ok(bytes)
}

/// Writes and flushes a line, because the agent may be waiting for it.
pub(crate) fn write(writer: &mut impl Write, line: &[u8]) -> Result<(), Error> {
    writer.write_all(line)?;
    writer.flush()?;
    Ok(())
}

fn bad_line(line: &[u8], reason: &str) -> Error {
    let shown = line.get(..SHOWN).unwrap_or(line);
    Error::BadLine { line: String::from_utf8_lossy(shown).trim_end().to_owned(), reason: reason.to_owned() }
}
