//! Runs the task that owns the `Engine`, the agent's session logic without I/O. It passes in the leader's directives and the workers'
//! frames, and performs the resulting actions, such as starting a worker or sending a report. The task waits only for inputs.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use rekindle_agent_core::{Effect, Engine, ParkingLimits, ProcessId};
use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Host;
use rekindle_model::directive::{ToAgent, ToLeader};
use rekindle_model::ids::EntryTime;
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::placement::Stage;
use rekindle_proto::v1::WorkerLaunch;
use rekindle_wire::frames::{Frame, FromWorker, ToWorker};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::task::TaskTracker;

use super::Environment;
use super::attached::{Bridge, Roster};
use super::blobs::store::Store;
use super::blobs::values::{Ready, Values};
use super::code::CodeDir;
use super::delegated::{Delegations, Exit};
use super::logs::echo;
use super::remote::{Handover, RemoteWorkers};
use super::workers::memory;
use super::workers::probe::{KILL_CAUSE, Probe};
use super::workers::process::{self, Event, Process};
use super::workers::shared::{BufferId, SharedBodies};
use super::workers::socket::{Outgoing, ToProcess};

const INPUT_QUEUE_CAPACITY: usize = 256;
/// Deadlines further away are reached in several sleeps.
const MAX_SLEEP_MS: u64 = 3_600_000;
const BACKLOG_INTERVAL: Duration = Duration::from_secs(1);

/// An input from the stream between this agent and the leader.
pub(super) enum Input {
    /// A new stream. It holds at most one report per session, and stream items within the instances' credit.
    Connected(mpsc::UnboundedSender<ToLeader>),
    Directives(Vec<ToAgent>),
}

pub(super) struct Actor {
    engine: Engine,
    environment: Arc<Environment>,
    tasks: TaskTracker,
    inputs: mpsc::Receiver<Input>,
    events: (mpsc::Sender<Event>, mpsc::Receiver<Event>),
    processes: HashMap<ProcessId, Process>,
    pub(super) probe: Option<Arc<dyn Probe>>,
    /// The processes that the probe has killed, until they have exited.
    crashed: HashSet<ProcessId>,
    remote: RemoteWorkers,
    attached: Bridge,
    delegations: Delegations,
    is_draining: bool,
    code: BTreeMap<RevisionId, Arc<CodeDir>>,
    values: Values,
    shared: (Arc<SharedBodies>, mpsc::UnboundedReceiver<BufferId>),
    leader: Option<mpsc::UnboundedSender<ToLeader>>,
    occupancy: watch::Sender<Occupancy>,
    /// The wall clock is read once, so that a jump of it does not move deadlines.
    origin: (Instant, Duration),
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Occupancy {
    pub(super) sessions: usize,
    /// An attached worker counts until its death is stored.
    pub(super) has_workers: bool,
}

fn time_since((instant, unix_time): (Instant, Duration)) -> EntryTime {
    EntryTime((unix_time + instant.elapsed()).as_millis().try_into().unwrap_or(u64::MAX))
}

impl Drop for Actor {
    fn drop(&mut self) {
        self.attached.abort(self.engine.instances());
    }
}

impl Actor {
    pub(super) fn new(
        host: &Host,
        roster: &Roster,
        environment: Arc<Environment>,
        store: Option<Arc<Store>>,
        tasks: TaskTracker,
        occupancy: watch::Sender<Occupancy>,
    ) -> (Self, mpsc::Sender<Input>) {
        let (sender, inputs) = mpsc::channel(INPUT_QUEUE_CAPACITY);
        let engine = if store.is_some() { Engine::with_blob_store() } else { Engine::default() };
        let events = mpsc::channel(INPUT_QUEUE_CAPACITY);
        let actor = Actor {
            engine: engine.on_agent(&host.agent.0).with_probes().with_parking(ParkingLimits::default()),
            delegations: Delegations::new(host.agent.clone(), environment.grants.clone(), tasks.clone()),
            remote: RemoteWorkers::new(environment.dialer.clone(), events.0.clone()),
            attached: Bridge::new(roster),
            is_draining: false,
            environment,
            tasks,
            inputs,
            events,
            processes: HashMap::new(),
            probe: None,
            crashed: HashSet::new(),
            code: BTreeMap::new(),
            values: Values::new(store),
            shared: SharedBodies::new(),
            leader: None,
            occupancy,
            origin: (Instant::now(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()),
        };
        (actor, sender)
    }

    fn now(&self) -> EntryTime {
        time_since(self.origin)
    }

    /// Runs until it is dropped, which kills its workers.
    pub(super) async fn run(mut self, mut draining: watch::Receiver<bool>) {
        draining.mark_changed();
        let mut timer = std::pin::pin!(sleep(Duration::ZERO));
        let mut armed: Option<EntryTime> = None;
        let mut backlog = interval(BACKLOG_INTERVAL);
        backlog.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(input) = self.inputs.recv() => self.input(input),
                Some(event) = self.events.1.recv() => self.event(event),
                Some(notice) = self.attached.notices.recv() => {
                    self.attached.apply(notice, &mut self.engine, || time_since(self.origin));
                }
                Ok(()) = self.attached.lease.changed() => self.attached.extend_lease(&mut self.engine, time_since(self.origin)),
                Some(ready) = self.values.next() => self.resume(ready),
                Some(buffer) = self.shared.1.recv() => self.release(buffer),
                Some(handover) = self.remote.next_handover() => self.inherit(handover),
                Some(exit) = self.delegations.next() => self.confirm(exit),
                Ok(()) = draining.changed() => self.set_draining(*draining.borrow()),
                _ = backlog.tick(), if !self.attached.runs_trials() => self.environment.backlog.update(&self.engine),
                () = &mut timer, if armed.is_some() => armed = None,
            }
            for _ in 0..INPUT_QUEUE_CAPACITY {
                let Ok(event) = self.events.1.try_recv() else { break };
                self.event(event);
            }
            let now = self.now();
            let (effects, deadline) = self.engine.poll(now);
            self.perform(effects);
            if let Some(deadline) = deadline.filter(|deadline| armed.is_none_or(|armed| *deadline < armed)) {
                let wait = Duration::from_millis(deadline.0.saturating_sub(now.0).min(MAX_SLEEP_MS));
                timer.as_mut().reset(Instant::now() + wait);
                armed = Some(deadline);
            }
            let sessions = self.engine.session_count() + self.delegations.count();
            let occupancy = Occupancy { sessions, has_workers: !self.engine.has_stored_deaths() };
            self.occupancy.send_if_modified(|known| std::mem::replace(known, occupancy) != occupancy);
        }
    }

    fn input(&mut self, input: Input) {
        let now = self.now();
        match input {
            Input::Connected(leader) => {
                drop(leader.send(ToLeader::Resources(self.environment.inventory.declared.clone())));
                self.leader = Some(leader);
            }
            Input::Directives(directives) => {
                for directive in directives.into_iter().filter(is_served) {
                    self.observe(&directive);
                    self.values.observe(&directive);
                    match directive {
                        // The engine knows only the instances of its own sessions, so it gets this directive after the delegated workers
                        // have exited.
                        ToAgent::Vacate(session) => self.delegations.vacate(session),
                        directive => self.engine.handle_directive(directive, now),
                    }
                }
                self.leave_if_draining();
            }
        }
    }

    fn observe(&mut self, directive: &ToAgent) {
        match directive {
            ToAgent::Revisions(live) => self.code.retain(|revision, _| live.contains(revision)),
            ToAgent::Synchronized(sessions) => self.delegations.retain(sessions),
            ToAgent::Assign(assignment) => self.delegations.follow_assignment(assignment),
            ToAgent::Delegation(session, None) => self.delegations.revoke(*session),
            ToAgent::Delegation(session, Some(permit)) => {
                if let Some(spec) = self.engine.spec(permit.revision).cloned() {
                    let code = self.code(permit.revision, spec);
                    self.delegations.grant(*session, permit.clone(), code);
                }
            }
            _ => {}
        }
    }

    fn confirm(&mut self, exit: Exit) {
        match exit {
            Exit::Delegation(id) => self.send_to_leader(ToLeader::Delegation(id, Stage::Ended)),
            Exit::Session(session) => self.engine.handle_directive(ToAgent::Vacate(session), self.now()),
        }
    }

    fn inherit(&mut self, (remote, frames): Handover) {
        if let Some(epoch) = remote.epoch {
            self.engine.inherit((&remote.delegation.id(remote.session), epoch), frames, self.now());
        }
    }

    fn set_draining(&mut self, draining: bool) {
        self.is_draining = draining;
        self.engine.set_draining(draining);
        self.leave_if_draining();
    }

    fn leave_if_draining(&self) {
        if self.is_draining {
            self.delegations.leave().into_iter().for_each(|request| self.send_to_leader(request));
        }
    }

    fn code(&mut self, revision: RevisionId, spec: Arc<RevisionSpec>) -> Arc<CodeDir> {
        let new = || Arc::new(CodeDir::new(spec, Arc::clone(&self.environment.code)));
        Arc::clone(self.code.entry(revision).or_insert_with(new))
    }

    fn event(&mut self, event: Event) {
        let now = self.now();
        match event {
            Event::Started(process, pid) => self.engine.started(process, pid),
            Event::Forked(process) => self.engine.forked(process),
            Event::Measured(process, bytes) => self.engine.measured(process, bytes),
            Event::Frames(process, frames) => self.accept(process, frames, now),
            Event::Unreachable(process, error) => self.engine.unreachable(process, &error),
            Event::Exited(process, cause) => {
                self.kill(process);
                let cause = if self.crashed.remove(&process) { KILL_CAUSE } else { &cause };
                self.engine.exited(process, cause, now);
            }
        }
    }

    fn accept(&mut self, process: ProcessId, frames: Vec<Frame<FromWorker>>, now: EntryTime) {
        for frame in frames {
            if self.crashed.contains(&process) {
                return;
            }
            self.consult_probe(process, |probe| probe.sent(&frame));
            self.engine.accept(process, frame, now);
        }
    }

    fn consult_probe(&mut self, process: ProcessId, is_fatal: impl FnOnce(&dyn Probe) -> bool) {
        let probe = self.probe.as_deref().filter(|_| self.processes.contains_key(&process));
        if probe.is_some_and(is_fatal) {
            self.processes.remove(&process);
            self.crashed.insert(process);
        }
    }

    /// Processes a report or frames that were waiting for the blob store.
    fn resume(&mut self, ready: Ready) {
        match ready {
            Ready::Report(report) => {
                self.engine.stored(&report);
                self.send_to_leader(ToLeader::Report(report));
            }
            Ready::Replaced(report) => {
                self.engine.handle_directive(
                    ToAgent::Revoke { session: report.session, epoch: Some(report.epoch) },
                    self.now(),
                );
                self.send_to_leader(ToLeader::Report(report));
            }
            Ready::Frames { process, frames, failure: None } => self.write(process, Outgoing::Frames(frames)),
            Ready::Frames { process, frames, failure: Some((instance, reason)) } => {
                self.engine.pause(instance, reason);
                self.write(process, Outgoing::Frames(frames));
            }
        }
    }

    /// Returns shared buffers to their workers. The engine drops a message when its receivers have read it, or when it aborts them.
    fn release(&mut self, first: BufferId) {
        let (reuse, mut next) = (!self.engine.is_aborting(), Some(first));
        while let Some((process, buffer)) = next {
            self.write(process, Outgoing::Process(ToProcess::Release { buffer, reuse }));
            next = self.shared.1.try_recv().ok();
        }
    }

    /// While there is no stream, the message is dropped: a report is resent on the next stream, and a stream item is lost.
    fn send_to_leader(&self, message: ToLeader) {
        drop(self.leader.as_ref().map(|leader| leader.send(message)));
    }

    fn write(&self, process: ProcessId, outgoing: Outgoing) {
        match (self.processes.get(&process), outgoing) {
            (Some(local), outgoing) => local.write(outgoing),
            (None, Outgoing::Frames(frames)) if self.remote.contains(process) => self.remote.write(process, frames),
            (None, Outgoing::Frames(frames)) => self.attached.write(process, frames),
            (None, Outgoing::Process(_)) => {}
        }
    }

    fn kill(&mut self, process: ProcessId) {
        if self.processes.remove(&process).is_none() {
            self.remote.kill(process);
            self.attached.kill(process, &self.engine);
        }
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        let mut writes: BTreeMap<ProcessId, Vec<Frame<ToWorker>>> = BTreeMap::new();
        for effect in effects {
            match effect {
                Effect::Write(process, frame) => {
                    if matches!(frame.header, ToWorker::Abort { .. }) {
                        self.engine.refund_places(process, self.values.held_runs(frame.instance));
                    }
                    self.consult_probe(process, |probe| probe.delivered(&frame));
                    writes.entry(process).or_default().extend(self.values.frame(process, frame));
                }
                Effect::Spawn { process, role: Some(role), remote: Some(remote), .. } => {
                    self.remote.connect(
                        process,
                        *remote,
                        WorkerLaunch { role: role as u64, ..WorkerLaunch::default() },
                    );
                }
                Effect::Attach { process, remote, worker, aliases } => {
                    let aliases = aliases.into_iter().map(|(own, alias)| (own.0, alias.0)).collect();
                    self.remote.connect(
                        process,
                        *remote,
                        WorkerLaunch { worker: worker.0, aliases, ..WorkerLaunch::default() },
                    );
                }
                Effect::Inherit(remote) => self.remote.inherit(remote),
                Effect::Mark(process, instance, mark) => self.remote.mark(process, instance, mark),
                Effect::Spawn { process, revision, spec, role, .. } => {
                    let code = self.code(revision, spec);
                    let environment = Arc::clone(&self.environment);
                    let events = (self.events.0.clone(), Arc::clone(&self.shared.0));
                    self.processes
                        .insert(process, process::spawn(process, (code, role), environment, events, &self.tasks));
                }
                Effect::Kill(process) => self.kill(process),
                // If the queue is full, the next measurement takes the place of this one.
                Effect::Measure(process, pid) => {
                    drop(self.events.0.try_send(Event::Measured(process, memory::resident_bytes(pid))));
                }
                Effect::Disagreement(report) => {
                    self.environment.disagreements.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!("{report}");
                }
                Effect::SendToLeader(ToLeader::Report(report)) => {
                    echo::failures(&self.engine, &report, &self.environment.log);
                    if let Some(report) = self.values.report(report) {
                        self.send_to_leader(ToLeader::Report(report));
                    }
                }
                Effect::SendToLeader(message) => self.send_to_leader(message),
            }
        }
        for (process, frames) in writes {
            self.write(process, Outgoing::Frames(frames));
        }
    }
}

/// Whether this agent can follow a directive. It leaves a session of a lower feature level untouched, because the nodes would apply its
/// reports by other rules.
fn is_served(directive: &ToAgent) -> bool {
    let ToAgent::Assign(assignment) = directive else { return true };
    let is_served = assignment.level >= Level::LOWEST_SERVED;
    if !is_served {
        tracing::error!(
            session = %assignment.id,
            "the session is assigned at feature level {}, and this agent needs level {}: upgrade the nodes, and then restart this agent",
            assignment.level,
            Level::LOWEST_SERVED
        );
    }
    is_served
}
