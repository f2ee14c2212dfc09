//! A read-only view of the state at one entry, which stays readable while later entries are applied.
//!
//! Taking a view costs constant time. While it is held, entries copy what they change, once.

use rekindle_protocol::image::{Image, RoleId};

use crate::apps::state::Apps;
use crate::cluster::agents::Agent;
use crate::cluster::leases::Duty;
use crate::cluster::tokens::Token;
use crate::deployment::index::{AgentGroup, AgentSelector};
use crate::deployment::session::Session;
use crate::deployment::views::Refusal;
use crate::ids::{AgentId, ProtocolId, SessionId, TokenName};
use crate::machine::state::State;
use crate::reply::Rejection;
use crate::shared::SharedMap;

/// Maximum number of agents for which [`View::refusals`] gives a reason.
const MAX_REFUSALS: usize = 8;

/// The state as of one entry.
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) state: State,
    pub(crate) loads: SharedMap<AgentId, u64>,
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

    /// Why each of the first few agents by name does not take an unplaced role.
    pub fn refusals(&self, session: &Session, role: RoleId) -> Vec<(&AgentId, Refusal)> {
        let Some(spec) = session.spec.roles.get(role.index()) else { return Vec::new() };
        let AgentSelector { agent: only, group } = AgentSelector::of(session.id.namespace(), &session.spec, role, spec);
        let refusal = |agent: &Agent| {
            let another = only.as_ref().is_some_and(|only| *only != agent.id);
            if another { Some(Refusal::Another) } else { self.refusal(agent, &group) }
        };
        self.agents().take(MAX_REFUSALS).filter_map(|agent| Some((&agent.id, refusal(agent)?))).collect()
    }

    /// Why an agent that holds a lease does not take a role that may go to this group.
    pub(crate) fn refusal(&self, agent: &Agent, group: &AgentGroup) -> Option<Refusal> {
        Refusal::of(agent, self.duty(&agent.id), self.load(&agent.id), group)
    }

    /// How many roles of live sessions this agent runs.
    pub fn load(&self, agent: &AgentId) -> u64 {
        self.loads.get(agent).copied().unwrap_or(0)
    }
}
