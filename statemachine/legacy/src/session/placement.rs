//! Records where a role's data is, and the state of its move to another agent.

use std::collections::BTreeMap;

use rekindle_model::ids::{AgentId, Incarnation, StoreId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolePlacement {
    /// The disk that holds the role's events and messages, under retention `durable`. Only the agent with that disk
    /// runs the role, until the disk is lost or a transfer is committed.
    pub(crate) home: Option<Home>,
    /// The role's position when it was placed on its current agent.
    pub(crate) arrival_position: u64,
    /// The role's first incarnation on its current agent, if it came from another agent that has its messages.
    pub(crate) arrival_incarnation: Incarnation,
    /// The agent that the role has left. It keeps the role's messages until the next agent has fetched them.
    pub(crate) former: Option<AgentId>,
    /// Whether the role runs on an agent without its preferred label. It moves as soon as a preferred agent has
    /// capacity.
    pub(crate) misplaced: bool,
    /// A requested move or restart, which happens at the next position where no work is repeated.
    pub(crate) moving: Option<PendingMove>,
    /// Agents that may still have a process of the role, each with the revision of the last order under which it could.
    /// The role is not placed again until each has confirmed that it has none, or has lost its lease.
    pub(crate) pending_releases: BTreeMap<AgentId, u64>,
}

impl RolePlacement {
    /// The placement of a role that has not run anywhere.
    pub(crate) fn new() -> Self {
        RolePlacement {
            home: None,
            arrival_position: 0,
            arrival_incarnation: Incarnation(0),
            former: None,
            misplaced: false,
            moving: None,
            pending_releases: BTreeMap::new(),
        }
    }

    /// Whether a move or planned restart is pending.
    pub fn has_pending_move(&self) -> bool {
        self.moving.is_some()
    }

    /// Whether the pending move is only a restart on the same agent.
    pub fn has_pending_restart(&self) -> bool {
        self.moving.as_ref().is_some_and(PendingMove::is_restart)
    }

    /// Whether the role has left an agent whose disk is still its home.
    pub(crate) fn is_in_transfer(&self) -> bool {
        self.home.is_some() && self.former.is_some()
    }

    /// The agents that may still have a process of the role, and must release it before it is placed again.
    pub fn agents_pending_release(&self) -> impl Iterator<Item = &AgentId> {
        self.pending_releases.keys()
    }
}

/// The disk of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Home {
    pub(crate) agent: AgentId,
    pub(crate) store: StoreId,
}

/// A requested move or planned restart of a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingMove {
    /// The destination; any other agent if `None`.
    pub(crate) to: Option<AgentId>,
    /// Without `to`: only a preferred agent is acceptable. With `to`: the role restarts on its current agent.
    pub(crate) only_better: bool,
}

impl PendingMove {
    /// A restart on the role's current agent.
    pub(crate) fn restart_on(current: AgentId) -> Self {
        PendingMove { to: Some(current), only_better: true }
    }

    pub(crate) fn is_restart(&self) -> bool {
        self.to.is_some() && self.only_better
    }
}
