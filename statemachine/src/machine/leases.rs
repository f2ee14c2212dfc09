//! Applies the commands that register, expire, cordon or drain an agent or declare it lost, and updates the sessions that this affects.

use std::collections::BTreeSet;

use rekindle_model::cluster::access::TokenDigest;
use rekindle_model::cluster::agents::{Agent, check_agent, check_name};
use rekindle_model::cluster::leases::{AgentCredential, Duty, LeaseEffect};
use rekindle_model::cluster::limits;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, AgentInstance, NodeId, StoreId};
use rekindle_model::reply::reasons::{InvalidReason, Quantity};
use rekindle_model::reply::{EntryReply, Rejection};

use crate::StateMachine;
use crate::machine::legacy::SESSIONS_AT_ONCE;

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
        if let Some(session) = self.legacy().stranded_on(agent, traits) {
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

    /// Whether sessions are waiting for [`Command::CatchUp`](rekindle_state::entry::EntryCommand::CatchUp).
    pub fn is_behind(&self) -> bool {
        !self.leaving.is_empty() || self.legacy().can_place(&self.state.duties)
    }

    /// The silent agents whose leases should end: they host nothing, or a responsive agent can take over. The others may
    /// come back, and none of their work is lost in the meantime.
    pub fn expirable<'a>(&self, silent: &BTreeSet<&'a AgentId>) -> BTreeSet<&'a AgentId> {
        let hosts = self.index.hosts().filter(|host| self.holds_lease(host));
        let hosts: BTreeSet<_> = hosts.map(|host| &host.agent).collect();
        let is_available = |other: &&Agent| !silent.contains(&other.id) && self.state.duty(&other.id) == Duty::Open;
        let is_replaceable =
            |agent: &Agent| self.state.agents().filter(is_available).any(|other| other.traits.overlaps(&agent.traits));
        silent
            .iter()
            .copied()
            .filter(|id| !hosts.contains(id) || self.state.agent(id).is_some_and(is_replaceable))
            .collect()
    }

    /// Starts a lease. Idempotent for the same instance. A new instance ends the previous one's lease, and gets its own
    /// in the same entry if little work remains.
    pub(super) fn register_agent(&mut self, proposer: NodeId, agent: Agent) -> Result<EntryReply, Rejection> {
        self.admits(&agent.id, agent.instance, &agent.address, &agent.traits)?;
        let id = agent.id.clone();
        match self.state.agents.get(&id) {
            Some(known) if known.instance == agent.instance => return Ok(EntryReply::Done),
            // The previous lease is still being cleaned up, so the agent has to retry.
            Some(known) if !known.holds_lease() => {}
            Some(known) => {
                let (instance, before) = (known.instance, known.store);
                self.lease_effects.push(LeaseEffect::Dismiss {
                    agent: id.clone(),
                    instance,
                    superseded_by: Some(agent.clone()),
                });
                self.end_lease(&id);
                if self.legacy.can_update_at_once(&id) {
                    // The new instance may have a different disk, or none.
                    let now = agent.store;
                    self.start_lease(agent);
                    self.replace_legacy_roles(proposer, &id, (before, now))?;
                }
            }
            None => self.start_lease(agent),
        }
        self.catch_up(proposer)
    }

    /// Ends a lease.
    pub(super) fn expire_agent(
        &mut self,
        proposer: NodeId,
        agent: &AgentId,
        instance: AgentInstance,
    ) -> Result<EntryReply, Rejection> {
        if self.state.agent(agent).is_none_or(|known| known.instance != instance) {
            return Err(Rejection::UnknownAgent(agent.clone()));
        }
        self.lease_effects.push(LeaseEffect::Dismiss { agent: agent.clone(), instance, superseded_by: None });
        self.end_lease(agent);
        self.catch_up(proposer)
    }

    /// Declares an agent and its disk lost, whether it holds a lease or not.
    pub(super) fn declare_lost(&mut self, proposer: NodeId, id: &AgentId) -> Result<EntryReply, Rejection> {
        if let Some(instance) = self.state.agent(id).map(|known| known.instance) {
            self.lease_effects.push(LeaseEffect::Dismiss { agent: id.clone(), instance, superseded_by: None });
        } else if self.state.agents.get(id).is_none() && self.legacy.index.next_at_home(id).is_none() {
            let reason = format!("no agent `{id}` is known: it holds no lease, and nothing waits for it");
            return Err(Rejection::invalid(reason));
        }
        self.give_up(id);
        self.catch_up(proposer)
    }

    /// Marks the agent and its disk as permanently lost. Its sessions are updated incrementally.
    pub(super) fn give_up(&mut self, id: &AgentId) {
        if let Some(known) = self.state.agents.get_mut(id) {
            known.store = StoreId::LOST;
        } else {
            let (instance, address, store) = (AgentInstance::NONE, String::new(), StoreId::LOST);
            let (registered, traits) = (self.state.time, AgentProfile::default());
            let known = Agent { id: id.clone(), instance, address, registered, store, traits };
            self.state.agents.insert(id.clone(), known);
        }
        self.end_lease(id);
    }

    /// Sets whether an agent accepts new roles, and whether it keeps its current ones.
    pub(super) fn cordon(&mut self, proposer: NodeId, id: &AgentId, duty: Duty) -> Result<EntryReply, Rejection> {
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
                (Duty::Open, _) => self.legacy.index.withdraw(id),
                (_, Duty::Open) => self.legacy.index.offer(agent),
                _ => {}
            }
            self.lease_effects.push(LeaseEffect::Assign { agent: id.clone(), duty });
        }
        self.catch_up(proposer)
    }

    /// Sets the lease TTL, unless it is already set.
    pub(super) fn set_lease(&mut self, ttl_ms: u64) -> Result<EntryReply, Rejection> {
        if ttl_ms == 0 {
            return Err(Rejection::Invalid(InvalidReason::ZeroLease));
        }
        self.state.lease_ttl_ms.get_or_insert(ttl_ms);
        Ok(EntryReply::Done)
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
    ) -> Result<EntryReply, Rejection> {
        if self.state.agent(agent).is_none_or(|known| known.instance != instance) {
            return Err(Rejection::UnknownAgent(agent.clone()));
        }
        self.state.credentials.insert(agent.clone(), AgentCredential { instance, token });
        Ok(EntryReply::Done)
    }

    /// The token digest of the agent instance that holds the lease, if one is recorded.
    pub fn agent_token(&self, agent: &AgentId) -> Option<&TokenDigest> {
        let holder = self.state.agent(agent)?;
        self.state
            .credentials
            .get(agent)
            .filter(|credentials| credentials.instance == holder.instance)
            .map(|credentials| &credentials.token)
    }

    fn start_lease(&mut self, agent: Agent) {
        self.leaving.remove(&agent.id);
        if self.state.duty(&agent.id) == Duty::Open {
            self.legacy.index.offer(&agent);
        }
        self.state.agents.insert(agent.id.clone(), agent);
    }

    /// Removes the agent from placement. Its sessions are updated incrementally.
    fn end_lease(&mut self, agent: &AgentId) {
        self.leaving.insert(agent.clone());
        self.legacy.index.withdraw(agent);
        if let Some(known) = self.state.agents.get_mut(agent) {
            known.instance = AgentInstance::NONE;
        }
    }

    /// Removes the agents whose leases have ended, after updating their deployment sessions up to the limit for one entry.
    pub(super) fn catch_up(&mut self, proposer: NodeId) -> Result<EntryReply, Rejection> {
        let mut capacity = SESSIONS_AT_ONCE;
        while let Some(gone) = self.leaving.first().cloned() {
            let has_lost_disk = self.state.agents.get(&gone).is_some_and(|known| known.store == StoreId::LOST);
            if !self
                .replay(proposer, |replay, changes| replay.remove_agent(&gone, has_lost_disk, &mut capacity, changes))?
            {
                return Ok(EntryReply::Done);
            }
            self.leaving.remove(&gone);
            self.state.agents.remove(&gone);
            self.state.credentials.remove(&gone);
        }
        let duties = self.state.duties.clone();
        self.replay(proposer, |replay, changes| replay.place_waiting(&duties, capacity, changes))?;
        Ok(EntryReply::Done)
    }
}
