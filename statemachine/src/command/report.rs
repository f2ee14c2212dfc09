//! What local supervisors report of roles: why one failed, what it waits for, what may become a failure.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::AgentId;
use crate::limits;
use crate::spec::Rules;
use crate::waiting::WaitReason;

/// What may become a failure, or make one cost more.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Warning {
    /// A line of the worker is nearly as long as one may be.
    LongLine {
        /// Its size.
        bytes: u64,
        /// Most that is taken.
        limit: u64,
    },
    /// A checkpoint is nearly as large as one may be.
    LargeCheckpoint {
        /// Its size.
        bytes: u64,
        /// Most that is stored.
        limit: u64,
    },
    /// A checkpoint is not stored: a failure sends the role back to the one before.
    NotStored {
        /// Why, in words.
        message: String,
    },
    /// It goes on, though a failure may now take more saved states from it than the deployment allows: others have not saved theirs
    /// for long.
    FarAhead {
        /// How many it allows.
        most: u64,
    },
    /// Its host cannot keep it to a limit of the deployment.
    Unlimited {
        /// Which, and why, in words.
        message: String,
    },
    /// After a recovery an external role was asked a different question, so its answers to the earlier one are not delivered.
    AnswersWithdrawn {
        /// Number of withdrawn messages.
        count: u64,
    },
}

/// What a role waits for, if that is not its own business.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hold {
    /// For the stable line to rise: it has done as many events since as a recovery can look at.
    Events,
    /// For the stable line to rise: as many messages are kept for it as its local supervisor has room for.
    Messages,
    /// For its host to be able to start it.
    CannotStart {
        /// What is missing, in words.
        message: String,
    },
    /// For its local supervisor to reach the one of a peer.
    Unreachable {
        /// Who runs the peer.
        agent: AgentId,
        /// Where it is looked for, `host:port`.
        address: String,
    },
    /// For an earlier process to end, which the kernel does not let die.
    Unkillable {
        /// Its process id.
        pid: u32,
    },
    /// For the stable line to rise: as much is remembered of what it did outside as there is room for.
    Outside,
    /// For other roles.
    Others(WaitReason),
    /// For the cluster to have room for its checkpoints.
    Checkpoints,
}

/// What a local supervisor saw.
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
    /// It cannot go on, and trying again would not help; or its host cannot start it, and another one is to try.
    CannotRun {
        /// What is missing, in words.
        message: String,
    },
    /// The worker left the protocol and was stopped.
    Violation {
        /// Name of the state it was in.
        state: String,
        /// What the state allows, `peer!label`.
        expected: Vec<String>,
        /// What came.
        got: String,
    },
    /// No protocol step within the stall timeout.
    Stalled {
        /// The timeout, in milliseconds.
        timeout_ms: u64,
    },
    /// Its local supervisor is gone.
    SupervisorLost,
    /// Another recovery found it unfinished: failed or restarted before, and not acknowledged.
    Unfinished,
    /// The kernel killed it because there was no memory left.
    OutOfMemory,
    /// Nothing was heard of it within the stall timeout.
    Silent {
        /// The timeout, in milliseconds.
        timeout_ms: u64,
        /// What it could have done, `peer!label`.
        next: Vec<String>,
    },
    /// An operator had it started anew.
    Restarted,
    /// It left its local supervisor, which is to run it no more.
    Moved,
    /// Its process could not begin: the state that it was to go on from is missing in its blob store, or damaged.
    CheckpointLost {
        /// Where that was saved.
        position: u64,
        /// What was found, in words.
        message: String,
    },
    /// Its local supervisor lives, and did not say in time where it stands, or that it is where it is to be.
    Late,
    /// Its process could not begin: it was to repeat what the worker did from there on, and the files of its code have changed since.
    CodeChanged {
        /// Where it was to begin.
        position: u64,
    },
    /// The process exited with status 0, and had more to do.
    EndedEarly {
        /// What it could have done, `peer!label`.
        next: Vec<String>,
    },
}

impl FailureCause {
    /// The same with texts cut to [`limits::MESSAGE_BYTES`].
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

    /// The text that a session under these rules stores for the cause. Like `Display`, it follows the name of a role.
    pub(crate) fn describe(&self, rules: Rules) -> String {
        match (self, rules) {
            (FailureCause::Signalled { signal }, Rules::Current) => {
                let name = signal_name(*signal).map(|name| format!(" ({name})"));
                format!("{self}{}", name.unwrap_or_default())
            }
            _ => self.to_string(),
        }
    }
}

/// The signals that end processes in practice, as numbered on Linux.
pub fn signal_name(signal: i32) -> Option<&'static str> {
    Some(match signal {
        1 => "SIGHUP",
        2 => "SIGINT",
        3 => "SIGQUIT",
        4 => "SIGILL",
        6 => "SIGABRT",
        7 => "SIGBUS",
        8 => "SIGFPE",
        9 => "SIGKILL",
        11 => "SIGSEGV",
        13 => "SIGPIPE",
        15 => "SIGTERM",
        24 => "SIGXCPU",
        25 => "SIGXFSZ",
        31 => "SIGSYS",
        _ => return None,
    })
}

impl Warning {
    /// The same with texts cut to [`limits::MESSAGE_BYTES`].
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

    /// The same with texts cut to [`limits::MESSAGE_BYTES`].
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

/// The beginning of a text, [`limits::MESSAGE_BYTES`] at most.
fn cut(text: &str) -> String {
    let end = (0..=limits::MESSAGE_BYTES.min(text.len())).rev().find(|&end| text.is_char_boundary(end));
    text[..end.unwrap_or(0)].to_owned()
}

/// The last [`limits::MESSAGE_BYTES`] of a text, at most.
pub fn truncate_front(text: &str) -> String {
    let start = text.len().saturating_sub(limits::MESSAGE_BYTES);
    let start = (start..=text.len()).find(|&start| text.is_char_boundary(start));
    text[start.unwrap_or(text.len())..].to_owned()
}

/// Reads after the name of a role: "role `B` exited with status 1".
impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FailureCause::Exited { status: 0 } => f.write_str("exited with status 0 before it was done"),
            FailureCause::Exited { status } => write!(f, "exited with status {status}"),
            FailureCause::Signalled { signal } => write!(f, "was ended by signal {signal}"),
            FailureCause::CannotRun { message } => write!(f, "cannot run: {message}"),
            FailureCause::Violation { state, expected, got } => {
                let expected = if expected.is_empty() { "nothing".to_owned() } else { expected.join(" or ") };
                write!(f, "left the protocol in state `{state}`: expected {expected}, got {got}")
            }
            FailureCause::Stalled { timeout_ms } => write!(f, "made no step within {timeout_ms} ms"),
            FailureCause::SupervisorLost => f.write_str("lost its local supervisor"),
            FailureCause::Unfinished => f.write_str("had not come back from the recovery before"),
            FailureCause::OutOfMemory => f.write_str("was killed because there was no memory left"),
            FailureCause::Silent { timeout_ms, next } => {
                write!(f, "was silent for {timeout_ms} ms, and could have done {}", next.join(" or "))
            }
            FailureCause::Restarted => f.write_str("was started anew by an operator"),
            FailureCause::Moved => f.write_str("left its local supervisor"),
            FailureCause::Late => f.write_str("has a local supervisor that did not answer in time"),
            FailureCause::CheckpointLost { position, message } => {
                write!(f, "cannot go on from its checkpoint at {position}: {message}")
            }
            FailureCause::EndedEarly { next } => {
                write!(f, "exited with status 0 before it was done: expected {}", next.join(" or "))
            }
            FailureCause::CodeChanged { position } => {
                write!(f, "runs other code now, which cannot repeat what was done from {position} on")
            }
        }
    }
}
