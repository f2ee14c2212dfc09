//! The agents that run workers for a spread session, with their real transcripts, and the streams between them and the home agent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::RngExt;
use rand::seq::IteratorRandom;
use rekindle_agent_core::handover::{Custody, Mark, WorkerId};
use rekindle_agent_core::{Effect, ProcessId, Remote};
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Command, Place};
use rekindle_model::ids::{Epoch, SessionSecret};
use rekindle_model::session::placement::{DelegationId, Seat, Share, Stage, seats};
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker, VERSION};

use super::model::Instance;
use super::{Faults, Process, SESSION, World};
use crate::{delegates, world};

#[derive(Default)]
pub(super) struct Sites {
    /// The first agent is the home and runs the first role, and runs no other.
    pub(super) is_pinned: bool,
    sites: BTreeMap<DelegationId, Site>,
}

#[derive(Default)]
struct Site {
    owner: Option<Epoch>,
    custody: Custody,
    workers: BTreeMap<WorkerId, Worker>,
}

#[derive(Default)]
struct Worker {
    process: Process,
    is_dead: bool,
    /// `None` between a handover and the new home agent's stream.
    link: Option<Link>,
}

struct Link {
    home: Host,
    process: ProcessId,
    inputs: VecDeque<Input>,
    /// The worker's frames; `None` stands for its exit.
    outputs: VecDeque<Option<Frame<FromWorker>>>,
}

enum Input {
    Frame(Box<Frame<ToWorker>>),
    Mark(InstanceId, Mark),
    Kill,
}

impl Link {
    fn new(home: &Host, process: ProcessId) -> Self {
        Link { home: home.clone(), process, inputs: VecDeque::new(), outputs: VecDeque::new() }
    }
}

impl Worker {
    fn read(&mut self, id: WorkerId, custody: &mut Custody) {
        match self.link.as_mut().and_then(|link| link.inputs.pop_front()) {
            Some(Input::Frame(frame)) => {
                let mut frame = *frame;
                custody.input(id, &mut frame);
                self.process.inbox.push_back(frame);
            }
            Some(Input::Mark(instance, mark)) => custody.mark(id, instance, mark),
            Some(Input::Kill) => self.is_dead = true,
            None => {}
        }
    }
}

impl World {
    pub(super) fn step_sites(&mut self, at: usize, faults: Option<Faults>) {
        for home in 0..self.agents.len() {
            for effect in self.agents[home].delegated.replace(Vec::new()).unwrap_or_default() {
                self.perform(home, effect);
            }
        }
        for _ in 0..2 {
            self.work_remotely();
        }
        match self.random.random_range(0..600) {
            0..60 if self.sites.is_pinned => self.pin(),
            0..60 => {
                let hosts: Vec<_> = self.agents.iter().map(|agent| agent.host.clone()).collect();
                delegates::place(&mut self.cluster, &hosts, &mut self.random);
            }
            60..120 => {
                if let Some((id, stage)) = self.agents[at].requests.pop_front() {
                    drop(self.cluster.apply(Command::Delegation(id, stage)));
                }
            }
            120..180 => self.confirm(),
            180 if faults == Some(Faults::All) => {
                let workers = self.sites.sites.values_mut().flat_map(|site| site.workers.values_mut());
                workers.choose(&mut self.random).into_iter().for_each(|worker| worker.is_dead = true);
            }
            _ => {}
        }
        let remote = self.sites.sites.values().flat_map(|site| site.workers.values()).filter(|it| !it.is_dead);
        let processes = self.agents.iter().flat_map(|it| it.workers.0.values()).chain(remote.map(|it| &it.process));
        let mut acting = BTreeSet::new();
        if let Some(role) =
            processes.flat_map(|it| it.instances.values()).filter_map(Instance::role).find(|it| !acting.insert(*it))
        {
            self.outside.complaints.push(format!("{role:?} runs twice at once"));
        }
    }

    /// Restarts an agent, which loses its in-memory state and the workers on its host. With `flushes`, the data that it has already sent to
    /// other agents still arrives.
    pub(super) fn restart(&mut self, at: usize, flushes: bool) {
        for effect in self.agents[at].delegated.as_mut().map(std::mem::take).filter(|_| flushes).unwrap_or_default() {
            self.perform(at, effect);
        }
        let host = self.agents[at].host.clone();
        self.end_sites(|id| id.agent == host.agent);
        for Site { custody, workers, .. } in self.sites.sites.values_mut().filter(|_| flushes) {
            for (id, worker) in workers {
                while worker.link.as_ref().is_some_and(|link| !link.inputs.is_empty()) {
                    worker.read(*id, custody);
                }
            }
        }
        self.agents[at].restart(&mut self.cluster);
    }

    fn open_site(&mut self, remote: &Remote) -> Option<&mut Site> {
        let id = remote.delegation.id(remote.session);
        let host = &remote.delegation.share.host;
        let is_open = delegates::delegations(&self.cluster, host).iter().any(|it| it.0 == id && it.1 < Stage::Closing);
        (is_open && self.agents.iter().any(|agent| agent.host == *host))
            .then(|| self.sites.sites.entry(id).or_default())
    }

    fn perform(&mut self, home: usize, effect: Effect) {
        let (host, now) = (self.agents[home].host.clone(), self.cluster.now);
        let (process, input) = match effect {
            Effect::Spawn { process, role: Some(pool), remote: Some(remote), .. } => {
                let site = self.open_site(&remote).filter(|site| site.owner.is_none_or(|it| Some(it) == remote.epoch));
                let Some(site) = site else { return self.agents[home].engine.unreachable(process, "refused") };
                site.owner = remote.epoch;
                let (id, mut link) = (site.custody.launch(pool), Link::new(&host, process));
                let mut hello = Frame {
                    instance: InstanceId(0),
                    header: FromWorker::Hello { protocol: VERSION, editions: <_>::default() },
                    body: "".into(),
                };
                site.custody.output(id, &mut hello);
                link.outputs.push_back(Some(hello));
                return drop(site.workers.insert(id, Worker { link: Some(link), ..Worker::default() }));
            }
            Effect::Inherit(remote) => {
                let handover = self.open_site(&remote).filter(|site| site.owner < remote.epoch).map(|site| {
                    let (frames, kept) = site.custody.hand_over();
                    site.owner = remote.epoch;
                    site.workers.retain(|id, _| kept.contains(id));
                    site.workers.values_mut().for_each(|worker| worker.link = None);
                    frames
                });
                let (id, epoch) = (remote.delegation.id(remote.session), remote.epoch.expect("an assignment"));
                return self.agents[home].engine.inherit(
                    (&id, epoch),
                    handover.ok_or_else(|| "refused".to_owned()),
                    now,
                );
            }
            Effect::Attach { process, remote, worker, aliases } => {
                let site = self.open_site(&remote).filter(|site| site.owner == remote.epoch);
                let Some(site) = site else { return self.agents[home].engine.unreachable(process, "refused") };
                site.custody.attach(worker, &aliases);
                return site.workers.get_mut(&worker).expect("handed over").link = Some(Link::new(&host, process));
            }
            Effect::Write(process, frame) => (process, Input::Frame(Box::new(frame))),
            Effect::Mark(process, instance, mark) => (process, Input::Mark(instance, mark)),
            Effect::Kill(process) => (process, Input::Kill),
            other => panic!("{other:?}"),
        };
        let links =
            self.sites.sites.values_mut().flat_map(|it| it.workers.values_mut()).filter_map(|it| it.link.as_mut());
        if let Some(link) = links.into_iter().find(|link| link.home == host && link.process == process) {
            link.inputs.push_back(input);
        }
    }

    fn work_remotely(&mut self) {
        let Some(Site { custody, workers, .. }) = self.sites.sites.values_mut().choose(&mut self.random) else {
            return;
        };
        let Some((&id, worker)) = workers.iter_mut().filter(|(_, it)| it.link.is_some()).choose(&mut self.random)
        else {
            return;
        };
        for _ in 0..self.random.random_range(0..4) {
            worker.read(id, custody);
        }
        let link = worker.link.as_mut().expect("chosen for it");
        if !worker.is_dead {
            for mut frame in worker.process.work((&self.spec, &mut self.outside, &mut self.random)) {
                custody.output(id, &mut frame);
                link.outputs.push_back(Some(frame));
            }
        } else if link.outputs.back() != Some(&None) {
            custody.exited(id);
            link.outputs.push_back(None);
        }
        let Some(home) = self.agents.iter_mut().find(|agent| agent.host == link.home) else { return };
        let (process, count) = (link.process, link.outputs.len().min(self.random.random_range(0..5)));
        for output in link.outputs.drain(..count).collect::<Vec<_>>() {
            if let Some(frame) = output {
                home.engine.accept(process, frame, self.cluster.now);
            } else {
                workers.remove(&id);
                home.remote.remove(&process);
                home.engine.exited(process, "was killed", self.cluster.now);
            }
        }
    }

    /// The agents kill the workers of the delegations that are closing or gone, and confirm that.
    fn confirm(&mut self) {
        let all: Vec<_> =
            self.agents.iter().flat_map(|agent| delegates::delegations(&self.cluster, &agent.host)).collect();
        self.end_sites(|id| !all.iter().any(|(own, stage)| own == id && *stage < Stage::Closing));
        for (id, _) in all.into_iter().filter(|(_, stage)| *stage == Stage::Closing) {
            self.cluster.apply(Command::Delegation(id, Stage::Ended)).expect("it was closing");
        }
    }

    fn end_sites(&mut self, ends: impl Fn(&DelegationId) -> bool) {
        let workers =
            self.sites.sites.extract_if(.., |id, _| ends(id)).flat_map(|(_, site)| site.workers.into_values());
        for link in workers.filter_map(|worker| worker.link) {
            if let Some(home) = self.agents.iter_mut().find(|agent| agent.host == link.home) {
                home.engine.unreachable(link.process, "connection reset");
            }
        }
    }

    fn pin(&mut self) {
        let Some(session) = self.cluster.machine.state().apps().find_loaded(&world::id(SESSION)) else { return };
        let open = seats(&self.spec, &self.spec.network).filter(|(seat, _)| session.host_of(*seat).is_none());
        let share = |(seat, _): (Seat, _)| Share {
            host: self.agents[seat.role.index().min(2)].host.clone(),
            address: String::new(),
            token: SessionSecret::new([1; 32]),
            seats: [seat].into(),
        };
        let (home, shares) = (self.agents[0].host.clone(), open.map(share).collect::<Vec<_>>());
        if !shares.is_empty() {
            let place = Place {
                session: session.generation,
                planned_for: (session.placement.epoch, session.revision),
                home,
                shares,
            };
            drop(self.cluster.apply(Command::Place(Box::new(place))));
        }
    }
}
