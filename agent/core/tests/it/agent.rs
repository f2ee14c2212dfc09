//! An agent's engine with its stream to the leader. A test decides when each side takes the next item of that stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rekindle_agent_core::{Effect, Engine, ParkingLimits, ProcessId};
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::Command;
use rekindle_model::directive::outages::Outages;
use rekindle_model::directive::{Assignment, StreamEvent, ToAgent, ToLeader, relocation_directive};
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::report::Report;
use rekindle_model::session::placement::{DelegationId, Stage};
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker, VERSION};

use crate::world::Cluster;

/// A model of an agent's worker processes.
pub(crate) trait Workers: Default {
    fn spawn(&mut self, _process: ProcessId) {}
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>);
    /// An item of a stream leaves for the leader.
    fn stream(&mut self, _item: StreamEvent) {}
    /// Returns false if the agent cannot reach the process, and so learns of no exit.
    fn kill(&mut self, process: ProcessId) -> bool;
}

pub(crate) struct Agent<W> {
    pub(crate) host: Host,
    pub(crate) engine: Engine,
    pub(crate) workers: W,
    /// The agent's workers that run on other agents.
    pub(crate) remote: BTreeMap<ProcessId, DelegationId>,
    /// The agent's requests to close a delegation, in flight to the leader.
    pub(crate) requests: VecDeque<(DelegationId, Stage)>,
    /// If set, effects for other agents are collected here, and those agents run the remote workers.
    pub(crate) delegated: Option<Vec<Effect>>,
    /// If set, the workers are attached, and those that would be killed are collected here.
    pub(crate) disconnecting: Option<Vec<ProcessId>>,
    /// Those that the leader has sent last on this stream.
    pub(crate) outages: Option<Outages>,
    pub(crate) parking: Option<ParkingLimits>,
    /// The number of instances that it has started, also before its restarts.
    pub(crate) starts: usize,
    /// When the engine has to be polled again.
    pub(crate) deadline: Option<EntryTime>,
    pub(crate) to_leader: VecDeque<Report>,
    /// The ended sessions of which no code runs any more, in flight to the leader.
    pub(crate) vacated: VecDeque<Generation>,
    pub(crate) from_leader: VecDeque<ToAgent>,
}

impl<W: Workers> Agent<W> {
    pub(crate) fn new(host: Host) -> Self {
        let (engine, workers, remote, requests, to_leader, vacated, from_leader) = Default::default();
        Agent {
            host,
            engine,
            workers,
            remote,
            requests,
            delegated: None,
            disconnecting: None,
            outages: None,
            parking: None,
            starts: 0,
            deadline: None,
            to_leader,
            vacated,
            from_leader,
        }
    }

    /// Restarts the agent, which loses its in-memory state and its workers.
    pub(crate) fn restart(&mut self, cluster: &mut Cluster) {
        let delegated = self.delegated.as_ref().map(|_| Vec::new());
        let parking = self.parking;
        let host = cluster.register(&self.host.agent.0, self.host.instance.0 + 1);
        *self = Agent { delegated, starts: self.starts, ..Agent::new(host) };
        if let Some(limits) = parking {
            self.park(limits);
        }
    }

    /// Lets a new agent keep the instances of evicted sessions.
    pub(crate) fn park(&mut self, limits: ParkingLimits) {
        self.parking = Some(limits);
        self.engine = Engine::default().with_parking(limits);
    }

    /// The stream breaks, and a new one starts.
    pub(crate) fn reconnect(&mut self, cluster: &Cluster) {
        self.to_leader.clear();
        self.requests.clear();
        self.from_leader.clear();
        self.outages = None;
        let sessions: BTreeSet<Generation> = cluster.machine.index().hosted(&self.host).collect();
        for session in &sessions {
            self.direct(cluster, *session);
        }
        self.from_leader.push_back(ToAgent::Synchronized(sessions));
    }

    fn direct(&mut self, cluster: &Cluster, generation: Generation) {
        let apps = cluster.machine.state().apps();
        match apps.loaded(generation).filter(|session| session.host() == Some(&self.host)) {
            Some(session) => {
                self.from_leader.push_back(ToAgent::Revision(session.revision, Arc::clone(apps.spec_of(session))));
                self.from_leader.push_back(ToAgent::Assign(Box::new(session.into())));
                self.from_leader.extend(relocation_directive(session));
            }
            None => self.from_leader.push_back(ToAgent::Revoke { session: generation, epoch: None }),
        }
        self.from_leader.extend(apps.has_remnant(generation, &self.host).then_some(ToAgent::Vacate(generation)));
    }

    /// The agent takes the next directive.
    pub(crate) fn handle_directive(&mut self, cluster: &Cluster) {
        if let Some(directive) = self.from_leader.pop_front() {
            self.engine.handle_directive(directive, cluster.now);
        }
    }

    /// The leader commits the next report. Returns it unless it was stale or repeated.
    pub(crate) fn report(&mut self, cluster: &mut Cluster) -> Option<Report> {
        let report = self.to_leader.pop_front()?;
        let Report { session, epoch, sequence, .. } = report;
        let is_new =
            cluster.machine.state().apps().loaded(session).is_some_and(|it| Assignment::from(it).sequence < sequence);
        let applied = cluster.apply(Command::Report(report.clone())).is_ok();
        self.from_leader.push_back(if applied {
            ToAgent::Acknowledge { session, epoch, sequence }
        } else {
            ToAgent::Revoke { session, epoch: Some(epoch) }
        });
        (applied && is_new).then_some(report)
    }

    pub(crate) fn poll(&mut self, cluster: &Cluster) {
        let mut killed = Vec::new();
        let (effects, deadline) = self.engine.poll(cluster.now);
        self.deadline = deadline;
        for effect in effects {
            if let Effect::Spawn { process, remote: Some(remote), .. } | Effect::Attach { process, remote, .. } =
                &effect
            {
                self.remote.insert(*process, remote.delegation.id(remote.session));
            }
            let is_remote = match &effect {
                Effect::Spawn { process, .. }
                | Effect::Attach { process, .. }
                | Effect::Kill(process)
                | Effect::Write(process, _)
                | Effect::Mark(process, ..) => self.remote.contains_key(process),
                effect => matches!(effect, Effect::Inherit(_)),
            };
            if let Some(delegated) = self.delegated.as_mut().filter(|_| is_remote) {
                delegated.push(effect);
                continue;
            }
            match effect {
                Effect::Inherit(remote) => {
                    let (id, epoch) = (remote.delegation.id(remote.session), remote.epoch.expect("an assignment"));
                    self.engine.inherit((&id, epoch), Err("connection refused".to_owned()), cluster.now);
                }
                Effect::Spawn { process, .. } => {
                    self.workers.spawn(process);
                    let header = FromWorker::Hello { protocol: VERSION, editions: <_>::default() };
                    self.engine.accept(
                        process,
                        Frame { instance: InstanceId(0), header, body: "".into() },
                        cluster.now,
                    );
                }
                Effect::Kill(process) => killed.push(process),
                Effect::Write(process, frame) => {
                    self.starts += usize::from(matches!(frame.header, ToWorker::Start { .. }));
                    self.workers.write(process, frame);
                }
                Effect::SendToLeader(ToLeader::Report(report)) => self.to_leader.push_back(report),
                Effect::SendToLeader(ToLeader::Delegation(id, stage)) => self.requests.push_back((id, stage)),
                Effect::SendToLeader(ToLeader::Vacated(session)) => self.vacated.push_back(session),
                Effect::SendToLeader(ToLeader::Stream(_, item)) => self.workers.stream(item),
                Effect::SendToLeader(_)
                | Effect::Measure(..)
                | Effect::Mark(..)
                | Effect::Attach { .. }
                | Effect::Disagreement(_) => {}
            }
        }
        for process in killed {
            self.kill(process, cluster);
        }
    }

    pub(crate) fn kill(&mut self, process: ProcessId, cluster: &Cluster) {
        if let Some(disconnecting) = &mut self.disconnecting {
            disconnecting.push(process);
        } else if self.workers.kill(process) {
            self.remote.remove(&process);
            self.engine.exited(process, "was killed", cluster.now);
        }
    }
}

/// The leader sends the directives that its entries have caused.
pub(crate) fn send_directives<W: Workers>(cluster: &mut Cluster, agents: &mut [Agent<W>]) {
    for (host, session) in std::mem::take(&mut cluster.directives) {
        if let Some(agent) = agents.iter_mut().find(|agent| agent.host == host) {
            agent.direct(cluster, session);
        }
    }
}
