//! Defines the part of the replicated state that holds deployment sessions, and checks its invariants.

use std::collections::{BTreeSet, VecDeque};

use rekindle_model::cluster::agents::Agent;
use rekindle_model::ids::{AgentId, ProtocolId, SessionId, SessionSecret, TableId};
use rekindle_model::import::image;
use rekindle_model::reply::Rejection;
use rekindle_model::shared::{Shared, SharedMap};
use rekindle_protocol::image::Image;

use crate::limits;
use crate::session::Session;
use crate::tables::{Tables, table_id};

/// It is empty in a cluster that has never run a release up to 0.8.0. Cloning takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deployments {
    pub protocols: SharedMap<ProtocolId, Shared<Image>>,
    pub sessions: SharedMap<SessionId, Shared<Session>>,
    /// Ended sessions, in the order of their ends.
    pub ended: Shared<VecDeque<SessionId>>,
    /// The recovery tables of unfinished sessions only.
    pub tables: Tables,
}

impl Deployments {
    /// Every registered protocol, by id.
    pub fn protocols(&self) -> impl Iterator<Item = (&ProtocolId, &Image)> {
        self.protocols.iter().map(|(id, image)| (id, &**image))
    }

    pub fn protocol(&self, id: &ProtocolId) -> Option<&Image> {
        self.protocols.get(id).map(|image| &**image)
    }

    /// Every session in memory, by id, including ended ones.
    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values().map(|session| &**session)
    }

    pub fn session(&self, id: &SessionId) -> Option<&Session> {
        self.sessions.get(id).map(|session| &**session)
    }

    /// A session with the protocol it follows, or why there is none.
    pub fn session_with_protocol(&self, id: &SessionId) -> Result<(&Session, &Image), Rejection> {
        let session = self.session(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        let unknown = || Rejection::UnknownProtocol(session.protocol.clone());
        Ok((session, self.protocol(&session.protocol).ok_or_else(unknown)?))
    }

    /// Gives each session a new secret, which derives from the random `key`.
    pub fn renew_secrets(&mut self, key: &[u8; 32]) {
        let sessions: Vec<_> = self.sessions.keys().cloned().collect();
        for id in sessions {
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            let session = session.to_mut();
            let name = format!("{}/{}", session.id, session.generation);
            session.secret = Some(SessionSecret::new(*blake3::keyed_hash(key, name.as_bytes()).as_bytes()));
        }
    }

    /// Checks the consistency of what was read from a snapshot that has these agents.
    pub fn check(&self, agents: &SharedMap<AgentId, Agent>) -> Result<(), String> {
        for (id, protocol) in self.protocols.iter() {
            let found = image::check(protocol).map_err(|rejection| rejection.to_string())?;
            if found != *id {
                return Err(format!("protocol `{id}` is `{found}`"));
            }
        }
        for (id, session) in self.sessions.iter() {
            let is_consistent = |image| session.invariants_hold(image, |agent| agents.contains_key(agent));
            if session.id != *id || !self.protocol(&session.protocol).is_some_and(is_consistent) {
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
        Ok(())
    }
}
