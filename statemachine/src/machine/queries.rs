//! Implements the state machine's read-only accessors, such as for agents, tokens and outstanding directives, as of the last applied entry.

use rekindle_protocol::image::Image;

use super::StateMachine;
use crate::cluster::agents::Agent;
use crate::cluster::features::Level;
use crate::cluster::tokens::Token;
use crate::deployment::effect::Order;
use crate::deployment::index::SharedSet;
use crate::deployment::rules::directives;
use crate::deployment::session::Session;
use crate::ids::{AgentId, EntryTime, ProtocolId, RequestId, SessionId, TokenName};
use crate::machine::state::State;
use crate::machine::view::View;
use crate::reply::Reply;
use crate::shared::SharedMap;

impl StateMachine {
    /// A view of the current state that stays readable while later entries are applied.
    pub fn view(&self) -> View {
        View { state: self.state.clone() }
    }

    /// The feature level in force.
    pub fn level(&self) -> Level {
        self.state.level
    }

    /// The greatest entry time so far.
    pub fn time(&self) -> EntryTime {
        self.state.time
    }

    /// Whether an app command with this id has been applied recently, and not rejected.
    pub fn has_accepted(&self, request: RequestId) -> bool {
        matches!(self.state.clients.answer(request, self.state.time), Some(Reply::App(_)))
    }

    /// Every registered protocol, by id.
    pub fn protocols(&self) -> impl Iterator<Item = (&ProtocolId, &Image)> {
        self.state.protocols.iter().map(|(id, image)| (id, &**image))
    }

    /// One registered protocol.
    pub fn protocol(&self, id: &ProtocolId) -> Option<&Image> {
        self.state.protocols.get(id).map(|image| &**image)
    }

    /// Every session in memory, by id, including ended ones.
    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.state.sessions.values().map(|session| &**session)
    }

    /// One session.
    pub fn session(&self, id: &SessionId) -> Option<&Session> {
        self.state.sessions.get(id).map(|session| &**session)
    }

    /// Every agent that holds a lease, by id.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.state.agents.values().filter(|agent| agent.holds_lease())
    }

    /// One agent, if it holds a lease.
    pub fn agent(&self, id: &AgentId) -> Option<&Agent> {
        self.state.agents.get(id).filter(|agent| agent.holds_lease())
    }

    /// One token.
    pub fn token(&self, name: &TokenName) -> Option<&Token> {
        self.state.tokens.get(name)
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
