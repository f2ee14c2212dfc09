//! Workers with `max_steps`, each attached to two agents. Steps take time, and outlast their connections.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rekindle_agent_core::{Disconnection, ProcessId};
use rekindle_model::command::{Command, Start};
use rekindle_model::directive::attachment::WorkerGrant;
use rekindle_model::ids::EntryTime;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::attached::Service;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};

use crate::agent::{Agent, Workers, send_directives};
use crate::worker::Outside;
use crate::world::{self, Cluster};

const TICK_MS: u64 = 10;
const MAX_TICKS: usize = 6_000;
const MAX_STEP_MS: u64 = 300;

/// An instance of a role.
pub(super) trait Model: Default {
    fn read(&mut self, header: ToWorker, body: &[u8], outside: &mut Outside);
    fn frames(&mut self) -> VecDeque<(FromWorker, Bytes)>;
}

#[derive(Default)]
pub(super) struct Sockets(BTreeMap<ProcessId, VecDeque<Frame<ToWorker>>>);

impl Workers for Sockets {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        self.0.entry(process).or_default().push_back(frame);
    }

    fn kill(&mut self, _process: ProcessId) -> bool {
        panic!("a healthy worker was disconnected")
    }
}

struct Connection<M> {
    id: ProcessId,
    asked: usize,
    lent: usize,
    instances: BTreeMap<InstanceId, M>,
    /// When each instance with new frames sends them, which is after its steps.
    due: BTreeMap<InstanceId, EntryTime>,
}

pub(super) struct Worker<M> {
    max_steps: usize,
    /// By agent.
    connections: [Connection<M>; 2],
    /// When each running step ends.
    running: Vec<EntryTime>,
    pub(super) steps: usize,
    pub(super) steps_in_doubt: usize,
}

pub(super) struct Fleet<M> {
    pub(super) random: StdRng,
    pub(super) cluster: Cluster,
    pub(super) agents: [Agent<Sockets>; 2],
    pub(super) workers: Vec<Worker<M>>,
    pub(super) outside: Outside,
    service: Service,
}

impl<M: Model> Fleet<M> {
    pub(super) fn new(seed: u64, spec: RevisionSpec) -> Self {
        let spec = spec.into_attached("1", &<_>::default());
        let service = Service::of(&spec);
        let outside = Outside { has_limit: !spec.limits.is_empty(), ..Outside::default() };
        let mut cluster = Cluster::with(spec);
        let agents = ["east", "west"].map(|name| Agent::new(cluster.register(name, 1)));
        Fleet { random: StdRng::seed_from_u64(seed), cluster, agents, workers: Vec::new(), outside, service }
    }

    pub(super) fn start(&mut self, name: &str, agent: usize) {
        let host = Some(self.agents[agent].host.clone());
        self.cluster.start(Start { host, ..world::start(name) }).expect("started");
    }

    pub(super) fn add_worker(&mut self, max_steps: usize) {
        let connections = [0, 1].map(|agent| self.connect(agent, max_steps));
        self.workers.push(Worker { max_steps, connections, running: Vec::new(), steps: 0, steps_in_doubt: 0 });
    }

    fn connect(&mut self, agent: usize, max_steps: usize) -> Connection<M> {
        let agent = &mut self.agents[agent];
        let id = agent.engine.attach_worker(WorkerGrant { service: self.service.clone(), lease_ms: MAX_STEP_MS });
        agent.engine.bound_worker(id, max_steps.try_into().expect("a place"));
        agent.poll(&self.cluster);
        Connection { id, asked: 0, lent: 0, instances: BTreeMap::new(), due: BTreeMap::new() }
    }

    /// A connection breaks, and the worker opens another.
    pub(super) fn reset(&mut self, worker: usize, agent: usize) {
        let (id, now) = (self.workers[worker].connections[agent].id, self.cluster.now);
        let engine = &mut self.agents[agent].engine;
        engine.disconnect_worker(id, Disconnection { cause: "was reset".to_owned(), lease_ends: now, is_fault: false });
        engine.confirm_worker(id, now);
        self.workers[worker].connections[agent] = self.connect(agent, self.workers[worker].max_steps);
    }

    pub(super) fn waiting_steps(&self) -> usize {
        self.agents.iter().flat_map(|agent| agent.engine.step_counts()).map(|(_, counts)| counts.waiting).sum()
    }

    pub(super) fn running_steps(&self) -> usize {
        self.agents.iter().flat_map(|agent| agent.engine.step_counts()).map(|(_, counts)| counts.running).sum()
    }

    /// Calls `is_done` before each tick.
    pub(super) fn run(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) -> Result<(), String> {
        for _ in 0..MAX_TICKS {
            if is_done(self) {
                return Ok(());
            }
            self.cluster.now.0 += TICK_MS;
            let first = self.random.random_range(0..2);
            for agent in [first, 1 - first] {
                self.serve(agent);
            }
            if let Some(complaint) = self.outside.complaints.pop() {
                return Err(complaint);
            }
        }
        Err(format!("stuck with {} waiting steps", self.waiting_steps()))
    }

    /// Runs until the sessions have finished, and the agents have returned every place.
    pub(super) fn finish(&mut self, mut meanwhile: impl FnMut(&mut Self)) -> Result<(), String> {
        self.run(|fleet| {
            meanwhile(fleet);
            let mut connections = fleet.workers.iter().flat_map(|worker| &worker.connections);
            fleet.cluster.machine.state().apps().unfinished() == 0
                && fleet.waiting_steps() + fleet.running_steps() == 0
                && connections.all(|it| it.lent + it.asked == 0)
        })
    }

    /// Fires the timers that are due, and assigns the sessions that need an agent.
    pub(super) fn wake(&mut self) {
        let sessions = self.cluster.machine.state().apps().loaded_sessions();
        for session in sessions.map(|session| session.generation).collect::<Vec<_>>() {
            let host = Some(self.agents[self.random.random_range(0..2)].host.clone());
            drop(self.cluster.apply(Command::Wake { session, host }));
        }
    }

    /// The engine is polled only after an input or at its deadline, so a missing deadline shows.
    fn serve(&mut self, at: usize) {
        let Fleet { random, cluster, agents, workers, outside, .. } = self;
        while !agents[at].to_leader.is_empty() && random.random_bool(0.6) {
            agents[at].report(cluster);
        }
        send_directives(cluster, agents);
        let agent = &mut agents[at];
        let mut has_input = !agent.from_leader.is_empty();
        while !agent.from_leader.is_empty() {
            agent.handle_directive(cluster);
        }
        for worker in workers {
            let id = worker.connections[at].id;
            let socket = agent.workers.0.entry(id).or_default();
            worker.running.retain(|ends| cluster.now < *ends);
            while let Some(frame) = socket.pop_front_if(|_| random.random_bool(0.9)) {
                worker.read(at, frame, outside, (cluster.now, random.random_range(TICK_MS..MAX_STEP_MS)));
            }
            for frame in worker.frames(at, cluster.now) {
                agent.engine.accept(id, frame, cluster.now);
                has_input = true;
            }
        }
        if has_input || agent.deadline.is_some_and(|at| at <= cluster.now) {
            agent.poll(cluster);
        }
    }
}

impl<M: Model> Worker<M> {
    fn read(&mut self, at: usize, frame: Frame<ToWorker>, outside: &mut Outside, (now, step_ms): (EntryTime, u64)) {
        let (connection, mut due) = (&mut self.connections[at], now);
        match frame.header {
            ToWorker::Reserve { count } => connection.asked += count,
            ToWorker::Unreserve { count } => connection.lent = connection.lent.saturating_sub(count),
            ToWorker::Run { unknown, .. } => {
                connection.lent = connection.lent.saturating_sub(1);
                due.0 += step_ms;
                self.running.push(due);
                self.steps += 1;
                self.steps_in_doubt += usize::from(unknown);
            }
            _ => {}
        }
        if self.running.len() > self.max_steps {
            outside.complaints.push(format!("a worker exceeds its bound of {}", self.max_steps));
        }
        if frame.instance != InstanceId(0) {
            connection.instances.entry(frame.instance).or_default().read(frame.header, &frame.body, outside);
            connection.due.entry(frame.instance).and_modify(|at| *at = due.max(*at)).or_insert(due);
        }
    }

    fn frames(&mut self, at: usize, now: EntryTime) -> Vec<Frame<FromWorker>> {
        let used = self.running.len() + self.connections.iter().map(|it| it.lent).sum::<usize>();
        let (connection, mut frames) = (&mut self.connections[at], Vec::new());
        for (instance, _) in connection.due.extract_if(.., |_, due| *due <= now) {
            let sent = connection.instances.entry(instance).or_default().frames();
            frames.extend(sent.into_iter().map(|(header, body)| Frame { instance, header, body }));
        }
        if let count @ 1.. = connection.asked.min(self.max_steps.saturating_sub(used)) {
            connection.asked -= count;
            connection.lent += count;
            frames.push(Frame { instance: InstanceId(0), header: FromWorker::Reserved { count }, body: Bytes::new() });
        }
        frames
    }
}
