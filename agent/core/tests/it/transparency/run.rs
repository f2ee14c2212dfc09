//! Runs a scenario on the real state machine and engine, one move at a time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rekindle_agent_core::ProcessId;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Action, Command, RewindRequest};
use rekindle_model::directive::Assignment;
use rekindle_model::ids::Generation;
use rekindle_model::interactions::inbox::{Delivery, callback_name};
use rekindle_model::report::{Record, Report};
use rekindle_model::rollback::rewind::{Rewind, Target};
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::StateMachine;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};

use super::judge::{Client, Evidence};
use super::outside::Outside;
use super::program::{Program, Variation};
use super::worker::{Context, Instance, SIGNAL, number};
use crate::agent::{Agent, Workers, send_directives};
use crate::receiver::Receiver;
use crate::world::{self, Cluster, id};

const SESSION: &str = "job";
const MAX_MOVES: usize = 5_000;
/// Clients take this long to respond, so that a session which only waits is evicted first.
const RESPONSE_MS: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The worker of this role is killed.
    Worker(usize),
    /// This role raises an exception.
    Raise(usize),
    /// A client pauses the session, and resumes it later.
    Pause,
    Agent,
    /// A new leader starts from a snapshot.
    Leader,
    Cancel,
    /// This role is rewound to its checkpoint.
    Rewind(RoleId),
}

#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Scenario {
    pub(super) pauses_on_orphan: bool,
    pub(super) is_edition_3: bool,
    pub(super) speaks_protocol_2: bool,
    /// Mails are signals to another session.
    pub(super) posts: bool,
    pub(super) variations: Vec<Variation>,
    /// Each takes the place of the move with this number.
    pub(super) faults: Vec<(usize, Fault)>,
    /// The seed of a random order of moves. Without it, the first possible move is next.
    pub(super) schedule: Option<u64>,
}

/// The course of a run.
#[derive(Default)]
pub(super) struct Course {
    pub(super) moves: usize,
    /// The crashes that would each have met another state.
    pub(super) crash_points: Vec<(usize, Fault)>,
    /// The move in which an execution first deviated. Until then, `pauses_on_orphan` makes no difference.
    pub(super) deviated_at: Option<usize>,
    /// The move in which the first role began its second execution.
    pub(super) restarted_at: Option<usize>,
    /// The last move in which a task began an action, or the outside world changed.
    pub(super) acted_at: usize,
    pub(super) trace: Option<Vec<String>>,
}

#[derive(Clone, Copy, Debug)]
enum Move {
    Direct,
    Read(InstanceId),
    Write(InstanceId),
    Commit,
    Wake,
    Perform(InstanceId, usize),
    /// A client acts, or time passes.
    Wait,
}

struct Seat {
    process: ProcessId,
    inbox: VecDeque<Frame<ToWorker>>,
    instance: Instance,
}

#[derive(Default)]
struct Seats(BTreeMap<InstanceId, Seat>);

impl Workers for Seats {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        let seat = || Seat { process, inbox: VecDeque::new(), instance: Instance::default() };
        // Each process has a seat for the frames that belong to no instance.
        let id = if frame.instance.0 == 0 { InstanceId(u64::MAX - process.0) } else { frame.instance };
        self.0.entry(id).or_insert_with(seat).inbox.push_back(frame);
    }

    fn kill(&mut self, process: ProcessId) -> bool {
        self.0.retain(|_, seat| seat.process != process);
        true
    }
}

pub(super) struct Run<'a> {
    program: &'a Program,
    scenario: &'a Scenario,
    course: &'a mut Course,
    random: Option<StdRng>,
    cluster: Cluster,
    generation: Generation,
    agent: Agent<Seats>,
    /// The agent of the children, for which the run itself reports.
    child_host: Option<Host>,
    /// The unfinished children, with their effects.
    children: VecDeque<(Generation, usize)>,
    outside: Outside,
    receiver: Option<Receiver>,
    client: Client,
    frames: u64,
    has_faults: bool,
    /// For each kind of crash, the counts of changes at its last point.
    versions: BTreeMap<Fault, (u64, usize)>,
}

impl<'a> Run<'a> {
    pub(super) fn new(program: &'a Program, scenario: &'a Scenario, course: &'a mut Course) -> Self {
        let mut cluster = Cluster::new();
        let spec = Arc::clone(&program.specs[usize::from(scenario.pauses_on_orphan)]);
        cluster.apply(Command::Deploy(spec)).expect("a valid revision");
        let agent = Agent::new(cluster.register("east", 1));
        let receiver = scenario.posts.then(|| Receiver::start(&mut cluster));
        cluster.start(world::start(SESSION)).expect("started");
        Run {
            program,
            scenario,
            course,
            agent,
            random: scenario.schedule.map(StdRng::seed_from_u64),
            generation: Generation(cluster.entries),
            cluster,
            child_host: None,
            children: VecDeque::new(),
            outside: Outside {
                posts: scenario.posts.then(BTreeMap::new),
                speaks_protocol_2: scenario.speaks_protocol_2,
                ..Outside::default()
            },
            receiver,
            client: Client::default(),
            frames: 0,
            has_faults: false,
            versions: BTreeMap::new(),
        }
    }

    /// Runs the session to its end, and judges it.
    pub(super) fn finish(mut self) -> Result<(), String> {
        while self.cluster.machine.state().apps().loaded(self.generation).is_some() {
            let (at, actions) = (self.course.moves, self.outside.actions + self.outside.changes);
            if let Some(&(_, fault)) = self.scenario.faults.iter().find(|(its, _)| *its == at) {
                self.inject(fault);
            } else {
                let next = self.choose();
                self.note_crash_points(next);
                self.make(next)?;
            }
            send_directives(&mut self.cluster, std::slice::from_mut(&mut self.agent));
            for (signal, request) in self.receiver.as_mut().map_or_default(|it| it.arrivals(&self.cluster)) {
                self.outside.receive(signal, request);
            }
            if self.outside.has_deviated {
                self.course.deviated_at.get_or_insert(at);
            }
            if self.outside.executions.get(&0) > Some(&1) {
                self.course.restarted_at.get_or_insert(at);
            }
            if self.outside.actions + self.outside.changes > actions {
                self.course.acted_at = at;
            }
            self.course.moves += 1;
            self.outside.violations.pop().map_or(Ok(()), Err)?;
            if at == MAX_MOVES {
                return Err("the session never ends".to_owned());
            }
        }
        let (summary, details) = self.cluster.get(SESSION).expect("in the history");
        self.trace(|| format!("{:?} with the reports {:?}", summary.status, details.orphaned));
        let evidence = Evidence {
            program: self.program,
            outside: &self.outside,
            client: &self.client,
            status: summary.status,
            details: &details,
            pauses_on_orphan: self.scenario.pauses_on_orphan,
            is_edition_3: self.scenario.is_edition_3,
            has_faults: self.has_faults,
        };
        evidence.judge()
    }

    fn session(&self) -> &Session {
        self.cluster.machine.state().apps().loaded(self.generation).expect("an unfinished session")
    }

    fn trace(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.course.trace {
            trace.push(format!("{:4} {}", self.course.moves, line()));
        }
    }

    fn choose(&mut self) -> Move {
        let (mut moves, mut steps) = (Vec::new(), Vec::new());
        if !self.agent.from_leader.is_empty() {
            moves.push(Move::Direct);
        }
        for (id, seat) in &self.agent.workers.0 {
            if !seat.inbox.is_empty() {
                moves.push(Move::Read(*id));
            }
            if !seat.instance.out.is_empty() {
                moves.push(Move::Write(*id));
            }
            steps.extend((0..seat.instance.running.len()).map(|at| Move::Perform(*id, at)));
        }
        if !self.agent.to_leader.is_empty() {
            moves.push(Move::Commit);
        }
        let needs_agent = match &self.session().lifecycle.phase {
            Phase::Running(host) => *host != self.agent.host,
            phase => !matches!(phase, Phase::Waiting | Phase::Paused),
        };
        if needs_agent || self.cluster.machine.index().next_due().is_some_and(|at| at <= self.cluster.now) {
            moves.push(Move::Wake);
        }
        moves.append(&mut steps);
        let Some(random) = self.random.as_mut().filter(|_| !moves.is_empty()) else {
            return moves.first().copied().unwrap_or(Move::Wait);
        };
        let next = moves[random.random_range(0..moves.len())];
        self.cluster.now.0 += random.random_range(0..4);
        if random.random_bool(0.1) {
            self.respond();
        }
        next
    }

    /// A crash of the agent leaves only the log and the outside world. That of a worker also leaves the frames that were exchanged.
    fn note_crash_points(&mut self, next: Move) {
        if self.random.is_some()
            || matches!(next, Move::Direct | Move::Read(_))
            || self.session().host() != Some(&self.agent.host)
        {
            return;
        }
        let live = self.agent.workers.0.values().filter(|seat| !seat.instance.is_gone && seat.inbox.is_empty());
        let workers = live.map(|seat| (Fault::Worker(seat.instance.role), self.frames));
        for (fault, count) in workers.chain([(Fault::Agent, self.cluster.entries)]) {
            let version = (count, self.outside.changes);
            let last = self.versions.entry(fault).or_default();
            // Frames that a worker has yet to write are lost with it.
            if *last != version && (!matches!(next, Move::Write(_)) || last.1 != version.1) {
                *last = version;
                self.course.crash_points.push((self.course.moves, fault));
            }
        }
    }

    fn make(&mut self, next: Move) -> Result<(), String> {
        match next {
            Move::Direct => {
                while !self.agent.from_leader.is_empty() {
                    self.agent.handle_directive(&self.cluster);
                }
                self.agent.poll(&self.cluster);
            }
            Move::Read(id) => self.read(id),
            Move::Write(id) => self.write(id),
            Move::Commit => {
                let report = self.agent.report(&mut self.cluster);
                for record in
                    report.iter().flat_map(|it| &it.records).filter(|it| !matches!(it, Record::Timeline { .. }))
                {
                    self.trace(|| format!("log {record:?}"));
                }
            }
            Move::Wake => self.wake(),
            Move::Perform(id, at) => {
                let mut seat = self.agent.workers.0.remove(&id).expect("a seat");
                seat.instance.perform(at, &mut self.context());
                self.agent.workers.0.insert(id, seat);
                self.trace(|| format!("#{} performs a step", id.0));
            }
            Move::Wait => return self.wait(),
        }
        Ok(())
    }

    fn context(&mut self) -> Context<'_> {
        Context {
            program: self.program,
            variations: &self.scenario.variations,
            is_edition_3: self.scenario.is_edition_3,
            outside: &mut self.outside,
            now: self.cluster.now.0,
        }
    }

    fn read(&mut self, id: InstanceId) {
        let mut seat = self.agent.workers.0.remove(&id).expect("a seat");
        for Frame { header, body, .. } in seat.inbox.drain(..) {
            self.trace(|| format!("#{} < {} {body:?}", id.0, serde_json::json!(header)));
            self.frames += 1;
            seat.instance.take(header, &body, &mut self.context());
        }
        self.agent.workers.0.insert(id, seat);
    }

    fn write(&mut self, id: InstanceId) {
        let mut seat = self.agent.workers.0.remove(&id).expect("a seat");
        let all = seat.instance.out.len();
        let count = self.random.as_mut().map_or(all, |random| random.random_range(1..=2 * all).min(all));
        for (header, body) in seat.instance.out.drain(..count) {
            self.trace(|| format!("#{} > {} {body:?}", id.0, serde_json::json!(header)));
            self.frames += 1;
            self.agent.engine.accept(seat.process, Frame { instance: id, header, body }, self.cluster.now);
        }
        self.agent.workers.0.insert(id, seat);
        self.agent.poll(&self.cluster);
    }

    fn wake(&mut self) {
        let wake = Command::Wake { session: self.generation, host: Some(self.agent.host.clone()) };
        self.cluster.apply(wake).expect("an unfinished session");
        let session = Generation(self.cluster.entries);
        let Some(child) = self.cluster.machine.state().apps().loaded(session).map(Assignment::from) else { return };
        self.trace(|| format!("child {} starts", child.id));
        let request = self.outside.requests.iter().rfind(|it| it.text.as_bytes() == &child.input.data[..]).cloned();
        // The model's children act at their start, also those that inherit a pause.
        drop(self.cluster.control(&child.id.0, Action::Resume));
        let effect = self.outside.perform(&request.expect("a requested child"), child.id.0, false);
        self.children.push_back((session, effect));
        let host = self.child_host.get_or_insert_with(|| self.cluster.register("west", 1)).clone();
        self.cluster.apply(Command::Wake { session, host: Some(host) }).expect("an unfinished child");
    }

    fn wait(&mut self) -> Result<(), String> {
        let now = self.cluster.now;
        let next = self.agent.deadline.into_iter().chain(self.cluster.machine.index().next_due()).min();
        if next.is_none_or(|at| at.0 > now.0 + RESPONSE_MS) && self.respond() {
            return Ok(());
        }
        self.cluster.now = next.ok_or("the session hangs")?.max(now);
        self.client.waited_ms += self.cluster.now.0 - now.0;
        self.agent.poll(&self.cluster);
        Ok(())
    }

    /// Returns whether a webhook, a child or the client had anything to do.
    fn respond(&mut self) -> bool {
        self.call_back() || self.resume() || self.answer() || self.signal() || self.finish_child()
    }

    /// Every holder of a token uses it, even if its effect is compensated.
    fn call_back(&mut self) -> bool {
        let name =
            |effect: usize| callback_name(self.outside.effects[effect].request.token.as_ref().expect("a holder"));
        let mut names = self.outside.webhooks.iter().map(|effect| name(*effect)).enumerate();
        let Some((at, name)) = names.find(|(_, name)| self.session().signals.callback_role(name).is_some()) else {
            return false;
        };
        let effect = self.outside.webhooks.remove(at);
        self.client.deliveries += 1;
        self.trace(|| format!("effect {effect} calls back"));
        let payload = Payload::json(effect.to_string());
        self.cluster.apply(Command::Callback { id: id(SESSION), name, payload }).expect("an open callback");
        true
    }

    fn resume(&mut self) -> bool {
        if self.session().lifecycle.phase != Phase::Paused {
            return false;
        }
        let reason = self.cluster.get(SESSION).expect("it exists").0.reason;
        if reason.contains("was rolled back across") {
            self.client.pauses.push(reason);
        } else if !reason.starts_with("paused by a client") {
            self.outside.violations.push(format!("the session pauses without a discrepancy: {reason}"));
        }
        self.cluster.control(SESSION, Action::Resume).expect("a paused session");
        true
    }

    fn answer(&mut self) -> bool {
        let waits = self.session().open_waits();
        let Some(wait) = waits.into_iter().find(|it| !it.listener.type_name.is_empty()).cloned() else { return false };
        self.trace(|| format!("the client answers {wait:?}"));
        let (name, payload) = (wait.listener.label().to_owned(), Payload::json(wait.listener.type_name.clone()));
        self.client.deliveries += usize::from(name == "callback");
        self.client.answers.push(number(&payload.data));
        let delivery = Box::new(Delivery { name, payload, question: Some(wait.number), ..Delivery::default() });
        self.cluster.apply(Command::Send { id: id(SESSION), delivery }).expect("an open question");
        true
    }

    fn signal(&mut self) -> bool {
        let Some(role) = self.session().open_waits().iter().find(|it| it.listener.name == SIGNAL).map(|it| it.role)
        else {
            return false;
        };
        self.trace(|| format!("the client signals {role:?}"));
        let count = self.client.signals.entry(role).or_default();
        *count += 1;
        let (role, payload) =
            (self.program.specs[0].network.role_name(role).to_owned(), Payload::json(count.to_string()));
        let delivery = Box::new(Delivery { role, name: SIGNAL.to_owned(), payload, ..Delivery::default() });
        self.cluster.apply(Command::Send { id: id(SESSION), delivery }).expect("an open wait");
        true
    }

    fn finish_child(&mut self) -> bool {
        let Some((session, effect)) = self.children.pop_front() else { return false };
        let child = Assignment::from(self.cluster.machine.state().apps().loaded(session).expect("an unfinished child"));
        self.trace(|| format!("child {} ends", child.id));
        let result = child.notices.stop.is_none().then(|| Payload::json(effect.to_string()));
        let report = Report { session, epoch: child.epoch, sequence: 1, records: vec![Record::Finish { result }] };
        self.cluster.apply(Command::Report(report)).expect("an assigned child");
        true
    }

    fn inject(&mut self, fault: Fault) {
        self.trace(|| format!("FAULT {fault:?}"));
        self.has_faults |= fault != Fault::Cancel;
        match fault {
            Fault::Worker(role) => {
                let mut seats = self.agent.workers.0.values();
                let seat = seats.find(|seat| seat.instance.role == role && !seat.instance.is_gone);
                if let Some(process) = seat.map(|seat| seat.process) {
                    self.agent.kill(process, &self.cluster);
                    self.agent.poll(&self.cluster);
                }
            }
            Fault::Raise(role) => {
                let instances = self.agent.workers.0.values_mut().map(|seat| &mut seat.instance);
                instances.filter(|it| it.role == role && !it.is_gone).for_each(Instance::raise);
            }
            Fault::Pause => drop(self.cluster.control(SESSION, Action::Pause)),
            Fault::Agent => {
                self.agent.restart(&mut self.cluster);
            }
            Fault::Leader => {
                let restored =
                    StateMachine::restore(&self.cluster.machine.state().snapshot()).expect("its own snapshot");
                if restored != self.cluster.machine {
                    self.outside.violations.push("a snapshot loses state".to_owned());
                }
                self.cluster.machine = restored;
                self.agent.reconnect(&self.cluster);
            }
            // Both operations lift a pause, which the client sees first.
            Fault::Cancel => {
                self.resume();
                self.client.has_cancelled = true;
                self.cluster.control(SESSION, Action::Cancel).expect("an unfinished session");
            }
            Fault::Rewind(role) => {
                self.resume();
                let target = Some(Target { role, step: None });
                let rewind = Rewind { target, options: Some(Box::default()), ..Rewind::default() };
                let request = Box::new(RewindRequest { id: id(SESSION), rewind });
                self.client.has_rewound |= self.cluster.apply(Command::Rewind(request)).is_ok();
                self.outside.keeps_keys_in_rewind = self.client.has_rewound && self.scenario.is_edition_3;
            }
        }
    }
}
