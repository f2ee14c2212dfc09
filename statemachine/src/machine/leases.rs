//! Applies the commands that register, expire, cordon or drain an agent or declare it lost, and updates the sessions that this affects.

use std::collections::{BTreeSet, VecDeque};

use crate::cluster::access::TokenDigest;
use crate::cluster::agents::{Agent, check_agent, check_name};
use crate::cluster::features::Feature;
use crate::cluster::leases::{AgentCredential, Duty};
use crate::cluster::traits::AgentProfile;
use crate::deployment::effect::Effect;
use crate::deployment::rules::agent_loss::{self, AgentLoss};
use crate::deployment::rules::context::EntryMeta;
use crate::deployment::rules::{placement, relocation};
use crate::deployment::session::Session;
use crate::ids::{AgentId, AgentInstance, SessionId, StoreId};
use crate::limits;
use crate::machine::StateMachine;
use crate::reply::reasons::{InvalidReason, Quantity};
use crate::reply::{Rejection, Reply};

impl StateMachine {
    /// Checks whether an agent may get a lease, as of the last applied entry. A rejected registration need not be
    /// proposed.
    pub fn admits(
        &self,
        agent: &AgentId,
        instance: AgentInstance,
        address: &str,
        traits: &AgentProfile,
    ) -> Result<(), Rejection> {
        check_agent(agent, address, traits)?;
        if let Some(session) = self.stranded_on(agent, traits) {
            let (agent, to_discard, session) = (agent.to_string(), agent.to_string(), session.to_string());
            return Err(Rejection::Invalid(InvalidReason::ForeignSessionOnDisk { agent, session, to_discard }));
        }
        match self.state.agents.get(agent) {
            Some(same) if same.instance == instance && same.address != address => {
                Err(Rejection::invalid(format!("this run of agent `{agent}` is reached at {}", same.address)))
            }
            None if self.state.agents.len() >= limits::AGENTS => Err(Rejection::limit("agents", limits::AGENTS)),
            _ if instance == AgentInstance::NONE => Err(Rejection::invalid("the run of an agent has a number above 0")),
            _ => Ok(()),
        }
    }

    /// A session that needs this agent's disk but is outside its namespaces. Skips each namespace that the agent serves
    /// after one session; ended sessions are visited individually.
    fn stranded_on(&self, agent: &AgentId, traits: &AgentProfile) -> Option<&SessionId> {
        let at_home = self.index.homes.get(agent).filter(|_| traits.is_reserved())?;
        let mut rest = at_home.range::<SessionId, _>(..);
        loop {
            let id = rest.next()?;
            if let Some(namespace) = id.namespace().filter(|namespace| traits.serves(Some(namespace))) {
                // `.` directly follows `-` in ASCII, so this skips the whole namespace.
                rest = at_home.range(SessionId(format!("{namespace}."))..);
            } else if self.session(id).is_some_and(|session| !session.has_ended()) {
                return Some(id);
            }
        }
    }

    /// Whether sessions are waiting for [`Command::CatchUp`](crate::command::Command::CatchUp).
    pub fn is_behind(&self) -> bool {
        !self.index.leaving.is_empty()
            || self.index.next_to_place().is_some()
            || self.held_by_cordons().next().is_some()
    }

    /// Sessions that wait for the disk of a cordoned or draining agent which is back. Only it can run their roles, or hand them over.
    fn held_by_cordons(&self) -> impl Iterator<Item = &SessionId> {
        let is_back = move |agent: &&AgentId| {
            self.level().has(Feature::DurableMoves) && self.duty(agent) != Duty::Open && self.agent(agent).is_some()
        };
        self.index.awaited_disks().filter(is_back).flat_map(move |agent| {
            let waits = move |session: &Session| {
                session.numbered_roles().any(|(id, _)| session.awaited_agent(id) == Some(agent))
            };
            let at_home = self.index.homes.get(agent).into_iter().flatten();
            at_home.filter(move |session| self.session(session).is_some_and(waits))
        })
    }

    /// The silent agents whose leases should end: they host nothing, or a responsive agent can take over. The others may
    /// come back, and none of their work is lost in the meantime.
    pub fn expirable<'a>(&self, silent: &BTreeSet<&'a AgentId>) -> BTreeSet<&'a AgentId> {
        let hosts = self.app_index.hosts().filter(|host| self.holds_lease(host));
        let hosts: BTreeSet<_> = hosts.map(|host| &host.agent).collect();
        let is_available = |other: &&Agent| !silent.contains(&other.id) && self.duty(&other.id) == Duty::Open;
        let is_replaceable =
            |agent: &Agent| self.agents().filter(is_available).any(|other| other.traits.overlaps(&agent.traits));
        silent.iter().copied().filter(|id| !hosts.contains(id) || self.agent(id).is_some_and(is_replaceable)).collect()
    }

    /// Starts a lease. Idempotent for the same instance. A new instance ends the previous one's lease, and gets its own
    /// in the same entry if little work remains.
    pub(super) fn register_agent(
        &mut self,
        meta: EntryMeta,
        agent: Agent,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        self.admits(&agent.id, agent.instance, &agent.address, &agent.traits)?;
        let id = agent.id.clone();
        match self.state.agents.get(&id) {
            Some(known) if known.instance == agent.instance => return Ok(Reply::Done),
            // The previous lease is still being cleaned up, so the agent has to retry.
            Some(known) if !known.holds_lease() => {}
            Some(known) => {
                let instance = known.instance;
                let sessions = self.index.sessions_of(&id);
                effects.push(Effect::Dismiss { agent: id.clone(), instance, superseded_by: Some(agent.clone()) });
                if sessions.len() > limits::SESSIONS_AT_ONCE {
                    self.end_lease(&id);
                } else {
                    let gone = AgentLoss::Process { before: known.store, now: agent.store };
                    // The new instance may have a different disk, or none.
                    self.index.lease_ended(&id);
                    self.index.lease_started(&agent, self.state.duty(&id));
                    self.state.agents.insert(id.clone(), agent);
                    for session in sessions.keys() {
                        self.lose_roles(meta, session, &id, gone, effects)?;
                    }
                }
            }
            None => {
                self.index.lease_started(&agent, self.state.duty(&id));
                self.state.agents.insert(id, agent);
            }
        }
        self.catch_up(meta, effects)
    }

    /// Ends a lease.
    pub(super) fn expire_agent(
        &mut self,
        meta: EntryMeta,
        agent: &AgentId,
        instance: AgentInstance,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        if self.agent(agent).is_none_or(|known| known.instance != instance) {
            return Err(Rejection::UnknownAgent(agent.clone()));
        }
        effects.push(Effect::Dismiss { agent: agent.clone(), instance, superseded_by: None });
        self.end_lease(agent);
        self.catch_up(meta, effects)
    }

    /// Declares an agent and its disk lost, whether it holds a lease or not.
    pub(super) fn declare_lost(
        &mut self,
        meta: EntryMeta,
        id: &AgentId,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        if let Some(instance) = self.agent(id).map(|known| known.instance) {
            effects.push(Effect::Dismiss { agent: id.clone(), instance, superseded_by: None });
        } else if self.state.agents.get(id).is_none() && self.index.next_at_home(id).is_none() {
            let reason = format!("no agent `{id}` is known: it holds no lease, and nothing waits for it");
            return Err(Rejection::invalid(reason));
        }
        self.give_up(meta, id);
        self.catch_up(meta, effects)
    }

    /// Marks the agent and its disk as permanently lost. Its sessions are updated incrementally.
    pub(super) fn give_up(&mut self, meta: EntryMeta, id: &AgentId) {
        if let Some(known) = self.state.agents.get_mut(id) {
            known.store = StoreId::LOST;
        } else {
            let (instance, address, store) = (AgentInstance::NONE, String::new(), StoreId::LOST);
            let (registered, traits) = (meta.time, AgentProfile::default());
            let known = Agent { id: id.clone(), instance, address, registered, store, traits };
            self.state.agents.insert(id.clone(), known);
        }
        self.end_lease(id);
    }

    /// Sets whether an agent accepts new roles, and whether it keeps its current ones.
    pub(super) fn cordon(
        &mut self,
        meta: EntryMeta,
        id: &AgentId,
        duty: Duty,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        let before = self.state.duty(id);
        if duty == Duty::Open {
            self.state.duties.remove(id);
        } else {
            check_name(id)?;
            if before == Duty::Open && self.state.duties.len() >= limits::CORDONED_AGENTS {
                return Err(Rejection::limit(Quantity::CordonedAgents, limits::CORDONED_AGENTS));
            }
            self.state.duties.insert(id.clone(), duty);
        }
        if let Some(agent) = self.state.agents.get(id).filter(|agent| agent.holds_lease()) {
            match (before, duty) {
                (Duty::Open, Duty::Open) => {}
                (Duty::Open, _) => self.index.withdraw(id),
                (_, Duty::Open) => self.index.offer(agent),
                _ => {}
            }
            effects.push(Effect::Assign { agent: id.clone(), duty });
        }
        self.catch_up(meta, effects)
    }

    /// Sets the lease TTL, unless it is already set.
    pub(super) fn set_lease(&mut self, ttl_ms: u64) -> Result<Reply, Rejection> {
        if ttl_ms == 0 {
            return Err(Rejection::Invalid(InvalidReason::ZeroLease));
        }
        self.state.lease_ttl_ms.get_or_insert(ttl_ms);
        Ok(Reply::Done)
    }

    /// The lease TTL in milliseconds, once a leader has set it.
    pub fn lease_ttl_ms(&self) -> Option<u64> {
        self.state.lease_ttl_ms
    }

    /// Records the token digest of the agent instance that holds the lease.
    pub(super) fn record_agent_token(
        &mut self,
        agent: &AgentId,
        instance: AgentInstance,
        token: TokenDigest,
    ) -> Result<Reply, Rejection> {
        if self.agent(agent).is_none_or(|known| known.instance != instance) {
            return Err(Rejection::UnknownAgent(agent.clone()));
        }
        self.state.credentials.insert(agent.clone(), AgentCredential { instance, token });
        Ok(Reply::Done)
    }

    /// The token digest of the agent instance that holds the lease, if one is recorded.
    pub fn agent_token(&self, agent: &AgentId) -> Option<&TokenDigest> {
        let holder = self.agent(agent)?;
        self.state
            .credentials
            .get(agent)
            .filter(|credentials| credentials.instance == holder.instance)
            .map(|credentials| &credentials.token)
    }

    /// Removes the agent from placement. Its sessions are updated incrementally.
    fn end_lease(&mut self, agent: &AgentId) {
        self.index.lease_ended(agent);
        if let Some(known) = self.state.agents.get_mut(agent) {
            known.instance = AgentInstance::NONE;
        }
    }

    /// Processes the sessions affected by agents that joined or left, up to the limit for one entry.
    pub(super) fn catch_up(&mut self, meta: EntryMeta, effects: &mut Vec<Effect>) -> Result<Reply, Rejection> {
        let mut room = limits::SESSIONS_AT_ONCE;
        while let Some(gone) = self.index.leaving.first().cloned() {
            let host = self.state.agents.get(&gone).is_some_and(|known| known.store == StoreId::LOST);
            let with_order = self.index.sessions_of(&gone).keys().next().cloned();
            let Some(session) = with_order.or_else(|| self.index.next_at_home(&gone).filter(|_| host).cloned()) else {
                self.index.leaving.remove(&gone);
                self.state.agents.remove(&gone);
                self.state.credentials.remove(&gone);
                continue;
            };
            if room == 0 {
                return Ok(Reply::Done);
            }
            room -= 1;
            self.lose_roles(meta, &session, &gone, if host { AgentLoss::Host } else { AgentLoss::Lease }, effects)?;
        }
        let mut held: VecDeque<SessionId> = self.held_by_cordons().take(room).cloned().collect();
        while room > 0
            && let Some(session) = held.pop_front().or_else(|| self.index.next_to_place().cloned())
        {
            room -= 1;
            self.on(meta, &session, |ctx, session| {
                agent_loss::reattach_disks(ctx, session, effects);
                placement::place_waiting(ctx, session, effects);
                relocation::move_to_preferred(ctx, session, effects);
                Ok(Reply::Done)
            })?;
        }
        Ok(Reply::Done)
    }

    fn lose_roles(
        &mut self,
        meta: EntryMeta,
        session: &SessionId,
        agent: &AgentId,
        gone: AgentLoss,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        self.on(meta, session, |ctx, session| {
            agent_loss::lose_agent(ctx, session, agent, gone, effects);
            Ok(Reply::Done)
        })
    }
}
