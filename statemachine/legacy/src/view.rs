//! Answers questions about the deployment sessions and their agents, such as which directives and acknowledgements are outstanding.

use std::ops::RangeBounds;

use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::cluster::leases::Duty;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, SessionId};
use rekindle_model::shared::SharedMap;
use rekindle_protocol::image::RoleId;

use crate::acknowledgements::{AckKind, AwaitedAck};
use crate::deployments::Deployments;
use crate::directive::Order;
use crate::index::{Index, SharedSet};
use crate::rules::directives;
use crate::session::{Phase, Session};

/// The deployment sessions as of the last applied entry.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub deployments: &'a Deployments,
    pub index: &'a Index,
    pub agents: &'a SharedMap<AgentId, Agent>,
    pub level: Level,
}

impl<'a> View<'a> {
    fn agent(self, id: &AgentId) -> Option<&'a Agent> {
        self.agents.get(id).filter(|agent| agent.holds_lease())
    }

    /// How many roles of unfinished sessions are placed on this agent.
    pub fn load(self, agent: &AgentId) -> u64 {
        self.index.load(agent)
    }

    /// The agent's outstanding directives: exactly one for each session that it takes part in, ordered by session. An ended session is
    /// listed as long as it is in memory and the agent keeps its lease.
    pub fn outstanding(self, agent: &AgentId) -> Outstanding<'a> {
        Outstanding { view: self, agent: agent.clone(), sessions: self.index.sessions_of(agent) }
    }

    /// The agent's directive for one session.
    pub fn order(self, agent: &AgentId, session: &SessionId) -> Option<Order> {
        let (session, image) = self.deployments.session_with_protocol(session).ok()?;
        directives::build_order(session, image, self.agents, agent, self.level)
    }

    /// Whether a session can be placed now.
    pub fn can_place(self, duties: &'a SharedMap<AgentId, Duty>) -> bool {
        self.index.next_to_place().is_some() || self.held_by_cordons(duties).next().is_some()
    }

    /// Sessions that wait for the disk of a cordoned or draining agent which is back. Only it can run their roles, or hand them over.
    pub(crate) fn held_by_cordons(self, duties: &'a SharedMap<AgentId, Duty>) -> impl Iterator<Item = &'a SessionId> {
        let is_back = move |agent: &&AgentId| {
            let is_cordoned = duties.get(*agent).is_some_and(|duty| *duty != Duty::Open);
            self.level.has(Feature::DurableMoves) && is_cordoned && self.agent(agent).is_some()
        };
        self.index.awaited_disks().filter(is_back).flat_map(move |agent| {
            let waits = move |session: &Session| {
                session.numbered_roles().any(|(id, _)| session.awaited_agent(id) == Some(agent))
            };
            let at_home = self.index.homes.get(agent).into_iter().flatten();
            at_home.filter(move |session| self.deployments.session(session).is_some_and(waits))
        })
    }

    /// A session that needs this agent's disk but is outside its namespaces. Skips each namespace that the agent serves
    /// after one session; ended sessions are visited individually.
    pub fn stranded_on(self, agent: &AgentId, traits: &AgentProfile) -> Option<&'a SessionId> {
        let at_home = self.index.homes.get(agent).filter(|_| traits.is_reserved())?;
        let mut rest = at_home.range::<SessionId, _>(..);
        loop {
            let id = rest.next()?;
            if let Some(namespace) = id.namespace().filter(|namespace| traits.serves(Some(namespace))) {
                // `.` directly follows `-` in ASCII, so this skips the whole namespace.
                rest = at_home.range(SessionId(format!("{namespace}."))..);
            } else if self.deployments.session(id).is_some_and(|session| !session.has_ended()) {
                return Some(id);
            }
        }
    }

    /// For each of these sessions that has an open recovery, the acknowledgements that it awaits.
    pub fn awaited(
        self,
        sessions: impl RangeBounds<SessionId>,
    ) -> impl Iterator<Item = (&'a SessionId, Vec<AwaitedAck>)> {
        let pending =
            move |id| self.deployments.sessions.get(id).map_or_else(Vec::new, |session| self.awaited_by(session));
        self.index.recovering.range(sessions).map(move |id| (id, pending(id)))
    }

    fn awaited_by(self, session: &Session) -> Vec<AwaitedAck> {
        let (open, what, since, roles): (_, _, _, Vec<_>) = match &session.phase {
            Phase::Gathering(open) => {
                (&open.opening, AckKind::Positions, open.opening.opened, open.awaited().collect())
            }
            // No acknowledgement is pending while the session waits for an operator.
            Phase::Restoring(_) if session.paused.is_some() => return Vec::new(),
            Phase::Restoring(open) => {
                let missing = session.numbered_roles().map(|(role, _)| role);
                let missing = missing.filter(|role| !open.has_acknowledged(*role, session.revision));
                (&open.opening, AckKind::Acknowledgements, open.decision.time, missing.collect())
            }
            Phase::Running | Phase::Ended { .. } => return Vec::new(),
        };
        // For a role that waits for an agent, only the agents that must release it have a pending acknowledgement.
        let runs = roles.iter().filter_map(|id| Some((*id, session.role(*id)?.agent.as_ref()?, what)));
        let releases = session
            .numbered_roles()
            .flat_map(|(id, role)| role.placement.agents_pending_release().map(move |agent| (id, agent)));
        let releases =
            releases.map(|(id, agent)| (id, agent, AckKind::Release)).filter(|_| what == AckKind::Acknowledgements);
        let mut awaited: Vec<AwaitedAck> = Vec::new();
        for (role, agent, what) in runs.chain(releases) {
            let Some(agent) = self.agent(agent) else { continue };
            if let Some(known) = awaited.iter_mut().find(|known| known.agent == agent.id && known.what == what) {
                known.roles.push(role);
                continue;
            }
            awaited.push(AwaitedAck {
                agent: agent.id.clone(),
                instance: agent.instance,
                session: session.id.clone(),
                generation: session.generation,
                recovery: open.number,
                revision: session.revision,
                roles: vec![role],
                what,
                since,
                lost_after_ms: session.spec.lost_after_ms,
            });
        }
        awaited
    }

    /// The roles that run on an agent and for which a response is pending.
    pub(crate) fn roles_pending_on(self, session: &Session, agent: &AgentId) -> Vec<RoleId> {
        let pending = self.awaited_by(session).into_iter();
        pending
            .filter(|pending| pending.agent == *agent && pending.what != AckKind::Release)
            .flat_map(|pending| pending.roles)
            .collect()
    }
}

/// See [`View::outstanding`]. Each directive is built lazily.
#[derive(Debug)]
pub struct Outstanding<'a> {
    view: View<'a>,
    agent: AgentId,
    sessions: SharedSet,
}

impl Iterator for Outstanding<'_> {
    type Item = Order;

    fn next(&mut self) -> Option<Order> {
        let (id, ()) = self.sessions.pop_first()?;
        self.view.order(&self.agent, &id)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.sessions.len(), Some(self.sessions.len()))
    }
}

// Invariant: every session in the agent's full list has a directive for it.
impl ExactSizeIterator for Outstanding<'_> {}
