//! Defines the whole replicated state, which is what a snapshot holds, and checks its invariants.

use std::collections::{BTreeSet, VecDeque};

use rekindle_protocol::image::Image;
use serde::{Deserialize, Serialize};

use crate::apps::state::Apps;
use crate::cluster::agents::Agent;
use crate::cluster::features::Level;
use crate::cluster::leases::{AgentCredential, Duty};
use crate::cluster::tokens::Tokens;
use crate::deployment::protocols;
use crate::deployment::session::Session;
use crate::deployment::tables::{Tables, table_id};
use crate::ids::{AgentId, EntryTime, NodeId, ProtocolId, SessionId, TableId};
use crate::limits;
use crate::machine::clients::Clients;
use crate::shared::{Shared, SharedMap};

/// The whole replicated state. Cloning takes constant time, because the data is shared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The greatest entry time so far.
    pub(crate) time: EntryTime,
    pub(crate) protocols: SharedMap<ProtocolId, Shared<Image>>,
    pub(crate) sessions: SharedMap<SessionId, Shared<Session>>,
    /// Ended sessions, in the order of their ends.
    pub(crate) ended: Shared<VecDeque<SessionId>>,
    /// The agents that hold a lease, and those whose lease has ended but whose sessions are not all updated yet.
    pub(crate) agents: SharedMap<AgentId, Agent>,
    pub(crate) clients: Clients,
    /// The duties of cordoned and draining agents, whether they hold a lease or not.
    pub(crate) duties: SharedMap<AgentId, Duty>,
    /// The lease TTL in milliseconds; `None` until the first leader sets it.
    pub(crate) lease_ttl_ms: Option<u64>,
    /// The recovery tables of unfinished sessions only.
    pub(crate) tables: Tables,
    /// The highest node id ever assigned.
    pub(crate) last_node: NodeId,
    pub(crate) tokens: Tokens,
    /// The credentials of the agents in `agents`. Serialized after the fields above: see [`codec`](crate::codec).
    #[serde(skip)]
    pub(crate) credentials: SharedMap<AgentId, AgentCredential>,
    /// The feature level in force. Written before everything else.
    #[serde(skip)]
    pub(crate) level: Level,
    /// Written last, from level 5 on.
    #[serde(skip)]
    pub(crate) apps: Apps,
}

impl State {
    /// Whether an agent is open, cordoned or draining.
    pub fn duty(&self, agent: &AgentId) -> Duty {
        self.duties.get(agent).copied().unwrap_or_default()
    }

    /// Checks the consistency of a state that was read from a snapshot.
    pub(crate) fn check(&self) -> Result<(), String> {
        for (id, image) in self.protocols.iter() {
            let found = protocols::check(image).map_err(|rejection| rejection.to_string())?;
            if found != *id {
                return Err(format!("protocol `{id}` is `{found}`"));
            }
        }
        if self.agents.iter().any(|(id, agent)| agent.id != *id) {
            return Err("an agent under another name".to_owned());
        }
        if self.credentials.keys().any(|id| !self.agents.contains_key(id)) {
            return Err("a token of an agent that is not there".to_owned());
        }
        for (id, session) in self.sessions.iter() {
            if session.id != *id || !self.invariants_hold(session) {
                return Err(format!("session `{id}` does not hold together"));
            }
        }
        let used: BTreeSet<TableId> = self.sessions.values().filter_map(|session| session.table).collect();
        if !used.iter().eq(self.tables.keys()) || self.tables.iter().any(|(id, table)| table_id(table) != *id) {
            return Err("the recovery tables are not those of the sessions".to_owned());
        }
        let ended = self.sessions.values().filter(|session| session.has_ended()).count();
        let listed = self.ended.iter().filter_map(|id| self.sessions.get(id)).filter(|session| session.has_ended());
        if ended != self.ended.len() || ended != listed.count() || ended > limits::ENDED_SESSIONS {
            return Err("the list of ended sessions is wrong".to_owned());
        }
        self.apps.check()
    }

    /// Whether a session's invariants hold.
    pub(crate) fn invariants_hold(&self, session: &Session) -> bool {
        let image = self.protocols.get(&session.protocol);
        image.is_some_and(|image| session.invariants_hold(image, |agent| self.agents.contains_key(agent)))
    }
}
