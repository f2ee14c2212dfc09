//! Defines what agents reported about roles: failure causes, reasons for blocking, and warnings.

use std::fmt;

use rekindle_model::cluster::limits as cluster_limits;
use rekindle_model::ids::AgentId;
use rekindle_model::printable::signal_name;
use serde::{Deserialize, Serialize};

use crate::command::waiting::WaitReason;
use crate::limits;
use crate::reasons::FailureReason;
use crate::spec::Rules;

/// A condition that may lead to a failure, or make one more expensive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Warning {
    /// A line from the worker is close to the length limit.
    LongLine {
        /// Its size.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// A checkpoint is close to the size limit.
    LargeCheckpoint {
        /// Its size.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// A checkpoint was not stored, so a failure rolls the role back to the previous one.
    NotStored {
        /// The reason.
        message: String,
    },
    /// The role continues, although a failure could now undo more of its checkpoints than the deployment allows,
    /// because other roles have not checkpointed for a long time.
    FarAhead {
        /// The number that the deployment allows.
        most: u64,
    },
    /// The role's host cannot enforce one of the deployment's resource limits.
    Unlimited {
        /// Which limit, and why.
        message: String,
    },
    /// After a recovery an external role was asked a different question, so its answers to the earlier one are not delivered.
    AnswersWithdrawn {
        /// Number of withdrawn messages.
        count: u64,
    },
}

/// Why a role is blocked by something outside its control.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hold {
    /// Waiting for the stable line to rise: the role has as many events past it as a recovery can analyze.
    Events,
    /// Waiting for the stable line to rise: its agent's capacity for retained messages is used up.
    Messages,
    /// Its host cannot start it yet.
    CannotStart {
        /// What is missing.
        message: String,
    },
    /// Its agent cannot reach a peer's agent.
    Unreachable {
        /// The peer's agent.
        agent: AgentId,
        /// That agent's `host:port`.
        address: String,
    },
    /// Waiting for an earlier process that does not exit although it was killed.
    Unkillable {
        /// Its process id.
        pid: u32,
    },
    /// Waiting for the stable line to rise: the limit on its recorded side effects is reached.
    Outside,
    /// Waiting for other roles.
    Others(WaitReason),
    /// Waiting for the cluster to have capacity for its checkpoints.
    Checkpoints,
}

/// The cause of a role's failure.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FailureCause {
    /// The process exited with this status in a state that is not final, or with a status other than 0.
    Exited {
        /// Exit status.
        status: i32,
    },
    /// A signal ended the process.
    Signalled {
        /// Signal number.
        signal: i32,
    },
    /// The role cannot run and a retry would not help; or this host cannot start it, and another should try.
    CannotRun {
        /// What is missing.
        message: String,
    },
    /// The worker violated the protocol and was stopped.
    Violation {
        /// Name of the state it was in.
        state: String,
        /// What the state allows, `peer!label`.
        expected: Vec<String>,
        /// The event that the worker attempted.
        got: String,
    },
    /// No protocol step within the stall timeout.
    Stalled {
        /// The timeout, in milliseconds.
        timeout_ms: u64,
    },
    /// Its agent is gone.
    SupervisorLost,
    /// A new recovery began before the role had acknowledged its restart in the previous one.
    Unfinished,
    /// The kernel killed it because there was no memory left.
    OutOfMemory,
    /// The worker showed no activity within the stall timeout.
    Silent {
        /// The timeout, in milliseconds.
        timeout_ms: u64,
        /// The events that it could have performed, as `peer!label`.
        next: Vec<String>,
    },
    /// An operator restarted it.
    Restarted,
    /// It is moving to another agent.
    Moved,
    /// The process could not start, because its checkpoint is missing from the blob store or corrupt.
    CheckpointLost {
        /// The checkpoint's position.
        position: u64,
        /// The details.
        message: String,
    },
    /// Its agent is alive, but did not report the role's position or acknowledge its restore in time.
    Late,
    /// The process could not start, because it had to replay events and its code has changed since.
    CodeChanged {
        /// The position from which it had to replay.
        position: u64,
    },
    /// The process exited with status 0 before it had finished the protocol.
    EndedEarly {
        /// The events that it could have performed, as `peer!label`.
        next: Vec<String>,
    },
}

impl FailureCause {
    /// A copy with texts truncated to [`cluster_limits::MESSAGE_BYTES`].
    pub(crate) fn bounded(&self) -> Self {
        match self {
            FailureCause::CannotRun { message } => FailureCause::CannotRun { message: cut(message) },
            FailureCause::Violation { state, expected, got } => FailureCause::Violation {
                state: cut(state),
                expected: expected.iter().take(limits::EXPECTED).map(|event| cut(event)).collect(),
                got: cut(got),
            },
            FailureCause::Silent { timeout_ms, next } => FailureCause::Silent {
                timeout_ms: *timeout_ms,
                next: next.iter().take(limits::EXPECTED).map(|event| cut(event)).collect(),
            },
            FailureCause::CheckpointLost { position, message } => {
                FailureCause::CheckpointLost { position: *position, message: cut(message) }
            }
            FailureCause::EndedEarly { next } => {
                FailureCause::EndedEarly { next: next.iter().take(limits::EXPECTED).map(|event| cut(event)).collect() }
            }
            other => other.clone(),
        }
    }

    /// The cause as a session under these rules stores it in a reason.
    pub(crate) fn describe(&self, rules: Rules) -> FailureReason {
        match self.clone() {
            FailureCause::Exited { status: 0 } => FailureReason::EndedEarly,
            FailureCause::Exited { status } => FailureReason::Exited { status },
            FailureCause::Signalled { signal } => match signal_name(signal).filter(|_| rules == Rules::Current) {
                Some(name) => FailureReason::NamedSignal { signal, name: name.to_owned() },
                None => FailureReason::Signalled { signal },
            },
            FailureCause::CannotRun { message } => FailureReason::CannotRun { message },
            FailureCause::Violation { state, expected, got } => {
                let expected = if expected.is_empty() { "nothing".to_owned() } else { expected.join(" or ") };
                FailureReason::Violation { state, expected, got }
            }
            FailureCause::Stalled { timeout_ms } => FailureReason::Stalled { timeout_ms },
            FailureCause::SupervisorLost => FailureReason::AgentLost,
            FailureCause::Unfinished => FailureReason::Unfinished,
            FailureCause::OutOfMemory => FailureReason::OutOfMemory,
            FailureCause::Silent { timeout_ms, next } => FailureReason::Silent { timeout_ms, next: next.join(" or ") },
            FailureCause::Restarted => FailureReason::Restarted,
            FailureCause::Moved => FailureReason::Moved,
            FailureCause::Late => FailureReason::Late,
            FailureCause::CheckpointLost { position, message } => FailureReason::CheckpointLost { position, message },
            FailureCause::EndedEarly { next } => FailureReason::EndedBefore { next: next.join(" or ") },
            FailureCause::CodeChanged { position } => FailureReason::CodeChanged { position },
        }
    }
}

impl Warning {
    /// A copy with texts truncated to [`cluster_limits::MESSAGE_BYTES`].
    pub(crate) fn bounded(&self) -> Self {
        match self {
            Warning::NotStored { message } => Warning::NotStored { message: cut(message) },
            Warning::Unlimited { message } => Warning::Unlimited { message: cut(message) },
            Warning::LongLine { .. }
            | Warning::LargeCheckpoint { .. }
            | Warning::FarAhead { .. }
            | Warning::AnswersWithdrawn { .. } => self.clone(),
        }
    }
}

impl Hold {
    /// Whether only a rise of the stable line ends it.
    pub fn is_at_limit(&self) -> bool {
        matches!(self, Hold::Events | Hold::Messages | Hold::Outside | Hold::Others(WaitReason::StableLine { .. }))
    }

    /// A copy with texts truncated to [`cluster_limits::MESSAGE_BYTES`].
    pub(crate) fn bounded(&self) -> Self {
        match self {
            Hold::CannotStart { message } => Hold::CannotStart { message: cut(message) },
            Hold::Unreachable { agent, address } => {
                Hold::Unreachable { agent: AgentId(cut(&agent.0)), address: cut(address) }
            }
            Hold::Events
            | Hold::Messages
            | Hold::Outside
            | Hold::Checkpoints
            | Hold::Unkillable { .. }
            | Hold::Others(_) => self.clone(),
        }
    }
}

/// Truncates a text to at most [`cluster_limits::MESSAGE_BYTES`].
fn cut(text: &str) -> String {
    let end = (0..=cluster_limits::MESSAGE_BYTES.min(text.len())).rev().find(|&end| text.is_char_boundary(end));
    text[..end.unwrap_or(0)].to_owned()
}

/// Reads after the name of a role: "role `B` exited with status 1".
impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.describe(Rules::Current).fmt(f)
    }
}
