//! The leader's background work, mirroring `node/src/leases/leader.rs`: it expires the leases of unresponsive agents
//! where that lets a session proceed, and continues deferred work.

use std::collections::BTreeMap;
use std::time::Duration;

use rekindle_statemachine::agents::{AckKind, AwaitedAck};
use rekindle_statemachine::command::Command;
use rekindle_statemachine::ids::{AgentId, AgentInstance};

use super::agent::LeaderMessage;
use super::world::World;

pub(super) const LEASE_DURATION: Duration = Duration::from_secs(3);
/// How long an agent may take to report a position, or to acknowledge.
const POSITION_TIMEOUT: Duration = Duration::from_secs(5);
const ACK_TIMEOUT: Duration = Duration::from_secs(300);

type PendingAck = (AgentId, AgentInstance, AckKind, u64);

/// The leader's in-memory state.
#[derive(Debug, Default)]
pub(super) struct Leader {
    /// Its node ID.
    pub(super) number: u64,
    /// When it became leader.
    pub(super) since: Duration,
    /// For each pending acknowledgement, when it was first seen and its timeout.
    debts: BTreeMap<PendingAck, (Duration, Duration)>,
}

impl World {
    /// Whether an agent has not renewed its lease with this leader for a whole lease duration.
    fn is_silent(&self, name: &AgentId) -> bool {
        let agent = self.agents.iter().enumerate().find(|(_, agent)| agent.name == *name);
        agent.is_none_or(|(at, agent)| {
            !self.is_renewed(at) && agent.link.renewed.max(self.leader.since) + LEASE_DURATION <= self.now
        })
    }

    /// Elects a new leader, which knows only what is in the log.
    pub(super) fn change_leader(&mut self) {
        self.leader = Leader { number: self.leader.number + 1, since: self.now, debts: BTreeMap::new() };
        for agent in &mut self.agents {
            agent.link.cut();
            agent.link.revoked = false;
        }
    }

    /// Handles expired leases and overdue acknowledgements.
    pub(super) fn lead(&mut self) {
        while self.machine.is_behind() {
            self.apply(None, Command::CatchUp);
        }
        let holders: Vec<(AgentId, AgentInstance)> =
            self.machine.agents().map(|agent| (agent.id.clone(), agent.instance)).collect();
        let silent = holders.iter().map(|(name, _)| name).filter(|name| self.is_silent(name));
        let expirable = self.machine.silence(silent.cloned()).expirable();
        let mut over: Vec<(AgentId, AgentInstance)> = Vec::new();
        for (name, instance) in holders {
            if expirable.contains(&name) || (self.is_silent(&name) && self.is_revoked(&name)) {
                over.push((name, instance));
            }
        }
        let (mut debts, mut late) = (BTreeMap::new(), Vec::new());
        for owed in self.machine.awaited(..).flat_map(|(_, owed)| owed) {
            let patience = match owed.what {
                _ if self.is_silent(&owed.agent) => Duration::from_millis(owed.lost_after_ms),
                AckKind::Positions | AckKind::Release => POSITION_TIMEOUT,
                AckKind::Acknowledgements => ACK_TIMEOUT,
            };
            let debt = (owed.agent.clone(), owed.instance, owed.what, owed.revision);
            let since = self.leader.debts.get(&debt).map_or(self.now, |(since, _)| *since);
            debts.insert(debt, (since, patience));
            if since + patience >= self.now {
                continue;
            }
            if self.is_silent(&owed.agent) {
                over.push((owed.agent, owed.instance));
            } else {
                late.push(owed);
            }
        }
        self.leader.debts = debts;
        over.sort();
        over.dedup();
        for (agent, instance) in over {
            self.apply(None, Command::ExpireAgent { agent, instance });
        }
        for owed in late {
            self.do_without(owed);
        }
    }

    fn is_revoked(&self, name: &AgentId) -> bool {
        self.agents.iter().any(|agent| agent.name == *name && agent.link.revoked)
    }

    /// Handles a live agent whose acknowledgement is overdue.
    fn do_without(&mut self, AwaitedAck { agent, session, generation, revision, what, .. }: AwaitedAck) {
        if what != AckKind::Release {
            if self.machine.can_be_relieved(&session, &agent) {
                self.apply(None, Command::RelieveAgent { session, generation, agent, revision });
            }
            return;
        }
        let Some(at) = self.agents.iter().position(|known| known.name == agent) else { return };
        let (now, renewed) = (self.now, self.is_renewed(at));
        let link = &mut self.agents[at].link;
        if renewed {
            link.renewed = now;
        }
        if link.up && !std::mem::replace(&mut link.revoked, true) {
            link.down.push_back(LeaderMessage::Dismissed);
            self.tell(at, || "is dismissed, and its lease expires".to_owned());
        }
    }

    /// The leader's next deadline.
    pub(super) fn next_look(&self) -> Option<Duration> {
        let debts = self.leader.debts.values().map(|(since, patience)| *since + *patience);
        let leases = self.machine.agents().filter_map(|holder| {
            let (at, agent) = self.agents.iter().enumerate().find(|(_, agent)| agent.name == holder.id)?;
            (!self.is_renewed(at)).then_some(agent.link.renewed.max(self.leader.since) + LEASE_DURATION)
        });
        debts.chain(leases).map(|at| at + Duration::from_millis(1)).filter(|at| *at > self.now).min()
    }
}
