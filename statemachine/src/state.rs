//! What a snapshot holds.

use std::collections::{BTreeSet, VecDeque};

use rekindle_protocol::image::Image;
use serde::{Deserialize, Serialize};

use crate::agents::{Agent, AgentCredential};
use crate::apps::Apps;
use crate::clients::Clients;
use crate::command::Duty;
use crate::features::Level;
use crate::ids::{AgentId, EntryTime, NodeId, ProtocolId, SessionId, TableId};
use crate::limits;
use crate::protocols;
use crate::session::Session;
use crate::shared::{Shared, SharedMap};
use crate::tables::{Tables, table_id};
use crate::tokens::Tokens;

/// The whole replicated state. A clone shares it: it costs the same however much there is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    /// The greatest entry time so far.
    pub(crate) time: EntryTime,
    pub(crate) protocols: SharedMap<ProtocolId, Shared<Image>>,
    pub(crate) sessions: SharedMap<SessionId, Shared<Session>>,
    /// Ended sessions, in the order of their ends.
    pub(crate) ended: Shared<VecDeque<SessionId>>,
    /// Those that hold a lease, and those whose sessions have not all been told that it is over.
    pub(crate) agents: SharedMap<AgentId, Agent>,
    pub(crate) clients: Clients,
    /// Of agents that do not take roles, whether they hold a lease or not.
    pub(crate) duties: SharedMap<AgentId, Duty>,
    /// How long leases run, in milliseconds; `None` before the first leader has said it.
    pub(crate) lease_ttl_ms: Option<u64>,
    /// Of sessions that have not ended, and of nobody else.
    pub(crate) tables: Tables,
    /// The greatest number that a node of the cluster ever had.
    pub(crate) last_node: NodeId,
    pub(crate) tokens: Tokens,
    /// The credentials of the agents in `agents`. Serialized after the fields above: see [`codec`](crate::codec).
    #[serde(skip)]
    pub(crate) credentials: SharedMap<AgentId, AgentCredential>,
    /// That in force. Written before everything else.
    #[serde(skip)]
    pub(crate) level: Level,
    /// Written last, from level 5 on.
    #[serde(skip)]
    pub(crate) apps: Apps,
}

impl State {
    /// What an agent does for sessions.
    pub(crate) fn duty(&self, agent: &AgentId) -> Duty {
        self.duties.get(agent).copied().unwrap_or_default()
    }

    /// What does not hold together in a state that was read, if something does not.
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
