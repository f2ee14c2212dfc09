//! Defines the error with which the state machine refuses a command, and the outcomes of ended sessions.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{AgentId, Generation, Incarnation, ProtocolId, RecoveryNumber, SessionId, TokenName};
use crate::reply::Refusal;
use crate::reply::reasons::{InvalidReason, Quantity};

/// How a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Outcome {
    /// Every role is done.
    Completed,
    /// It could not continue.
    Failed,
    /// A client cancelled it.
    Cancelled,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Outcome::Completed => "has completed",
            Outcome::Failed => "has failed",
            Outcome::Cancelled => "was cancelled",
        })
    }
}

/// The reason for the end of a deployment session. Only `stored` is kept in a snapshot.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
#[serde(from = "String")]
pub struct Quoted {
    pub stored: String,
    #[serde(skip)]
    pub shown: String,
}

impl From<String> for Quoted {
    fn from(stored: String) -> Self {
        Quoted { shown: stored.clone(), stored }
    }
}

impl PartialEq for Quoted {
    fn eq(&self, other: &Self) -> bool {
        self.stored == other.stored
    }
}

/// Why a command was rejected. A rejection is committed like any other reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// No such session.
    #[error("no session `{0}`")]
    UnknownSession(SessionId),
    /// A different session with that id exists.
    #[error("session `{0}` already exists, with another protocol or deployment")]
    SessionExists(SessionId),
    /// No such protocol.
    #[error("no protocol `{0}`")]
    UnknownProtocol(ProtocolId),
    /// No such role in the session's protocol.
    #[error("session `{session}` has no role number {role}")]
    UnknownRole {
        /// The session.
        session: SessionId,
        /// The role.
        role: u16,
    },
    /// The agent is not registered under this instance, so its lease has ended.
    #[error("agent `{0}` holds no lease")]
    UnknownAgent(AgentId),
    /// The report comes from a process that has been replaced.
    #[error("incarnation {named} of the role is stale, {current} is current")]
    StaleIncarnation {
        /// The role's current incarnation.
        current: Incarnation,
        /// The incarnation in the report.
        named: Incarnation,
    },
    /// The report is about a recovery that is not the open one.
    #[error("recovery {named} is not open")]
    StaleRecovery {
        /// The recovery in the report.
        named: RecoveryNumber,
    },
    /// The session has ended.
    #[error("session `{0}` has ended")]
    SessionEnded(SessionId),
    /// The command is malformed.
    #[error("invalid: {0}")]
    Invalid(InvalidReason),
    /// A limit is reached.
    #[error("limit reached: {what} is limited to {limit}")]
    Limit {
        /// What is limited.
        what: Quantity,
        /// The limit.
        limit: u64,
    },
    /// A session with that name has ended and has not been deleted.
    #[error(
        "session `{session}` {outcome}{}, and its name is taken until it is deleted: delete it, or choose another \
         name",
        .reason.as_ref().map_or_default(|reason| format!(" ({})", reason.shown))
    )]
    NameTaken {
        /// The name.
        session: SessionId,
        /// How the session ended.
        outcome: Outcome,
        /// Why, if it did not complete.
        reason: Option<Box<Quoted>>,
    },
    /// The command is about another session with the same name.
    #[error("generation {named} of session `{session}` is stale, generation {current} is current")]
    StaleGeneration {
        /// The name.
        session: SessionId,
        /// The generation of the session that has the name.
        current: Generation,
        /// The generation in the command.
        named: Generation,
    },
    /// The report is about a directive that has been superseded.
    #[error("directive {named} is stale, {current} is current")]
    StaleOrder {
        /// The latest revision.
        current: u64,
        /// The revision in the report.
        named: u64,
    },
    /// The report comes from a process that is being replaced, and no longer counts.
    #[error("role `{role}` is being restarted")]
    BeingReplaced {
        /// Its role, by name.
        role: String,
    },
    /// Only a session that has ended can be deleted.
    #[error("session `{0}` has not ended: cancel it first")]
    SessionNotEnded(SessionId),
    /// Only a protocol that no session uses can be deleted.
    #[error("protocol `{protocol}` is used by session `{session}`: delete that first")]
    ProtocolInUse {
        /// The protocol.
        protocol: ProtocolId,
        /// A session that uses it; there may be others.
        session: SessionId,
    },
    /// Only a paused session can be resumed.
    #[error("session `{0}` is not paused")]
    NotPaused(SessionId),
    /// No other agent can take the role.
    #[error("no other agent can run role `{role}`")]
    NoOtherAgent {
        /// The role's name.
        role: String,
    },
    /// The session is busy with a recovery.
    #[error("session `{0}` is being recovered: retry once it is running")]
    Recovering(SessionId),
    /// A token of that name exists.
    #[error("token `{0}` already exists: revoke it first, or choose another name")]
    TokenExists(TokenName),
    /// An output arrived before its predecessor, which may still be in flight.
    #[error("received output {named}, expected output {next}")]
    Early {
        /// The expected number.
        next: u64,
        /// The number in the report.
        named: u64,
    },
    /// No such token.
    #[error("no token `{0}`")]
    UnknownToken(TokenName),
    #[error(transparent)]
    Refused(Refusal),
}

impl Rejection {
    /// Rejects a malformed command.
    pub fn invalid(reason: impl Into<InvalidReason>) -> Self {
        Rejection::Invalid(reason.into())
    }

    /// A limit is reached.
    pub fn limit(what: impl Into<Quantity>, limit: usize) -> Self {
        Rejection::Limit { what: what.into(), limit: limit as u64 }
    }

    /// Whether the rejection only means that the state changed while a report was in flight.
    pub fn is_stale(&self) -> bool {
        match self {
            Rejection::UnknownSession(_)
            | Rejection::UnknownAgent(_)
            | Rejection::StaleIncarnation { .. }
            | Rejection::StaleRecovery { .. }
            | Rejection::StaleGeneration { .. }
            | Rejection::StaleOrder { .. }
            | Rejection::BeingReplaced { .. }
            | Rejection::Recovering(_)
            | Rejection::NoOtherAgent { .. }
            | Rejection::SessionEnded(_) => true,
            Rejection::SessionExists(_)
            | Rejection::UnknownProtocol(_)
            | Rejection::UnknownRole { .. }
            | Rejection::Invalid(_)
            | Rejection::Limit { .. }
            | Rejection::NameTaken { .. }
            | Rejection::SessionNotEnded(_)
            | Rejection::NotPaused(_)
            | Rejection::TokenExists(_)
            | Rejection::Early { .. }
            | Rejection::UnknownToken(_)
            | Rejection::Refused(_)
            | Rejection::ProtocolInUse { .. } => false,
        }
    }
}
