//! What open recoveries wait for, and relieving an agent that does not deliver it.

use std::ops::RangeBounds;

use rekindle_protocol::image::RoleId;

use super::StateMachine;
use crate::agents::{Awaited, Owed};
use crate::command::{Rejection, Reply};
use crate::effect::Effect;
use crate::ids::{AgentId, Generation, NodeId, SessionId};
use crate::rules::context::{Moment, RuleContext, require_named};
use crate::rules::release;
use crate::session::{Phase, Session};
use crate::state::State;

impl StateMachine {
    pub(super) fn relieve_agent(
        &mut self,
        moment: Moment,
        (id, generation): (&SessionId, Generation),
        (agent, revision): (&AgentId, u64),
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        let session = self.session(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        require_named(session, generation)?;
        if session.revision != revision {
            return Err(Rejection::StaleOrder { current: session.revision, named: revision });
        }
        let owed = self.owed_by(session, agent);
        self.on(moment, id, |scene, session| {
            let roles = release::relievable(scene, session, &owed, agent);
            release::relieve(scene, session, &roles, agent, effects)
        })
    }

    /// What open recoveries wait for: who owes it, and since when. Of each session of these that has an open one.
    pub fn awaited(&self, sessions: impl RangeBounds<SessionId>) -> impl Iterator<Item = (&SessionId, Vec<Awaited>)> {
        let owed = |id| self.state.sessions.get(id).map_or_else(Vec::new, |session| self.awaited_by(session));
        self.index.unsettled.range(sessions).map(move |id| (id, owed(id)))
    }

    fn awaited_by(&self, session: &Session) -> Vec<Awaited> {
        let (open, what, since, roles): (_, _, _, Vec<_>) = match &session.phase {
            Phase::Gathering(open) => (&open.opening, Owed::Positions, open.opening.opened, open.awaited().collect()),
            // No acknowledgement is pending while the session waits for an operator.
            Phase::Restoring(_) if session.paused.is_some() => return Vec::new(),
            Phase::Restoring(open) => {
                let missing = session.numbered_roles().map(|(role, _)| role);
                let missing = missing.filter(|role| !open.has_acknowledged(*role, session.revision));
                (&open.opening, Owed::Acknowledgements, open.decision.time, missing.collect())
            }
            Phase::Running | Phase::Ended { .. } => return Vec::new(),
        };
        // Nobody owes anything for a role that waits for an agent, but for those that are to let go of it.
        let runs = roles.iter().filter_map(|id| Some((*id, session.role(*id)?.agent.as_ref()?, what)));
        let cling = session.numbered_roles().flat_map(|(id, role)| role.clings_to().map(move |agent| (id, agent)));
        let cling = cling.map(|(id, agent)| (id, agent, Owed::LettingGo)).filter(|_| what == Owed::Acknowledgements);
        let mut awaited: Vec<Awaited> = Vec::new();
        for (role, agent, what) in runs.chain(cling) {
            let Some(agent) = self.agent(agent) else { continue };
            if let Some(known) = awaited.iter_mut().find(|known| known.agent == agent.id && known.what == what) {
                known.roles.push(role);
                continue;
            }
            awaited.push(Awaited {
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

    /// Whether others can have roles of a session for which an agent owes something: see
    /// [`Command::RelieveAgent`](crate::command::Command::RelieveAgent).
    pub fn can_be_relieved(&self, session: &SessionId, agent: &AgentId) -> bool {
        let State { sessions, protocols, agents, .. } = &self.state;
        let Some(session) = sessions.get(session) else { return false };
        let Some(image) = protocols.get(&session.protocol) else { return false };
        let moment = self.moment(NodeId::default());
        let scene = RuleContext {
            moment,
            namespace: session.id.namespace(),
            image,
            table: None,
            agents,
            index: &self.index,
            counted: true,
        };
        !release::relievable(&scene, session, &self.owed_by(session, agent), agent).is_empty()
    }

    /// The roles that run on an agent and for which it owes something.
    fn owed_by(&self, session: &Session, agent: &AgentId) -> Vec<RoleId> {
        let owed = self.awaited_by(session).into_iter();
        owed.filter(|owed| owed.agent == *agent && owed.what != Owed::LettingGo).flat_map(|owed| owed.roles).collect()
    }
}
