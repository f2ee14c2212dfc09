//! The input and output of the recovery line computation: a run at the moment of a failure, and each role's resulting
//! position with its cause.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::counts::Counts;
use crate::history::{Base, History};
use crate::image::{Image, RoleId, StateId};
use crate::recovery::policy::{FailureKind, Mode, Retention};

/// One run at the moment of a failure: the input of [`recovery_line`](crate::recovery::line::recovery_line).
///
/// The positions need not be consistent with each other: after the loss of an agent, a role is at the position that a
/// surviving record proves, and a peer that received more from it holds an orphan message.
#[derive(Clone, Debug)]
pub struct Run<'a> {
    /// The protocol.
    pub image: &'a Image,
    /// How messages are retained.
    pub retention: Retention,
    /// One per role, in the order of [`Image::roles`]. `None` for a role that the recovery table's row marks as
    /// unaffected: it is neither queried nor rolled back, and its channels impose no constraints. That is valid only
    /// while the row's assumptions hold: every failure is of kind `worker`, and nothing is [`Lost`].
    pub roles: Vec<Option<RoleRun>>,
}

/// One role's input to the computation.
#[derive(Clone, Debug)]
pub struct RoleRun {
    /// Its events up to its current position. All roles of a run have a base in the same cut, in which nothing is in
    /// transit: the start, or a stable line.
    pub history: History,
    /// Its recovery mode.
    pub mode: Mode,
    /// Positions of stored checkpoints, each at most the current position. Used by `checkpoint` and `replay` only. The base
    /// of the history counts as one, whether it is in the set or not.
    pub checkpoints: BTreeSet<u64>,
    /// Whether the role is stateless at borders, so that each border counts as a stored checkpoint.
    pub fresh_at_borders: bool,
    /// How it failed, if it did.
    pub failed: Option<FailureKind>,
    /// The messages lost in earlier recoveries: [`RoleLine::lost`] of the last one, or the default.
    pub lost: Lost,
}

/// Messages that a role's agent no longer holds, because an earlier failure of kind `supervisor` or `host` destroyed
/// its store.
///
/// Later failures may need to deliver them again, long after the one that lost them, so they are part of what a session
/// must remember.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lost {
    /// Messages to each peer up to this index are gone from this role's disk. Matters under `durable` only.
    pub sent: Counts,
    /// Messages from each peer up to this index are gone from the store of this role's agent.
    pub received: Counts,
}

impl Lost {
    /// Whether nothing is lost.
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.received.is_empty()
    }

    /// A copy without the messages before `base`, which are never needed again.
    #[must_use]
    pub fn since(&self, base: &Base) -> Self {
        let later = |lost: &Counts, before: &Counts| {
            lost.iter().filter(|(peer, index)| *index > before.get(*peer)).collect::<Counts>()
        };
        Lost { sent: later(&self.sent, &base.sent), received: later(&self.received, &base.received) }
    }
}

/// The roles that roll back, with their positions and causes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryLine {
    /// One per role, in the order of [`Image::roles`].
    pub roles: Vec<RoleLine>,
    /// Everything in transit at the line between queried roles, ordered by sender, receiver, index.
    pub in_transit: Vec<InTransit>,
}

/// The result for one role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleLine {
    /// Its position after recovery; `None` for a role that was not queried and stays where it is.
    pub position: Option<u64>,
    /// The state of its machine at that position.
    pub state: Option<StateId>,
    /// Whether its worker is restarted.
    pub restarted: bool,
    /// The base from which the worker runs again: the position itself, or in mode `replay` the start or the latest
    /// checkpoint from which the position can be replayed. The position for a role that is not restarted.
    pub base: u64,
    /// Per peer: how many of the first `position` events are sends to it. Empty for a role that was not queried.
    pub sent: Counts,
    /// Per peer: how many of the first `position` events are receives from it. Empty for a role that was not queried.
    pub received: Counts,
    /// The lost messages, to be passed to the session's next recovery. Empty for a role that was not queried.
    pub lost: Lost,
    /// The cause of its position.
    pub cause: Cause,
}

/// A message that is sent but not received at a cut.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InTransit {
    /// Sender.
    pub from: RoleId,
    /// Receiver.
    pub to: RoleId,
    /// 1 for the first message of the channel.
    pub index: u64,
    /// Its label.
    pub label: String,
}

/// The cause of a role's position on the line: the last constraint that moved it, or why none did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The recovery table's row marks the role as unaffected by this failure.
    NotConcerned,
    /// Queried, but nothing that it received is undone, and nothing that it sent is lost.
    NothingUndone,
    /// It failed itself, and this is its latest recovery point.
    Failed {
        /// How it failed.
        kind: FailureKind,
        /// Its recovery mode.
        mode: Mode,
    },
    /// It received a message whose send is rolled back.
    Orphan {
        /// The sender.
        from: RoleId,
        /// Index on the channel, from 1.
        index: u64,
        /// Its label.
        label: String,
        /// Where the sender resumes.
        sender_at: u64,
    },
    /// A message that it sent is lost and must be sent again.
    Lost {
        /// The receiver.
        to: RoleId,
        /// Index on the channel, from 1.
        index: u64,
        /// Its label.
        label: String,
        /// `true` if the receiver failed; `false` if it was only rolled back, which also discards its mailbox.
        receiver_failed: bool,
        /// Whether the receiver had received it, and is now rolled back to before that.
        consumed: bool,
        /// Whether an earlier failure of the session destroyed its retained copy.
        earlier: bool,
        /// The session's retention.
        retention: Retention,
    },
}

/// Why a run has no recovery line: it is not a run of its protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RunError {
    /// The run does not have one entry per role of the protocol.
    #[error("the run has {found} roles, the protocol has {expected}")]
    RoleCount {
        /// Roles of the protocol.
        expected: usize,
        /// Entries of the run.
        found: usize,
    },
    /// An event of a role is not an edge of its machine.
    #[error("the history of role {} is no path of its machine: event {} does not exist there", .role.0, .position + 1)]
    NotAPath {
        /// The role.
        role: RoleId,
        /// Events that precede the wrong one.
        position: u64,
    },
    /// A checkpoint lies past the end of the role's history.
    #[error("role {} has a checkpoint at {checkpoint}, past its position {position}", .role.0)]
    CheckpointPastEnd {
        /// The role.
        role: RoleId,
        /// The checkpoint.
        checkpoint: u64,
        /// The role's position.
        position: u64,
    },
    /// The histories of two roles do not begin in the same cut, or something is in transit there.
    #[error("before its known events role {} has sent {sent} messages to role {}, which has received {received}", .from.0, .to.0)]
    Bases {
        /// The sender.
        from: RoleId,
        /// The receiver.
        to: RoleId,
        /// Messages sent before the sender's base.
        sent: u64,
        /// Messages received before the receiver's base.
        received: u64,
    },
}
