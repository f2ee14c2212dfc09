//! The answers to the leader's queries about sessions and agents.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;

use crate::cluster::agents::Agent;
use crate::cluster::leases::Duty;
use crate::deployment::index::AgentGroup;
use crate::ids::{AgentId, AgentInstance, EntryTime, Generation, Incarnation, RecoveryNumber, SessionId, StoreId};

/// Why an agent does not take a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The role is pinned to another agent.
    Another,
    /// The agent is cordoned or draining.
    TakesNone(Duty),
    /// The agent is reserved for other namespaces.
    Reserved,
    /// The agent lacks this label.
    Lacks(String),
    /// The agent keeps no messages on disk.
    NoDisk,
    /// The agent is at its capacity.
    Full(u32),
}

impl Refusal {
    pub(crate) fn of(agent: &Agent, duty: Duty, load: u64, group: &AgentGroup) -> Option<Self> {
        if duty != Duty::Open {
            Some(Refusal::TakesNone(duty))
        } else if !agent.traits.serves(group.namespace.as_deref()) {
            Some(Refusal::Reserved)
        } else if let Some(label) = group.label.as_ref().filter(|label| !agent.traits.labels.contains(*label)) {
            Some(Refusal::Lacks(label.clone()))
        } else if group.disk && agent.store == StoreId::NONE {
            Some(Refusal::NoDisk)
        } else {
            agent.traits.capacity.filter(|capacity| load >= u64::from(*capacity)).map(Refusal::Full)
        }
    }
}

/// The progress of each role that is stored on an agent's disk.
pub type DiskProgress = BTreeMap<(SessionId, Generation, RoleId), RoleProgress>;

/// A role's progress. Further progress compares as greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoleProgress {
    /// The role's last incarnation.
    pub incarnation: Incarnation,
    /// The number of events that it had completed.
    pub position: u64,
}

/// A response that an open recovery awaits from an agent. The leader expires the agent if it takes too long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwaitedAck {
    /// The agent that must respond.
    pub agent: AgentId,
    pub instance: AgentInstance,
    pub session: SessionId,
    pub generation: Generation,
    pub recovery: RecoveryNumber,
    /// The revision of the directive that asks for it.
    pub revision: u64,
    /// The roles that it concerns.
    pub roles: Vec<RoleId>,
    pub what: AckKind,
    /// Entry time at which it was first asked for.
    pub since: EntryTime,
    /// How long the session waits for an agent that is silent, in milliseconds.
    pub lost_after_ms: u64,
}

/// The kind of response that a recovery awaits from an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AckKind {
    /// The positions of frozen roles.
    Positions,
    /// Confirmation that a restore directive was carried out.
    Acknowledgements,
    /// Confirmation that the agent has no process left of a role that has moved away.
    Release,
}
