//! Implements the state machine's read-only accessors, such as for agents, tokens and outstanding directives, as of the last applied entry.

use std::ops::Deref;

use rekindle_protocol::image::Image;

use super::StateMachine;
use crate::apps::state::Apps;
use crate::cluster::agents::Agent;
use crate::cluster::features::Level;
use crate::cluster::tokens::Token;
use crate::deployment::effect::Order;
use crate::deployment::index::SharedSet;
use crate::deployment::rules::directives;
use crate::deployment::session::Session;
use crate::ids::{AgentId, EntryTime, ProtocolId, RequestId, SessionId, TokenName};
use crate::machine::state::State;
use crate::reply::{Rejection, Reply};
use crate::shared::SharedMap;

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
        matches!(self.clients.answer(request, self.time), Some(Reply::App(_)))
    }

    /// Every registered protocol, by id.
    pub fn protocols(&self) -> impl Iterator<Item = (&ProtocolId, &Image)> {
        self.protocols.iter().map(|(id, image)| (id, &**image))
    }

    /// One registered protocol.
    pub fn protocol(&self, id: &ProtocolId) -> Option<&Image> {
        self.protocols.get(id).map(|image| &**image)
    }

    /// Every session in memory, by id, including ended ones.
    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values().map(|session| &**session)
    }

    /// One session.
    pub fn session(&self, id: &SessionId) -> Option<&Session> {
        self.sessions.get(id).map(|session| &**session)
    }

    /// A session with the protocol it follows, or why there is none.
    pub fn session_with_protocol(&self, id: &SessionId) -> Result<(&Session, &Image), Rejection> {
        let session = self.session(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        let unknown = || Rejection::UnknownProtocol(session.protocol.clone());
        Ok((session, self.protocol(&session.protocol).ok_or_else(unknown)?))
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
}

impl Deref for StateMachine {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl StateMachine {
    /// A copy of the current state, in constant time. While it is held, later entries copy what they change, once.
    pub fn view(&self) -> State {
        self.state.clone()
    }

    /// How many roles of live sessions this agent runs.
    pub fn load(&self, agent: &AgentId) -> u64 {
        self.index.load(agent)
    }

    /// The agent's outstanding directives: exactly one for each session that it takes part in, ordered by session.
    ///
    /// An ended session is listed, with the goal [`Goal::End`](crate::deployment::effect::Goal::End), as long as it is in memory
    /// and the agent keeps its lease. The list is complete, so the agent may discard the data of any other session.
    ///
    /// Takes constant time: each directive is built lazily, from the state as of this call.
    pub fn outstanding(&self, agent: &AgentId) -> Outstanding {
        Outstanding { state: self.state.clone(), agent: agent.clone(), sessions: self.index.sessions_of(agent) }
    }

    /// The agent's directive for one session, if any. Built lazily, as in [`Self::outstanding`].
    pub fn order(&self, agent: &AgentId, session: &SessionId) -> Outstanding {
        let sessions = SharedMap::from_iter([(session.clone(), ())]);
        Outstanding { state: self.state.clone(), agent: agent.clone(), sessions }
    }
}

/// See [`StateMachine::outstanding`]. Each directive is built lazily.
#[derive(Debug)]
pub struct Outstanding {
    state: State,
    agent: AgentId,
    sessions: SharedSet,
}

impl Iterator for Outstanding {
    type Item = Order;

    fn next(&mut self) -> Option<Order> {
        let (id, ()) = self.sessions.pop_first()?;
        let session = self.state.sessions.get(&id)?;
        let image = self.state.protocols.get(&session.protocol)?;
        directives::build_order(session, image, &self.state.agents, &self.agent, self.state.level)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.sessions.len(), Some(self.sessions.len()))
    }
}

// Invariant: every session in the agent's full list has a directive for it.
impl ExactSizeIterator for Outstanding {}
