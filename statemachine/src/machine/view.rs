//! A read-only view of the state at one entry, which stays readable while later entries are applied.
//!
//! Taking a view costs constant time. While it is held, entries copy what they change, once.

use rekindle_protocol::image::Image;

use crate::apps::state::Apps;
use crate::cluster::agents::Agent;
use crate::cluster::leases::Duty;
use crate::cluster::tokens::Token;
use crate::deployment::session::Session;
use crate::ids::{AgentId, ProtocolId, SessionId, TokenName};
use crate::machine::state::State;
use crate::reply::Rejection;

/// The state as of one entry.
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) state: State,
}

impl View {
    pub fn apps(&self) -> &Apps {
        &self.state.apps
    }

    /// Every protocol, by id.
    pub fn protocols(&self) -> impl Iterator<Item = (&ProtocolId, &Image)> {
        self.state.protocols.iter().map(|(id, image)| (id, &**image))
    }

    /// One protocol.
    pub fn protocol(&self, id: &ProtocolId) -> Option<&Image> {
        self.state.protocols.get(id).map(|image| &**image)
    }

    /// Every session, by id.
    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.state.sessions.values().map(|session| &**session)
    }

    /// One session.
    pub fn session(&self, id: &SessionId) -> Option<&Session> {
        self.state.sessions.get(id).map(|session| &**session)
    }

    /// A session with the protocol it follows, or why there is none.
    pub fn session_with_protocol(&self, id: &SessionId) -> Result<(&Session, &Image), Rejection> {
        let session = self.session(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        let unknown = || Rejection::UnknownProtocol(session.protocol.clone());
        Ok((session, self.protocol(&session.protocol).ok_or_else(unknown)?))
    }

    /// Every agent that holds a lease, by id.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.state.agents.values().filter(|agent| agent.holds_lease())
    }

    /// Whether an agent is open, cordoned or draining.
    pub fn duty(&self, agent: &AgentId) -> Duty {
        self.state.duty(agent)
    }

    /// Every token, by name.
    pub fn tokens(&self) -> impl Iterator<Item = (&TokenName, &Token)> {
        self.state.tokens.iter()
    }
}
