//! Describes the responses that an open recovery awaits from agents, in a deployment-file session of a release up to 0.8.0.

use rekindle_model::ids::{AgentId, AgentInstance, EntryTime, Generation, RecoveryNumber, SessionId};
use rekindle_protocol::image::RoleId;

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
