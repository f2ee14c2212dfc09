//! Checks whether a run of an agent still holds its lease, and whether it may be given a session. It also defines the identity and
//! credential of such a run, and an agent's *duty*: whether it accepts new roles, is cordoned or is draining.
//!
//! A lease begins with `RegisterAgent` and ends with
//! `ExpireAgent` or with another instance of the same agent. The
//! leader times it in memory. An agent whose lease has ended has stopped its workers and dropped its sessions, so every
//! role that it ran has failed. If it ran more sessions than one entry can process, it stays in the state without a
//! lease, and no new instance gets one, until `CatchUp` has processed the
//! rest.

use serde::{Deserialize, Serialize};

use crate::cluster::access::TokenDigest;
use crate::cluster::agents::Agent;
use crate::ids::{AgentId, AgentInstance, SessionId};
use crate::shared::SharedMap;

/// One run of an agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Host {
    pub agent: AgentId,
    pub instance: AgentInstance,
}

/// Whether an agent accepts roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Duty {
    /// It runs its roles and accepts new ones.
    #[default]
    Open,
    /// It keeps its roles, but gets no new ones.
    Cordoned,
    /// It gets no new roles, and its roles move away when they can.
    Draining,
}

/// The token digest that authenticates an agent instance when it reattaches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentCredential {
    pub instance: AgentInstance,
    pub token: TokenDigest,
}

#[derive(Clone, Copy)]
pub struct Leases<'a> {
    pub agents: &'a SharedMap<AgentId, Agent>,
    pub duties: &'a SharedMap<AgentId, Duty>,
}

impl Leases<'_> {
    fn holder(&self, host: &Host) -> Option<&Agent> {
        self.agents.get(&host.agent).filter(|agent| agent.holds_lease() && agent.instance == host.instance)
    }

    pub fn holds_lease(&self, host: &Host) -> bool {
        self.holder(host).is_some()
    }

    /// Whether an agent may be given this session now.
    pub fn accepts(&self, host: &Host, session: &SessionId) -> bool {
        !self.duties.contains_key(&host.agent)
            && self.holder(host).is_some_and(|agent| agent.traits.serves(session.namespace()))
    }
}

/// A change of its lease, which the leader tells an attached agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseEffect {
    /// The lease has ended, and the leader closes the agent's stream.
    Dismiss {
        agent: AgentId,
        /// The instance whose lease ended.
        instance: AgentInstance,
        /// The instance that took over its name, if any, in which case the dismissed one must not reattach.
        superseded_by: Option<Agent>,
    },
    /// The agent has a new duty.
    Assign { agent: AgentId, duty: Duty },
}
