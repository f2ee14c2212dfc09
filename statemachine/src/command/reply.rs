//! The answers to commands.

use serde::{Deserialize, Serialize};

use super::rejection::Rejection;
use crate::apps::command::AppReply;
use crate::ids::ProtocolId;

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Done; there is nothing to say.
    Done,
    /// The protocol is known under this id.
    Protocol(ProtocolId),
    /// Refused; final.
    Rejected(Rejection),
    /// There is nothing to start: the session runs already, as asked for.
    AlreadyRunning,
    /// What is known of a step.
    Step(Step),
    /// Nothing was started: the session is paused, and has adopted the new settings for its workers.
    SpecUpdated,
    App(AppReply),
}

/// What is known of a step when a worker is about to do it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Nobody has begun it.
    New,
    /// It was begun, and nobody has said what came of it.
    Unknown,
    /// It was done, with this result: JSON text.
    Done(Vec<u8>),
}
