//! Defines the replies that the state machine returns for the commands in the log.

pub mod encoding;
mod engine;
pub mod reasons;
mod rejection;

use serde::{Deserialize, Serialize};

pub use self::engine::{Refusal, Reply};
pub use self::rejection::{Outcome, Quoted, Rejection};
use crate::ids::ProtocolId;

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryReply {
    /// The command succeeded, with nothing to return.
    Done,
    /// The protocol is registered under this id.
    Protocol(ProtocolId),
    /// The command was rejected; this is final.
    Rejected(Rejection),
    /// The requested session is already running.
    AlreadyRunning,
    /// The recorded status of a step.
    Step(Step),
    /// Nothing was started: the session is paused, and has adopted the new settings for its workers.
    SpecUpdated,
    Engine(Reply),
    /// The reply to each member of a batch.
    Batch(Vec<EntryReply>),
}

/// The recorded status of a step that a worker is about to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// It has not been started.
    New,
    /// It was started, and no result was recorded.
    Unknown,
    /// It finished with this result, as JSON text.
    Done(Vec<u8>),
}
