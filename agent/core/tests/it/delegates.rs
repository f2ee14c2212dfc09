//! The part of the simulation that spreads sessions: random placement, and agents that run workers for another agent.
//!
//! A remote worker is among the workers of its home agent while their stream lasts. When that breaks, the process keeps running as an
//! orphan until its own agent kills it.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rekindle_agent_core::ProcessId;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Command, Place};
use rekindle_model::ids::SessionSecret;
use rekindle_model::session::Session;
use rekindle_model::session::placement::{DelegationId, Share, Stage, seats};

use crate::agent::Agent;
use crate::simulation::{Process, Processes};
use crate::world::Cluster;

#[derive(Default)]
pub(crate) struct Delegates {
    orphans: Vec<(DelegationId, Process)>,
}

impl Delegates {
    pub(crate) fn orphans(&self) -> impl Iterator<Item = &Process> {
        self.orphans.iter().map(|(_, process)| process)
    }

    pub(crate) fn step(
        &mut self,
        cluster: &mut Cluster,
        agents: &mut [Agent<Processes>],
        faulty: bool,
        random: &mut StdRng,
    ) {
        // An agent accepts streams only for the delegations of its current lease.
        let known: BTreeSet<_> =
            agents.iter().flat_map(|it| delegations(cluster, &it.host)).map(|(id, _)| id).collect();
        for agent in &mut *agents {
            let is_new = |process: &ProcessId| agent.workers.get(process).is_some_and(|it| it.instances.is_empty());
            let refused = agent.remote.iter().filter(|(process, id)| is_new(process) && !known.contains(id));
            for process in refused.map(|(process, _)| *process).collect::<Vec<_>>() {
                self.disconnect(agent, process);
            }
        }
        let at = random.random_range(0..agents.len());
        match random.random_range(0..400) {
            0..60 => place(cluster, &agents.iter().map(|agent| agent.host.clone()).collect::<Vec<_>>(), random),
            60..100 => {
                if let Some((id, stage)) = agents[at].requests.pop_front() {
                    drop(cluster.apply(Command::Delegation(id, stage)));
                }
            }
            100..115 => self.confirm(cluster, agents, at),
            115 if faulty => {
                if let Some(process) = agents[at].remote.keys().copied().choose(random) {
                    self.disconnect(&mut agents[at], process);
                }
            }
            116 if faulty => {
                if let Some(id) = delegations(cluster, &agents[at].host).into_iter().choose(random) {
                    drop(cluster.apply(Command::Delegation(id.0, Stage::Leaving)));
                }
            }
            _ => {}
        }
    }

    /// The agent is about to restart. The processes on its host die, and those that it started elsewhere do not.
    pub(crate) fn lose_agent(&mut self, agents: &mut [Agent<Processes>], at: usize) {
        let name = agents[at].host.agent.clone();
        for process in agents[at].remote.keys().copied().collect::<Vec<_>>() {
            self.disconnect(&mut agents[at], process);
        }
        self.end_where(agents, |id| id.agent == name);
    }

    /// An agent kills the processes of its delegations that are closing or gone, and confirms that.
    fn confirm(&mut self, cluster: &mut Cluster, agents: &mut [Agent<Processes>], at: usize) {
        let own = delegations(cluster, &agents[at].host);
        let is_open = |id: &DelegationId| own.iter().any(|(own, stage)| own == id && *stage < Stage::Closing);
        let name = agents[at].host.agent.clone();
        self.end_where(agents, |id| id.agent == name && !is_open(id));
        for (id, _) in own.iter().filter(|(id, _)| !is_open(id)) {
            cluster.apply(Command::Delegation(id.clone(), Stage::Ended)).expect("it was closing");
        }
    }

    fn end_where(&mut self, agents: &mut [Agent<Processes>], ends: impl Fn(&DelegationId) -> bool) {
        for agent in agents {
            let ending: Vec<_> = agent.remote.iter().filter(|(_, id)| ends(id)).map(|(process, _)| *process).collect();
            for process in ending {
                self.disconnect(agent, process);
            }
        }
        self.orphans.retain(|(id, _)| !ends(id));
    }

    fn disconnect(&mut self, home: &mut Agent<Processes>, process: ProcessId) {
        self.orphans.extend(home.remote.remove(&process).zip(home.workers.remove(&process)));
        home.engine.unreachable(process, "connection reset");
    }
}

fn sessions(cluster: &Cluster) -> impl Iterator<Item = &Session> {
    cluster.machine.state().apps().loaded_sessions()
}

pub(crate) fn delegations(cluster: &Cluster, host: &Host) -> Vec<(DelegationId, Stage)> {
    let of = |session: &Session| session.placement.delegation_to(host).map(|it| (it.id(session.generation), it.stage));
    sessions(cluster).filter_map(of).collect()
}

/// Proposes a random agent for each seat that has none. The state machine has to reject the placements that are not safe.
pub(crate) fn place(cluster: &mut Cluster, hosts: &[Host], random: &mut StdRng) {
    let Some(session) = sessions(cluster).choose(random) else { return };
    let spec = cluster.machine.state().apps().spec_of(session);
    let open = seats(spec, session.network(spec)).filter(|(seat, _)| session.host_of(*seat).is_none());
    let mut any = || hosts.choose(random).expect("some agents").clone();
    let share = |(seat, _)| Share {
        host: any(),
        address: String::new(),
        token: SessionSecret::new([1; 32]),
        seats: BTreeSet::from([seat]),
    };
    let shares: Vec<_> = open.map(share).collect();
    if shares.is_empty() && session.host().is_some() {
        return;
    }
    let home = session.host().or(shares.first().map(|share| &share.host)).unwrap_or(&hosts[0]).clone();
    let place =
        Place { session: session.generation, planned_for: (session.placement.epoch, session.revision), home, shares };
    drop(cluster.apply(Command::Place(Box::new(place))));
}
