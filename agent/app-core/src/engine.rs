//! All application sessions of one agent, and the instances that connect their roles to worker processes.

mod copies;
mod inheritance;
mod relocations;
mod remnants;
mod remote;
mod stalls;
mod trials;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::declared_name;
use rekindle_statemachine::apps::directive::{Assignment, ToAgent, ToLeader};
use rekindle_statemachine::apps::journal::{Release, Report};
use rekindle_statemachine::apps::revision::{RevisionId, RevisionSpec};
use rekindle_statemachine::apps::roles::Hosting;
use rekindle_statemachine::features::Feature;
use rekindle_statemachine::ids::{EntryTime, Epoch, Generation};
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, Restart, RestartKind, ToWorker};

use self::copies::Copies;
use self::remnants::Remnants;
pub use self::remote::Remote;
use self::remote::{Location, NO_PROCESS, Spread};
use self::stalls::Stalls;
use crate::handover::{Mark, WorkerId};
use crate::pools::{Change, Group, Pools, ProcessId};
use crate::session::{Failure, Output, Session};

/// An instance is a suspect after this many crashes of its process without progress in between.
const SUSPECT_CRASH_THRESHOLD: u32 = 2;
/// The suspects of a crashed process are split over this many new processes.
const SUSPECT_SPLIT_PROCESSES: usize = 4;
/// By default, the pool of a family has a process for each member, up to this many.
const DEFAULT_MAX_FAMILY_PROCESSES: usize = 8;

/// An action that the owner of an [`Engine`] must perform. Effects are performed in the order in which they are returned.
#[derive(Debug)]
pub enum Effect {
    /// Start a worker, and call [`Engine::exited`] when it is gone or could not be started.
    Spawn {
        process: ProcessId,
        revision: RevisionId,
        spec: Arc<RevisionSpec>,
        /// Indexes the spec's roles. A general spare has none.
        role: Option<usize>,
        /// Set if it runs on another agent. Call [`Engine::unreachable`] if the stream to it breaks.
        remote: Option<Box<Remote>>,
    },
    /// Request from another agent the instances that it ran for the session's previous home agent, and call [`Engine::inherit`].
    Inherit(Box<Remote>),
    /// Connect to one of the workers in that agent's answer, and then treat it like a spawned one.
    Attach {
        process: ProcessId,
        remote: Box<Remote>,
        worker: WorkerId,
        /// Maps the worker's instance ids to the engine's.
        aliases: BTreeMap<InstanceId, InstanceId>,
    },
    /// Pass this to the agent of a remote process, ahead of the later frames.
    Mark(ProcessId, InstanceId, Mark),
    Kill(ProcessId),
    /// Measure the memory of the process, which has this pid, and call [`Engine::measured`].
    Measure(ProcessId, u32),
    /// A copy of a replicated role was outvoted. The text names it.
    Disagreement(String),
    Write(ProcessId, Frame<ToWorker>),
    /// Send this to the leader. It may be lost if the stream breaks.
    SendToLeader(ToLeader),
}

#[derive(Debug, Default)]
pub struct Engine {
    /// The agent's name, for reports.
    agent: String,
    sessions: BTreeMap<Generation, HostedSession>,
    instances: BTreeMap<InstanceId, PlacedInstance>,
    last_instance: u64,
    pools: Pools,
    stalls: Stalls,
    remnants: Remnants,
    /// Sessions that may be able to advance.
    dirty: BTreeSet<Generation>,
    deadlines: BTreeSet<(EntryTime, Generation)>,
    abort_deadlines: BTreeSet<(EntryTime, InstanceId)>,
    draining: bool,
    has_blob_store: bool,
    effects: Vec<Effect>,
}

#[derive(Debug)]
struct HostedSession {
    session: Session,
    epoch: Epoch,
    revision: RevisionId,
    spec: Arc<RevisionSpec>,
    roles: Vec<Placement>,
    /// The copies of each replicated role, which take the place of its single instance.
    copies: BTreeMap<RoleId, Copies>,
    spread: Spread,
    deadline: Option<EntryTime>,
}

#[derive(Clone, Debug, Default)]
struct Placement {
    instance: Option<InstanceId>,
    /// The number of crashes of the role's process since the role last made progress, and the role's highest position at that time.
    deaths: (u32, u64),
    isolation: Option<u64>,
    /// The isolation group of a role with `hosting = "process"`.
    own: Option<u64>,
    /// The number of the last restart that an operator requested.
    last_restart: u64,
    /// The role's next instance follows a requested restart, so it must not be placed in an existing process of the pool.
    needs_new_process: bool,
    /// The isolation group of the instance that follows a requested restart.
    new_process: Option<u64>,
}

#[derive(Debug)]
struct PlacedInstance {
    process: ProcessId,
    session: Generation,
    role: RoleId,
    /// The index of the copy, if the role is replicated.
    seat: Option<usize>,
    /// Set once it is aborted.
    abort_deadline: Option<EntryTime>,
}

impl Engine {
    /// An engine whose owner moves the large values of reports to a blob store.
    pub fn with_blob_store() -> Self {
        Engine { has_blob_store: true, ..Engine::default() }
    }

    /// Called when a report's large values are in the blob store and have been replaced by references. Later replays use the references.
    pub fn stored(&mut self, report: &Report) {
        self.change(report.session, report.epoch, |session| session.use_references(&report.records));
    }

    /// Sets the agent's name, which appears in reports.
    #[must_use]
    pub fn on_agent(self, agent: &str) -> Self {
        Engine { agent: agent.to_owned(), ..self }
    }

    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    pub fn process_count(&self) -> usize {
        self.pools.count()
    }

    pub fn spec(&self, revision: RevisionId) -> Option<&Arc<RevisionSpec>> {
        self.pools.spec(revision)
    }

    pub fn handle_directive(&mut self, directive: ToAgent, now: EntryTime) {
        match directive {
            ToAgent::Revisions(live) => self.pools.retain_revisions(&live),
            ToAgent::Assign(assignment) => self.assign(*assignment, now),
            ToAgent::Revision(id, spec) | ToAgent::TrialCode(id, spec) => self.pools.add_revision(id, spec),
            ToAgent::Vacate(session) => self.remnants.await_end(session),
            ToAgent::Trial(assignment) => self.begin_trial(*assignment, now),
            ToAgent::Notify { session, epoch, notices } => self.notify((session, epoch), notices, now),
            ToAgent::Relocate { session, epoch, relocations } => {
                self.follow_relocations((session, epoch), &relocations, now);
            }
            // Workers for the sessions of other agents do not pass through the engine.
            ToAgent::Delegation(..) => {}
            ToAgent::Acknowledge { session, epoch, sequence } => {
                self.change(session, epoch, |it| it.acknowledge(sequence));
            }
            ToAgent::Revoke { session, epoch } => {
                if self.sessions.get(&session).is_some_and(|hosted| epoch.is_none_or(|epoch| epoch == hosted.epoch)) {
                    self.remove(session, now);
                }
            }
            ToAgent::Synchronized(assigned) => {
                let others: Vec<_> = self.sessions.keys().filter(|it| !assigned.contains(it)).copied().collect();
                for generation in others {
                    self.remove(generation, now);
                }
                self.effects.push(Effect::SendToLeader(ToLeader::Draining(self.draining)));
                let unanswered = self.sessions.values().filter_map(|hosted| hosted.session.report_in_flight());
                self.effects.extend(unanswered.map(|report| Effect::SendToLeader(ToLeader::Report(report.clone()))));
                self.effects.extend(self.sessions.iter().flat_map(|(session, it)| it.spread.closing(*session)));
            }
        }
    }

    /// A repeated assignment only updates the notices.
    fn assign(&mut self, assignment: Assignment, now: EntryTime) {
        let Assignment { generation, epoch, revision, .. } = assignment;
        if self.sessions.get(&generation).is_some_and(|hosted| hosted.epoch >= epoch) {
            if let Some(rewind) = assignment.extension.rollbacks.and_then(|rollbacks| rollbacks.request) {
                self.change(generation, epoch, |session| session.rewind(rewind));
            }
            return self.notify((generation, epoch), assignment.notices, now);
        }
        self.remove(generation, now);
        let Some(spec) = self.pools.spec(revision).and_then(|it| it.workflow(&assignment.extension.workflow)).cloned()
        else {
            return;
        };
        let (version, layout) = (assignment.notices.version, assignment.notices.layout.clone());
        let keeps_transcripts = assignment.extension.level.has(Feature::Extensions) && spec.survives_its_home();
        let inherits = keeps_transcripts && assignment.loss.is_some();
        let mut session = Session::new(assignment, Arc::clone(&spec), now);
        if self.has_blob_store {
            session.use_blob_store();
        }
        if self.draining {
            session.release(Release::Moved);
        }
        let roles = vec![Placement::default(); session.network().roles.len()];
        let (copies, spread) = (BTreeMap::new(), Spread::new(keeps_transcripts));
        self.sessions.insert(
            generation,
            HostedSession { session, epoch, revision, spec, roles, copies, spread, deadline: None },
        );
        self.follow_layout((generation, epoch), version, layout, now);
        if inherits {
            self.ask_sites(generation);
        }
        self.dirty.insert(generation);
    }

    fn change(&mut self, generation: Generation, epoch: Epoch, change: impl FnOnce(&mut Session)) {
        if let Some(hosted) = self.sessions.get_mut(&generation).filter(|hosted| hosted.epoch == epoch) {
            change(&mut hosted.session);
            self.dirty.insert(generation);
        }
    }

    /// While draining, the agent releases each session as soon as its running steps have ended and its roles have checkpointed.
    pub fn set_draining(&mut self, draining: bool) {
        self.draining = draining;
        self.effects.push(Effect::SendToLeader(ToLeader::Draining(draining)));
        for (generation, hosted) in self.sessions.iter_mut().filter(|_| draining) {
            hosted.session.depart();
            self.dirty.insert(*generation);
        }
    }

    /// Pauses the session of an instance that cannot be given one of its frames.
    pub fn pause(&mut self, instance: InstanceId, reason: String) {
        let Some(placed) = self.instances.get(&instance).filter(|placed| placed.abort_deadline.is_none()) else {
            return;
        };
        if let Some(hosted) = self.sessions.get_mut(&placed.session) {
            hosted.session.release(Release::Paused { reason, retry: None });
            self.dirty.insert(placed.session);
        }
    }

    /// Whether some instance has not confirmed its `abort`, and so may not have read its earlier frames.
    pub fn is_aborting(&self) -> bool {
        self.instances.values().any(|placed| placed.abort_deadline.is_some())
    }

    fn remove(&mut self, generation: Generation, now: EntryTime) {
        let Some(hosted) = self.sessions.remove(&generation) else { return };
        if let Some(deadline) = hosted.deadline {
            self.deadlines.remove(&(deadline, generation));
        }
        let copies = hosted.copies.into_values().flat_map(|copies| copies.instances);
        for instance in hosted.roles.iter().map(|role| role.instance).chain(copies).flatten() {
            self.abort(instance, hosted.spec.abort_timeout_ms, now);
        }
        self.abandon(generation, hosted.spread, now);
    }

    fn abort(&mut self, id: InstanceId, timeout_ms: u64, now: EntryTime) {
        self.abort_with(id, (timeout_ms, ToWorker::Abort { abandoned: false, stopping: false }), now);
    }

    fn abort_with(&mut self, id: InstanceId, (timeout_ms, abort): (u64, ToWorker), now: EntryTime) {
        let Some(placed) = self.instances.get_mut(&id).filter(|placed| placed.abort_deadline.is_none()) else { return };
        if placed.process == NO_PROCESS {
            return self.lose(id, None, now);
        }
        let deadline = EntryTime(now.0.saturating_add(timeout_ms));
        placed.abort_deadline = Some(deadline);
        self.abort_deadlines.insert((deadline, id));
        self.write(id, abort, Bytes::new());
    }

    fn write(&mut self, instance: InstanceId, header: ToWorker, body: Bytes) {
        let Some(placed) = self.instances.get(&instance) else { return };
        let hosted = self.sessions.get_mut(&placed.session).filter(|_| placed.abort_deadline.is_none());
        if let Some(survivor) = hosted.and_then(|hosted| hosted.spread.survivors.get_mut(&instance)) {
            survivor.write(header, body);
        } else if placed.process != NO_PROCESS {
            self.stalls.watch(placed.process);
            self.effects.push(Effect::Write(placed.process, Frame { instance, header, body }));
        } else if let Some(hosted) = self.sessions.get_mut(&placed.session) {
            hosted.spread.hold(instance, header, body);
        }
    }

    /// Records that a process has started with this pid.
    pub fn started(&mut self, process: ProcessId, pid: u32) {
        self.pools.mark_started(process, pid);
    }

    /// Answers [`Effect::Measure`] with resident memory.
    pub fn measured(&mut self, process: ProcessId, bytes: u64) {
        self.pools.note_memory(process, bytes);
    }

    /// Handles a frame from a worker. Call [`Engine::poll`] after each batch of frames.
    pub fn accept(&mut self, process: ProcessId, frame: Frame<FromWorker>, now: EntryTime) {
        let Frame { instance, header, body } = frame;
        if matches!(header, FromWorker::Hello { .. }) {
            return self.pools.mark_ready(process);
        }
        if self.stalls.accept(process, instance, &header) {
            return;
        }
        if matches!(header, FromWorker::Aborted) {
            self.remnants.note_aborted(process, instance);
        }
        let Some(placed) = self.instances.get(&instance).filter(|placed| placed.process == process) else { return };
        let is_aborted = placed.abort_deadline.is_some();
        match header {
            FromWorker::Aborted if is_aborted => self.lose(instance, None, now),
            FromWorker::Failed { error, crashed: true, .. } if placed.seat.is_none() => {
                self.lose(instance, Some(Failure::Process { cause: error, charged: true }), now);
            }
            FromWorker::Failed { error, diverged: true, .. } if placed.seat.is_none() => {
                self.lose(instance, Some(Failure::Violation(format!("its replay differs: {error}"))), now);
            }
            FromWorker::Failed { error, traceback, .. } if placed.seat.is_none() => {
                self.lose(instance, Some(Failure::Exception { error, traceback: traceback.unwrap_or_default() }), now);
            }
            // Ignore an aborted instance's frames, except notices that it compensated a late success: it sends those before it confirms
            // `abort`.
            _ if is_aborted && !header.is_undo_notice() && !Mutant::AbortedInstanceHeard.is_injected() => {}
            header => {
                let Some(hosted) = self.sessions.get_mut(&placed.session) else { return };
                match (placed.seat, hosted.copies.get_mut(&placed.role)) {
                    (None, _) => match hosted.spread.survivors.get_mut(&instance).filter(|_| !is_aborted) {
                        Some(survivor) => survivor.accept(header, body),
                        None => hosted.session.accept(placed.role, header, body, now),
                    },
                    (Some(seat), Some(copies)) => copies.voter.accept(seat, header, body),
                    (Some(_), None) => {}
                }
                self.dirty.insert(placed.session);
            }
        }
    }

    /// Removes an instance. Returns it if it was the current one of its role or copy.
    fn forget(&mut self, id: InstanceId) -> Option<PlacedInstance> {
        let placed = self.instances.remove(&id)?;
        self.pools.remove(id, placed.process);
        self.stalls.forget_instance(id);
        if let Some(deadline) = placed.abort_deadline {
            self.abort_deadlines.remove(&(deadline, id));
        }
        let hosted = self.sessions.get_mut(&placed.session)?;
        hosted.spread.forget(id);
        let current = match placed.seat {
            Some(seat) => &mut hosted.copies.get_mut(&placed.role)?.instances[seat],
            None => &mut hosted.roles[placed.role.index()].instance,
        };
        current.take_if(|current| *current == id).map(|_| placed)
    }

    fn lose(&mut self, id: InstanceId, failure: Option<Failure>, now: EntryTime) {
        self.drain_survivor(id, now);
        let Some(PlacedInstance { process, session, role, seat, .. }) = self.forget(id) else { return };
        if let Some(seat) = seat {
            self.lose_copy((session, role, seat), process, failure, now);
        } else if let Some(hosted) = self.sessions.get_mut(&session) {
            hosted.session.lose_instance(role, failure, now);
        }
        self.dirty.insert(session);
    }

    /// Handles the exit of a process. `cause` completes the sentence "the worker …".
    pub fn exited(&mut self, id: ProcessId, cause: &str, now: EntryTime) {
        self.remnants.note_exit(id);
        let Some((instances, was_ready)) = self.pools.mark_dead(id, now) else { return };
        let verdict = self.stalls.forget_process(id);
        let cause = verdict.as_ref().map_or(cause, |verdict| &verdict.cause);
        let groups: [u64; SUSPECT_SPLIT_PROCESSES] = std::array::from_fn(|_| self.pools.new_isolation());
        let mut suspects = 0;
        for &instance in &instances {
            // A worker that cannot load its app fails every instance alike.
            let mut charged = !was_ready;
            if let Some(&PlacedInstance { session, role, .. }) = self.instances.get(&instance).filter(|_| was_ready)
                && let Some(hosted) = self.sessions.get_mut(&session)
            {
                let (max_position, placement) = (hosted.session.max_position(role), &mut hosted.roles[role.index()]);
                let deaths = if max_position > placement.deaths.1 { 1 } else { placement.deaths.0 + 1 };
                placement.deaths = (deaths, max_position);
                placement.isolation =
                    (deaths >= SUSPECT_CRASH_THRESHOLD).then(|| groups[suspects % SUSPECT_SPLIT_PROCESSES]);
                suspects += usize::from(placement.isolation.is_some());
                // A role with `crash` branches stays down after one failure, so it is charged only if it was alone in its process.
                let may_crash = hosted.session.network().roles[role.index()].may_crash;
                charged = (placement.isolation.is_some() || may_crash) && instances.len() == 1;
                charged &= verdict.as_ref().is_none_or(|verdict| !verdict.is_step_timeout);
                if let Some(culprit) = verdict.as_ref().and_then(|verdict| verdict.culprit) {
                    charged = culprit == instance;
                    placement.isolation = charged.then(|| self.pools.new_isolation());
                }
            }
            self.lose(instance, Some(Failure::Process { cause: cause.to_owned(), charged }), now);
        }
        self.pools.forget(id);
    }

    /// Replaces an instance that a test has stopped. That is no failure of its role, so no limit or branch counts it.
    pub fn restart(&mut self, id: InstanceId, now: EntryTime) {
        self.lose(id, None, now);
    }

    /// The earliest deadline of any session. Unlike the result of [`Engine::poll`], it ignores pool maintenance.
    pub fn session_deadline(&self) -> Option<EntryTime> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// The name of each role of a session, with the events that the protocol allows next.
    pub fn expectations(&self, session: Generation) -> Vec<(String, String)> {
        self.sessions.get(&session).map(|hosted| hosted.session.expectations()).unwrap_or_default()
    }

    /// Does everything that can be done now. Returns the effects, and when to call it again if nothing else happens.
    pub fn poll(&mut self, now: EntryTime) -> (Vec<Effect>, Option<EntryTime>) {
        while let Some(&(_, generation)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.deadlines.pop_first();
            self.dirty.insert(generation);
        }
        while let Some(&(_, instance)) = self.abort_deadlines.first().filter(|(at, _)| *at <= now) {
            self.abort_deadlines.pop_first();
            self.end_overdue(instance, now);
        }
        self.check_stalls(now);
        let mut outputs = Vec::new();
        let maintenance = loop {
            while let Some(generation) = self.dirty.pop_first() {
                self.advance(generation, &mut outputs, now);
            }
            let maintenance = self.pools.maintain(now);
            self.change_pools(now);
            if self.dirty.is_empty() {
                break maintenance;
            }
        };
        let vacated = self.remnants.answers(self.instances.values().map(|placed| placed.session));
        self.effects.extend(vacated.into_iter().map(Effect::SendToLeader));
        let firsts = [self.deadlines.first().map(|it| it.0), self.abort_deadlines.first().map(|it| it.0), maintenance];
        let next = firsts.into_iter().flatten().chain(self.next_stall_check(now)).min();
        (std::mem::take(&mut self.effects), next)
    }

    /// Handles an instance that has not confirmed `abort` in time, and can only be stopped by ending its process.
    ///
    /// If its session has left this agent, for example by termination, nothing waits for the instance. The other instances then move out of
    /// the process first, so that their steps are not interrupted.
    fn end_overdue(&mut self, id: InstanceId, now: EntryTime) {
        let Some(&PlacedInstance { process, session, .. }) = self.instances.get(&id) else { return };
        if self.sessions.contains_key(&session) || !self.stalls.is_responsive(process) {
            return self.pools.kill(process);
        }
        self.forget(id);
        self.remnants.note_overdue(process, id, session);
        self.pools.vacate(process, "a role of an ended session still runs in its process".to_owned(), now);
    }

    fn advance(&mut self, generation: Generation, outputs: &mut Vec<Output>, now: EntryTime) {
        if self.sessions.get(&generation).is_some_and(|hosted| !hosted.spread.awaited.is_empty()) {
            return;
        }
        self.serve_survivors(generation, now);
        let (spreading, voting) = (self.maintain_sites(generation, now), self.vote(generation, now));
        let Some(hosted) = self.sessions.get_mut(&generation) else { return };
        let deadline = hosted.session.advance(now, outputs).into_iter().chain(voting).chain(spreading).min();
        if let Some(old) = std::mem::replace(&mut hosted.deadline, deadline) {
            self.deadlines.remove(&(old, generation));
        }
        self.deadlines.extend(deadline.map(|at| (at, generation)));
        let is_over = trials::conclude((generation, hosted), outputs, &mut self.effects) || hosted.session.is_over();
        for output in outputs.drain(..) {
            self.apply_output(generation, output, now);
        }
        if is_over {
            self.remove(generation, now);
        } else if self.serve_survivors(generation, now) {
            self.dirty.insert(generation);
        }
    }

    fn apply_output(&mut self, generation: Generation, output: Output, now: EntryTime) -> Option<()> {
        let hosted = self.sessions.get_mut(&generation)?;
        let timeout_ms = hosted.spec.abort_timeout_ms;
        match output {
            Output::Launch(role) => {
                let placement = &mut hosted.roles[role.index()];
                placement.new_process =
                    std::mem::take(&mut placement.needs_new_process).then(|| self.pools.new_isolation());
                let settings = hosted.spec.settings(hosted.session.network().role_name(role))?;
                if let Some(replicas @ 2..) = settings.replicas.filter(|_| !hosted.session.is_trial()) {
                    hosted.copies.insert(role, Copies::new(usize::from(replicas)));
                } else {
                    let (id, _) = self.place(generation, role, None, now)?;
                    self.sessions.get_mut(&generation)?.roles[role.index()].instance = Some(id);
                }
            }
            Output::Write(role, header, body) if hosted.copies.contains_key(&role) => {
                hosted.copies.get_mut(&role)?.voter.write(header, body);
                self.dirty.insert(generation);
            }
            Output::Abort(role, abort) if hosted.copies.contains_key(&role) => {
                hosted.copies.get_mut(&role)?.voter.write(abort, Bytes::new());
                self.dirty.insert(generation);
            }
            Output::Ended(role) if hosted.copies.contains_key(&role) => {
                for id in hosted.copies.remove(&role)?.instances.into_iter().flatten() {
                    self.abort(id, timeout_ms, now);
                }
            }
            Output::Write(role, header, body) => {
                let id = hosted.roles[role.index()].instance?;
                self.write(id, header, body);
            }
            Output::Abort(role, abort) => {
                let id = hosted.roles[role.index()].instance?;
                if Mutant::AbortedInstanceHeard.is_injected() {
                    hosted.session.lose_instance(role, None, now);
                    self.dirty.insert(generation);
                }
                self.abort_with(id, (timeout_ms, abort), now);
            }
            Output::Ended(role) => {
                let id = hosted.roles[role.index()].instance?;
                self.forget(id);
            }
            Output::Mark(role, mark) => {
                let id = hosted.roles[role.index()].instance?;
                self.mark(id, mark);
            }
            Output::Report(report) => self.effects.push(Effect::SendToLeader(ToLeader::Report(report))),
            Output::Stream(event) => self.effects.push(Effect::SendToLeader(ToLeader::Stream(generation, event))),
        }
        Some(())
    }

    /// Creates an instance of a role, or of one of its copies.
    fn place(
        &mut self,
        session: Generation,
        role: RoleId,
        seat: Option<usize>,
        now: EntryTime,
    ) -> Option<(InstanceId, ProcessId)> {
        self.last_instance += 1;
        let id = InstanceId(self.last_instance);
        self.instances.insert(id, PlacedInstance { process: NO_PROCESS, session, role, seat, abort_deadline: None });
        let process = self.find_process(id, now).unwrap_or(NO_PROCESS);
        if process == NO_PROCESS {
            self.sessions.get_mut(&session)?.spread.park(id, now);
            self.dirty.insert(session);
        }
        Some((id, process))
    }

    /// Puts an instance into a process, unless its seat has no agent.
    fn find_process(&mut self, id: InstanceId, now: EntryTime) -> Option<ProcessId> {
        let placed = self.instances.get_mut(&id)?;
        let (session, role, seat) = (placed.session, placed.role, placed.seat);
        let hosted = self.sessions.get_mut(&session)?;
        let site = match hosted.spread.locate(placed.position()) {
            Location::Home => None,
            Location::Site(number) => Some((session, number)),
            Location::Nowhere => return None,
        };
        let placement = &mut hosted.roles[role.index()];
        let network = hosted.session.network();
        let declared = declared_name(network.role_name(role));
        let (at, settings) = hosted.spec.roles.iter().enumerate().find(|(_, it)| it.name == declared)?;
        let pool = hosted.spec.pool_of(at);
        let members =
            network.family(declared).map_or(1, |family| family.members.len().clamp(1, DEFAULT_MAX_FAMILY_PROCESSES));
        let (isolation, pool_size) = match (settings.hosting, placement.new_process.or(placement.isolation)) {
            (Hosting::Shared { .. }, Some(isolation)) => (Some(isolation), 1),
            (Hosting::Shared { processes }, None) => (None, processes.map_or(members, usize::from)),
            (Hosting::Process | Hosting::External, _) => {
                (Some(*placement.own.get_or_insert_with(|| self.pools.new_isolation())), 1)
            }
        };
        // A remote process serves one session, and ends with its last instance.
        let isolation = isolation.or(site.map(|(_, number)| number));
        let group = Group { revision: hosted.revision, role: pool, replica: seat.unwrap_or(0), isolation, site };
        let process = self.pools.place((id, session), group, pool_size, now);
        placed.process = process;
        self.change_pools(now);
        Some(process)
    }

    fn change_pools(&mut self, now: EntryTime) {
        for change in std::mem::take(&mut self.pools.changes) {
            match change {
                Change::Spawn(process, revision, role) => {
                    let spec = self.pools.spec(revision).cloned();
                    let remote = self.remote_of(process).map(Box::new);
                    self.effects.extend(spec.map(|spec| Effect::Spawn { process, revision, spec, role, remote }));
                }
                Change::Kill(process) => self.effects.push(Effect::Kill(process)),
                Change::Measure(process, pid) => self.effects.push(Effect::Measure(process, pid)),
                Change::Vacate(instances, cause) => {
                    for id in instances {
                        self.relocate(id, Restart::new(RestartKind::Rejuvenation, &cause), now);
                    }
                }
            }
        }
    }

    fn relocate(&mut self, id: InstanceId, restart: Restart, now: EntryTime) -> Option<()> {
        let &PlacedInstance { session, role, seat, .. } =
            self.instances.get(&id).filter(|it| it.abort_deadline.is_none())?;
        let hosted = self.sessions.get_mut(&session)?;
        self.dirty.insert(session);
        match seat {
            Some(seat) => hosted.copies.get_mut(&role)?.voter.relocate(seat, restart),
            None if Mutant::StandbyActsEarly.is_injected() => {
                hosted.session.lose_instance(role, None, now);
                let timeout_ms = hosted.spec.abort_timeout_ms;
                self.abort(id, timeout_ms, now);
            }
            None => hosted.session.relocate(role, restart),
        }
        Some(())
    }
}
