//! Updates the deployment sessions that an agent affects when it joins, leaves or does not respond.

use std::collections::VecDeque;

use rekindle_model::cluster::leases::Duty;
use rekindle_model::ids::{AgentId, Generation, SessionId};
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_model::shared::SharedMap;

use crate::directive::DirectiveChange;
use crate::replay::Replay;
use crate::rules::agent_loss::{self, AgentLoss};
use crate::rules::context::require_named;
use crate::rules::{placement, release, relocation};
use crate::view::View;

impl Replay<'_> {
    fn view(&self) -> View<'_> {
        View { deployments: self.deployments, index: self.index, agents: self.agents, level: self.meta.level }
    }

    /// Fails the roles that the previous process of an agent has run.
    pub fn replace_agent(
        &mut self,
        agent: &AgentId,
        loss: AgentLoss,
        effects: &mut Vec<DirectiveChange>,
    ) -> Result<(), Rejection> {
        self.index.sessions_of(agent).keys().try_for_each(|session| self.lose_roles(session, agent, loss, effects))
    }

    /// Takes an agent whose lease has ended out of at most `capacity` sessions, which it counts down. Returns whether none is left.
    pub fn remove_agent(
        &mut self,
        agent: &AgentId,
        has_lost_disk: bool,
        capacity: &mut usize,
        effects: &mut Vec<DirectiveChange>,
    ) -> Result<bool, Rejection> {
        let loss = if has_lost_disk { AgentLoss::Host } else { AgentLoss::Lease };
        loop {
            let with_order = self.index.sessions_of(agent).keys().next().cloned();
            let at_home = || self.index.next_at_home(agent).filter(|_| has_lost_disk).cloned();
            let Some(session) = with_order.or_else(at_home) else { return Ok(true) };
            if *capacity == 0 {
                return Ok(false);
            }
            *capacity -= 1;
            self.lose_roles(&session, agent, loss, effects)?;
        }
    }

    /// Places the roles of at most `capacity` sessions that wait for an agent.
    pub fn place_waiting(
        &mut self,
        duties: &SharedMap<AgentId, Duty>,
        capacity: usize,
        effects: &mut Vec<DirectiveChange>,
    ) -> Result<(), Rejection> {
        let mut held: VecDeque<SessionId> = self.view().held_by_cordons(duties).take(capacity).cloned().collect();
        for _ in 0..capacity {
            let Some(session) = held.pop_front().or_else(|| self.index.next_to_place().cloned()) else { break };
            self.on(&session, |ctx, session| {
                agent_loss::reattach_disks(ctx, session, effects);
                placement::place_waiting(ctx, session, effects);
                relocation::move_to_preferred(ctx, session, effects);
                Ok(EntryReply::Done)
            })?;
        }
        Ok(())
    }

    fn lose_roles(
        &mut self,
        session: &SessionId,
        agent: &AgentId,
        loss: AgentLoss,
        effects: &mut Vec<DirectiveChange>,
    ) -> Result<(), Rejection> {
        let reply = self.on(session, |ctx, session| {
            agent_loss::lose_agent(ctx, session, agent, loss, effects);
            Ok(EntryReply::Done)
        });
        reply.map(drop)
    }

    pub(crate) fn relieve_agent(
        &mut self,
        (id, generation): (&SessionId, Generation),
        (agent, revision): (&AgentId, u64),
        effects: &mut Vec<DirectiveChange>,
    ) -> Result<EntryReply, Rejection> {
        let session = self.deployments.session(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        require_named(session, generation)?;
        if session.revision != revision {
            return Err(Rejection::StaleOrder { current: session.revision, named: revision });
        }
        let pending = self.view().roles_pending_on(session, agent);
        self.on(id, |ctx, session| {
            let roles = release::relievable(ctx, session, &pending, agent);
            release::relieve(ctx, session, &roles, agent, effects)
        })
    }
}
