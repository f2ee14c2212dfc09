//! Lists the acknowledgements that open recoveries wait for, and moves roles away from an agent that does not send them.
//! Only logs of deployment-file sessions (up to 0.8.0) use this.

use std::ops::RangeBounds;

use rekindle_protocol::image::RoleId;

use crate::deployment::effect::Effect;
use crate::deployment::rules::context::{EntryMeta, require_named};
use crate::deployment::rules::release;
use crate::deployment::session::{Phase, Session};
use crate::deployment::views::{AckKind, AwaitedAck};
use crate::ids::{AgentId, Generation, SessionId};
use crate::machine::StateMachine;
use crate::reply::{Rejection, Reply};

impl StateMachine {
    pub(crate) fn relieve_agent(
        &mut self,
        meta: EntryMeta,
        (id, generation): (&SessionId, Generation),
        (agent, revision): (&AgentId, u64),
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        let session = self.session(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        require_named(session, generation)?;
        if session.revision != revision {
            return Err(Rejection::StaleOrder { current: session.revision, named: revision });
        }
        let pending = self.roles_pending_on(session, agent);
        self.on(meta, id, |ctx, session| {
            let roles = release::relievable(ctx, session, &pending, agent);
            release::relieve(ctx, session, &roles, agent, effects)
        })
    }

    /// For each of these sessions that has an open recovery, the acknowledgements that it awaits.
    pub fn awaited(
        &self,
        sessions: impl RangeBounds<SessionId>,
    ) -> impl Iterator<Item = (&SessionId, Vec<AwaitedAck>)> {
        let pending = |id| self.state.sessions.get(id).map_or_else(Vec::new, |session| self.awaited_by(session));
        self.index.recovering.range(sessions).map(move |id| (id, pending(id)))
    }

    fn awaited_by(&self, session: &Session) -> Vec<AwaitedAck> {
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
    fn roles_pending_on(&self, session: &Session, agent: &AgentId) -> Vec<RoleId> {
        let pending = self.awaited_by(session).into_iter();
        pending
            .filter(|pending| pending.agent == *agent && pending.what != AckKind::Release)
            .flat_map(|pending| pending.roles)
            .collect()
    }
}
