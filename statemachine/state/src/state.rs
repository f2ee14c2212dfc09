//! Defines the whole replicated state, which is what a snapshot holds, and checks its invariants.

use rekindle_legacy::Deployments;
use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::clients::Clients;
use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::{AgentCredential, Duty};
use rekindle_model::cluster::tokens::{Token, Tokens};
use rekindle_model::ids::{AgentId, EntryTime, NodeId, RequestId, TokenName};
use rekindle_model::reply::EntryReply;
use rekindle_model::shared::SharedMap;

use crate::tables::Apps;

/// The whole replicated state. Cloning takes constant time, because the data is shared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The greatest entry time so far.
    pub time: EntryTime,
    /// The sessions that releases up to 0.8.0 have stored for deployment files.
    pub deployments: Deployments,
    /// The agents that hold a lease, and those whose lease has ended but whose sessions are not all updated yet.
    pub agents: SharedMap<AgentId, Agent>,
    pub clients: Clients,
    /// The duties of cordoned and draining agents, whether they hold a lease or not.
    pub duties: SharedMap<AgentId, Duty>,
    /// The lease TTL in milliseconds; `None` until the first leader sets it.
    pub lease_ttl_ms: Option<u64>,
    /// The highest node id ever assigned.
    pub last_node: NodeId,
    pub tokens: Tokens,
    /// The credentials of the agents in `agents`.
    pub credentials: SharedMap<AgentId, AgentCredential>,
    /// The feature level in force.
    pub level: Level,
    /// The deployed apps and their sessions.
    pub apps: Apps,
}

impl State {
    pub fn apps(&self) -> &Apps {
        &self.apps
    }

    /// The feature level in force.
    pub fn level(&self) -> Level {
        self.level
    }

    /// The greatest entry time so far.
    pub fn time(&self) -> EntryTime {
        self.time
    }

    /// Whether an app command with this id has been applied recently, and not rejected.
    pub fn has_accepted(&self, request: RequestId) -> bool {
        matches!(self.clients.answer(request, self.time), Some(EntryReply::Engine(_)))
    }

    /// Every agent that holds a lease, by id.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.agents.values().filter(|agent| agent.holds_lease())
    }

    /// One agent, if it holds a lease.
    pub fn agent(&self, id: &AgentId) -> Option<&Agent> {
        self.agents.get(id).filter(|agent| agent.holds_lease())
    }

    /// One token.
    pub fn token(&self, name: &TokenName) -> Option<&Token> {
        self.tokens.get(name)
    }

    /// Every token, by name.
    pub fn tokens(&self) -> impl Iterator<Item = (&TokenName, &Token)> {
        self.tokens.iter()
    }

    /// Whether an agent is open, cordoned or draining.
    pub fn duty(&self, agent: &AgentId) -> Duty {
        self.duties.get(agent).copied().unwrap_or_default()
    }

    /// The agents that hold a lease and accept roles.
    pub fn open_agents(&self) -> impl Iterator<Item = &Agent> {
        self.agents().filter(|agent| self.duty(&agent.id) == Duty::Open)
    }

    /// Checks the consistency of a state that was read from a snapshot.
    pub fn check(&self) -> Result<(), String> {
        if self.agents.iter().any(|(id, agent)| agent.id != *id) {
            return Err("an agent under another name".to_owned());
        }
        if self.credentials.keys().any(|id| !self.agents.contains_key(id)) {
            return Err("a token of an agent that is not there".to_owned());
        }
        self.deployments.check(&self.agents)?;
        self.apps.check()
    }
}
