//! What happened in a session, for those who watch it.

use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::FailureKind;
use serde::{Deserialize, Serialize};

use crate::command::{FailureCause, Hold, Outcome, ResumeFrom, Warning};
use crate::ids::{EntryTime, Generation, Incarnation, RecoveryNumber, SessionId};
use crate::shared::Shared;

/// A session event with the context needed to display it, even after its session is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmittedEvent {
    /// Where.
    pub session: SessionId,
    /// Which one of that name.
    pub generation: Generation,
    /// When that was started.
    pub started: EntryTime,
    pub(crate) image: Shared<Image>,
    /// What.
    pub event: SessionEvent,
}

impl EmittedEvent {
    /// The protocol of its session.
    pub fn image(&self) -> &Image {
        &self.image
    }
}

/// One thing that happened. Sequence numbers start at 1 and have no gaps; only the last events are remembered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionEvent {
    /// Its place in the session's story.
    pub sequence: u64,
    /// When.
    pub time: EntryTime,
    /// What.
    pub kind: SessionEventKind,
}

/// What can happen in a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEventKind {
    /// It was accepted and its launch began.
    Started,
    /// A role failed.
    RoleFailed {
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// How much was lost.
        kind: FailureKind,
        /// What was seen.
        cause: FailureCause,
        /// How many events it has done, as far as anybody can know.
        position: u64,
    },
    /// A recovery opened.
    RecoveryOpened {
        /// Its number; the record has the rest.
        recovery: RecoveryNumber,
    },
    /// The recovery line is known.
    Decided {
        /// Of which recovery.
        recovery: RecoveryNumber,
    },
    /// Every role runs (recovery 0: for the first time).
    Resumed {
        /// After which recovery.
        recovery: RecoveryNumber,
    },
    /// A worker exited in a final state.
    RoleDone {
        /// Who.
        role: RoleId,
        /// After how many events.
        position: u64,
    },
    /// It is over.
    Ended {
        /// How.
        outcome: Outcome,
        /// Why, if it did not complete.
        reason: Option<String>,
    },
    /// A role waits for something that is not its own.
    Held {
        /// Who.
        role: RoleId,
        /// Why.
        hold: Hold,
    },
    /// The stable line does not advance, although the roles make progress and checkpoint.
    StableLineStalled {
        /// Roles that can only begin anew. None: the others save where they cannot go on together.
        because: Vec<RoleId>,
    },
    /// The stderr tail of a failed process.
    StderrTail {
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// The end of it. Only the last ones of a session are remembered; of others it is empty.
        words: String,
    },
    /// A worker completed its last event, but did not exit with status 0.
    UncleanExit {
        /// Who.
        role: RoleId,
        /// How.
        fault: FailureCause,
    },
    /// It needs a decision of an operator.
    Paused {
        /// Why.
        reason: String,
    },
    /// An operator let it go on.
    Continued {
        /// From where.
        from: ResumeFrom,
    },
    /// A role waits no longer.
    Released {
        /// Who.
        role: RoleId,
    },
    /// Something may become a failure, or make one cost more.
    Warned {
        /// Whom it is about.
        role: RoleId,
        /// What.
        warning: Warning,
    },
}
