//! Defines the events of a session that watchers are shown.

use rekindle_model::ids::{EntryTime, Generation, Incarnation, RecoveryNumber, SessionId};
use rekindle_model::reply::Outcome;
use rekindle_model::shared::Shared;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::FailureKind;
use serde::{Deserialize, Serialize};

use crate::command::{FailureCause, Hold, ResumeFrom, Warning};
use crate::reasons::StopReason;

/// A session event with the context needed to display it, even after its session is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmittedEvent {
    pub session: SessionId,
    pub generation: Generation,
    /// When the session started.
    pub started: EntryTime,
    pub(crate) image: Shared<Image>,
    pub event: SessionEvent,
}

impl EmittedEvent {
    /// The protocol of its session.
    pub fn image(&self) -> &Image {
        &self.image
    }
}

/// An event of a session. Sequence numbers start at 1 and have no gaps; only the latest events are kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionEvent {
    /// The event's number within the session.
    pub sequence: u64,
    pub time: EntryTime,
    pub kind: SessionEventKind,
}

/// The kinds of session events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEventKind {
    /// The session was accepted and its launch began.
    Started,
    /// A role failed.
    RoleFailed {
        role: RoleId,
        incarnation: Incarnation,
        /// How much was lost.
        kind: FailureKind,
        /// The observed cause.
        cause: FailureCause,
        /// The number of events that it is known to have completed.
        position: u64,
    },
    /// A recovery opened.
    RecoveryOpened {
        /// Its number; the record has the rest.
        recovery: RecoveryNumber,
    },
    /// The recovery line is known.
    Decided {
        /// The recovery that was decided.
        recovery: RecoveryNumber,
    },
    /// Every role runs (recovery 0: for the first time).
    Resumed {
        /// The recovery that finished.
        recovery: RecoveryNumber,
    },
    /// A worker exited in a final state.
    RoleDone {
        role: RoleId,
        /// The role's final position.
        position: u64,
    },
    /// The session ended.
    Ended {
        outcome: Outcome,
        /// Why, if it did not complete.
        reason: Option<StopReason>,
    },
    /// A role is blocked by something outside its control.
    Held {
        /// The role that is held.
        role: RoleId,
        /// Why it is held.
        hold: Hold,
    },
    /// The stable line does not advance, although the roles make progress and checkpoint.
    StableLineStalled {
        /// The roles that can only restart from the beginning. If empty, the roles' checkpoints form no consistent
        /// line.
        because: Vec<RoleId>,
    },
    /// The stderr tail of a failed process.
    StderrTail {
        role: RoleId,
        incarnation: Incarnation,
        /// The end of the process's standard error. Only a session's latest tails are kept; older ones are empty.
        words: String,
    },
    /// A worker completed its last event, but did not exit with status 0.
    UncleanExit {
        role: RoleId,
        /// How the process exited.
        fault: FailureCause,
    },
    /// The session needs an operator's decision.
    Paused {
        /// Why the session was paused.
        reason: StopReason,
    },
    /// An operator resumed the session.
    Continued {
        /// Where the session resumed from.
        from: ResumeFrom,
    },
    /// A role is no longer blocked.
    Released {
        /// The role concerned.
        role: RoleId,
    },
    /// A condition may lead to a failure, or make one more expensive.
    Warned {
        /// The role that the warning is about.
        role: RoleId,
        warning: Warning,
    },
}
