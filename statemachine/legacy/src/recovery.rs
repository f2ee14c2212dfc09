//! Defines the data of a recovery, from failure to resume. Number 0 is the launch: a recovery to the start.
//!
//! A recovery is [`Gathering`] while positions of frozen roles are awaited, then [`Restoring`] while its decision is
//! carried out; in both it is open, and held by the session's phase. Afterwards it is a finished [`Recovery`].
//!
//! Invariants
//! * a decision never changes: a new failure opens a new recovery that supersedes it;
//! * roles that failed, and roles that a decision restarts and that have not acknowledged it, count as failed in the
//!   next recovery;
//! * no restarted role goes past its line before the session resumes.

use std::collections::BTreeMap;

use rekindle_model::ids::{EntryTime, Epoch, Incarnation, NodeId, RecoveryNumber};
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::explain::because;
use rekindle_protocol::recovery::line::RecoveryLine;
use rekindle_protocol::recovery::policy::FailureKind;
use serde::{Deserialize, Serialize};

use crate::command::FailureCause;
use crate::spec::Strategy;

/// The facts that are fixed when a recovery opens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// From 0, the launch, upwards.
    pub number: RecoveryNumber,
    /// The session's epoch since it was opened.
    pub epoch: Epoch,
    /// How far the restart budget widened it.
    pub scope: Scope,
    /// The roles that failed.
    pub failed: Vec<FailedRole>,
    /// The roles that were frozen, including the failed ones.
    pub frozen: Vec<RoleId>,
    /// The roles that a widened scope rolls back to their start, whether they failed or not.
    pub widened: Vec<RoleId>,
    /// When the reporter observed the failure.
    pub detected: EntryTime,
    /// When the failure was committed.
    pub opened: EntryTime,
    /// The leader that proposed the failure.
    pub opened_by: NodeId,
}

/// The position at which each role resumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The recovery line.
    pub line: RecoveryLine,
    /// When it was made.
    pub time: EntryTime,
    /// The leader that proposed the last position.
    pub by: NodeId,
    /// The work that each role loses.
    pub undone: Vec<RollbackLoss>,
}

/// The work that a recovery decision discards for one role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackLoss {
    /// Events that it has to do again.
    pub events: u64,
    /// Checkpoints past its position on the line.
    pub checkpoints: u64,
}

/// An open recovery that waits for the positions of frozen roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gathering {
    pub opening: Opening,
    /// Histories that are known so far, of failed and of frozen roles.
    pub(crate) positions: BTreeMap<RoleId, History>,
}

/// An open recovery whose decision, or a launch, is being carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoring {
    pub opening: Opening,
    /// The decision that is being carried out.
    pub decision: Decision,
    /// The roles that have reached their position on the line, with their latest acknowledgement.
    pub(crate) acknowledged: BTreeMap<RoleId, Acknowledged>,
}

/// The directive that an acknowledgement was for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Acknowledged {
    /// The directive with this revision.
    Order(u64),
    /// Any directive: acknowledgements in logs of format 1 have no revision.
    Unnamed,
}

/// A finished recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    pub opening: Opening,
    /// How it ended.
    pub ending: Ending,
}

/// How a recovery ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// Every role acknowledged, and the session resumed.
    Resumed {
        /// The decision that was carried out.
        decision: Decision,
        /// When the session ran again.
        time: EntryTime,
        /// The leader that proposed the last acknowledgement.
        by: NodeId,
    },
    /// A new failure opened another recovery in its place.
    Superseded {
        /// The decision, if one had been made.
        decision: Option<Decision>,
    },
    /// The session ended before it was carried out.
    Abandoned {
        /// The decision, if one had been made.
        decision: Option<Decision>,
    },
}

/// A role that failed, as a recovery counts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedRole {
    pub role: RoleId,
    /// How much was lost.
    pub kind: FailureKind,
    /// The observed cause.
    pub cause: FailureCause,
    pub incarnation: Incarnation,
}

/// How far the restart budget widens a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    /// The recovery line.
    Minimal,
    /// Every role in a failed role's row of the recovery table rolls back to its start, and the line follows from that.
    Affected,
    /// Every role rolls back to its start.
    All,
}

/// How far a recovery got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Waits for positions of frozen roles.
    Gathering,
    /// Decided, and being carried out.
    Restoring,
    /// Every role acknowledged, and the session resumed.
    Resumed,
    /// A new failure opened another recovery in its place.
    Superseded,
    /// The session ended before it was carried out.
    Abandoned,
}

/// A read-only view of a recovery, open or finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub opening: &'a Opening,
    /// How far it got.
    pub stage: Stage,
    /// The decision, once it is made.
    pub decision: Option<&'a Decision>,
    /// When the session ran again, and which leader proposed the last acknowledgement.
    pub resumed: Option<(EntryTime, NodeId)>,
    /// The session's strategy for choosing the roles to restart.
    pub strategy: Strategy,
}

impl Opening {
    /// Whether this role counts as failed.
    pub fn has_failed(&self, role: RoleId) -> bool {
        self.failed.iter().any(|failed| failed.role == role)
    }

    /// Whether this process counts as failed.
    pub(crate) fn counts(&self, role: RoleId, incarnation: Incarnation) -> bool {
        self.failed.iter().any(|failed| failed.role == role && failed.incarnation == incarnation)
    }
}

impl Decision {
    /// Whether it restarts this role.
    pub fn restarts(&self, role: RoleId) -> bool {
        self.line.roles.get(role.index()).is_some_and(|line| line.restarted)
    }
}

impl Gathering {
    /// Frozen roles whose positions are still awaited.
    pub fn awaited(&self) -> impl Iterator<Item = RoleId> + '_ {
        self.opening.frozen.iter().copied().filter(|role| !self.positions.contains_key(role))
    }
}

impl Restoring {
    /// Whether the role has reached its position on the line.
    pub(crate) fn has_restored(&self, role: RoleId) -> bool {
        self.acknowledged.contains_key(&role)
    }

    /// Whether the role has carried out the directive with this revision.
    pub(crate) fn has_acknowledged(&self, role: RoleId, revision: u64) -> bool {
        match self.acknowledged.get(&role) {
            Some(Acknowledged::Order(named)) => *named == revision,
            Some(Acknowledged::Unnamed) => true,
            None => false,
        }
    }
}

impl Recovery {
    fn decision(&self) -> Option<&Decision> {
        match &self.ending {
            Ending::Resumed { decision, .. } => Some(decision),
            Ending::Superseded { decision } | Ending::Abandoned { decision } => decision.as_ref(),
        }
    }
}

impl<'a> Record<'a> {
    pub(crate) fn gathering(open: &'a Gathering, strategy: Strategy) -> Self {
        Record { opening: &open.opening, stage: Stage::Gathering, decision: None, resumed: None, strategy }
    }

    pub(crate) fn restoring(open: &'a Restoring, strategy: Strategy) -> Self {
        let decision = Some(&open.decision);
        Record { opening: &open.opening, stage: Stage::Restoring, decision, resumed: None, strategy }
    }

    pub(crate) fn past(over: &'a Recovery, strategy: Strategy) -> Self {
        let (stage, resumed) = match &over.ending {
            Ending::Resumed { time, by, .. } => (Stage::Resumed, Some((*time, *by))),
            Ending::Superseded { .. } => (Stage::Superseded, None),
            Ending::Abandoned { .. } => (Stage::Abandoned, None),
        };
        Record { opening: &over.opening, stage, decision: over.decision(), resumed, strategy }
    }
}

impl Record<'_> {
    /// Whether the decision restarts this role.
    pub fn restarts(&self, role: RoleId) -> bool {
        self.decision.is_some_and(|decision| decision.restarts(role))
    }

    /// A clause that explains the role's position on the line; `None` before the decision.
    pub fn because(&self, role: RoleId, image: &Image) -> Option<String> {
        let line = self.decision?.line.roles.get(role.index())?;
        let who = match self.strategy {
            Strategy::Protocol => None,
            Strategy::OneForOne => Some(("one-for-one", "the failed role starts over")),
            Strategy::RestForOne => {
                Some(("rest-for-one", "the failed role and all roles declared after it start over"))
            }
            Strategy::AllForOne => Some(("all-for-one", "every role starts over")),
        };
        if let Some((name, who)) = who {
            return Some(format!("`recovery` of this session is `{name}`: {who}"));
        }
        if self.opening.widened.contains(&role) && !self.opening.has_failed(role) {
            let everyone = self.opening.scope == Scope::All;
            let who = if everyone { "every role starts" } else { "it may be affected and starts" };
            return Some(format!("there were too many failures, so {who} over"));
        }
        Some(because(role, line, image))
    }
}
