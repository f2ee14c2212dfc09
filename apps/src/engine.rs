//! All application sessions of one agent, and the instances that connect their roles to worker processes.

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
use rekindle_statemachine::ids::{EntryTime, Epoch, Generation};

use crate::frames::{Frame, FromWorker, InstanceId, ToWorker};
use crate::pools::{Change, Group, Pools, ProcessId};
use crate::session::{Failure, Output, Session};

/// An instance is a suspect after so many deaths of its process without progress in between.
const SUSPECT_DEATHS: u32 = 2;
/// The suspects of a dead process are split over so many new ones.
const SPLIT: usize = 4;
/// By default, the pool of a family has a process for each member, up to this many.
const FAMILY_PROCESSES: usize = 8;

/// What the owner of an [`Engine`] has to do, in this order.
#[derive(Debug)]
pub enum Effect {
    /// Start a worker, and call [`Engine::exited`] when it is gone or could not be started.
    Spawn {
        process: ProcessId,
        revision: RevisionId,
        spec: Arc<RevisionSpec>,
    },
    Kill(ProcessId),
    Write(ProcessId, Frame<ToWorker>),
    /// Send this to the leader. It may be lost if the stream breaks.
    Tell(ToLeader),
}

#[derive(Debug, Default)]
pub struct Engine {
    revisions: BTreeMap<RevisionId, Arc<RevisionSpec>>,
    sessions: BTreeMap<Generation, Hosted>,
    instances: BTreeMap<InstanceId, Placed>,
    last_instance: u64,
    pools: Pools,
    /// Sessions that may be able to advance.
    dirty: BTreeSet<Generation>,
    deadlines: BTreeSet<(EntryTime, Generation)>,
    abort_deadlines: BTreeSet<(EntryTime, InstanceId)>,
    draining: bool,
    has_blob_store: bool,
    effects: Vec<Effect>,
}

#[derive(Debug)]
struct Hosted {
    session: Session,
    epoch: Epoch,
    revision: RevisionId,
    spec: Arc<RevisionSpec>,
    roles: Vec<Placement>,
    deadline: Option<EntryTime>,
}

#[derive(Clone, Debug, Default)]
struct Placement {
    instance: Option<InstanceId>,
    /// Deaths of its process since the role last got further, and where that was.
    deaths: (u32, u64),
    isolation: Option<Group>,
}

#[derive(Debug)]
struct Placed {
    process: ProcessId,
    session: Generation,
    role: RoleId,
    /// Set once it is aborted.
    abort_deadline: Option<EntryTime>,
}

impl Engine {
    /// An engine whose owner moves the large values of reports to a blob store.
    pub fn with_blob_store() -> Self {
        Engine { has_blob_store: true, ..Engine::default() }
    }

    /// The large values of a report are in the blob store, and it has their references. Replay uses those from now on.
    pub fn stored(&mut self, report: &Report) {
        self.change(report.session, report.epoch, |session| session.use_references(&report.records));
    }

    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    pub fn process_count(&self) -> usize {
        self.pools.count()
    }

    pub fn obey(&mut self, directive: ToAgent, now: EntryTime) {
        match directive {
            ToAgent::Revision(id, spec) => drop(self.revisions.insert(id, spec)),
            ToAgent::Revisions(live) => {
                for (id, _) in self.revisions.extract_if(.., |id, _| !live.contains(id)) {
                    self.pools.retire(id);
                }
            }
            ToAgent::Assign(assignment) => self.assign(*assignment, now),
            ToAgent::Notify { session, epoch, notices } => self.change(session, epoch, |it| it.notify(notices)),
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
                self.effects.push(Effect::Tell(ToLeader::Draining(self.draining)));
                let unanswered = self.sessions.values().filter_map(|hosted| hosted.session.report_in_flight());
                self.effects.extend(unanswered.map(|report| Effect::Tell(ToLeader::Report(report.clone()))));
            }
        }
    }

    /// A repeated assignment only updates the notices.
    fn assign(&mut self, assignment: Assignment, now: EntryTime) {
        let Assignment { generation, epoch, revision, .. } = assignment;
        if self.sessions.get(&generation).is_some_and(|hosted| hosted.epoch >= epoch) {
            return self.change(generation, epoch, |session| session.notify(assignment.notices));
        }
        self.remove(generation, now);
        let Some(spec) = self.revisions.get(&revision).cloned() else { return };
        let mut session = Session::new(assignment, Arc::clone(&spec), now);
        if self.has_blob_store {
            session.use_blob_store();
        }
        if self.draining {
            session.release(Release::Moved);
        }
        let roles = vec![Placement::default(); session.network().roles.len()];
        self.sessions.insert(generation, Hosted { session, epoch, revision, spec, roles, deadline: None });
        self.dirty.insert(generation);
    }

    fn change(&mut self, generation: Generation, epoch: Epoch, change: impl FnOnce(&mut Session)) {
        if let Some(hosted) = self.sessions.get_mut(&generation).filter(|hosted| hosted.epoch == epoch) {
            change(&mut hosted.session);
            self.dirty.insert(generation);
        }
    }

    /// While draining, the agent hands its sessions back as soon as their running steps have ended.
    pub fn set_draining(&mut self, draining: bool) {
        self.draining = draining;
        self.effects.push(Effect::Tell(ToLeader::Draining(draining)));
        for (generation, hosted) in self.sessions.iter_mut().filter(|_| draining) {
            hosted.session.release(Release::Moved);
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
        for instance in hosted.roles.iter().filter_map(|role| role.instance) {
            self.abort(instance, &hosted.spec, now);
        }
    }

    fn abort(&mut self, id: InstanceId, spec: &RevisionSpec, now: EntryTime) {
        let Some(placed) = self.instances.get_mut(&id).filter(|placed| placed.abort_deadline.is_none()) else { return };
        let deadline = EntryTime(now.0.saturating_add(spec.abort_timeout_ms));
        placed.abort_deadline = Some(deadline);
        self.abort_deadlines.insert((deadline, id));
        let frame = Frame { instance: id, header: ToWorker::Abort, body: Bytes::new() };
        self.effects.push(Effect::Write(placed.process, frame));
    }

    /// Takes in a frame. Call [`Engine::poll`] after all frames that have arrived together.
    pub fn accept(&mut self, process: ProcessId, frame: Frame<FromWorker>, now: EntryTime) {
        let Frame { instance, header, body } = frame;
        if matches!(header, FromWorker::Hello { .. }) {
            return self.pools.mark_ready(process);
        }
        let Some(placed) = self.instances.get(&instance).filter(|placed| placed.process == process) else { return };
        let is_aborted = placed.abort_deadline.is_some();
        match header {
            FromWorker::Aborted if is_aborted => self.lose(instance, None, now),
            FromWorker::Failed { error, traceback } => {
                self.lose(instance, Some(Failure::Exception { error, traceback: traceback.unwrap_or_default() }), now);
            }
            _ if is_aborted && !Mutant::AbortedInstanceHeard.is_in() => {}
            header => {
                if let Some(hosted) = self.sessions.get_mut(&placed.session) {
                    hosted.session.accept(placed.role, header, body, now);
                    self.dirty.insert(placed.session);
                }
            }
        }
    }

    /// Forgets an instance. Returns its session and role if it was that role's current one.
    fn forget(&mut self, id: InstanceId) -> Option<(Generation, RoleId)> {
        let Placed { process, session, role, abort_deadline } = self.instances.remove(&id)?;
        self.pools.remove(id, process);
        if let Some(deadline) = abort_deadline {
            self.abort_deadlines.remove(&(deadline, id));
        }
        let placement = &mut self.sessions.get_mut(&session)?.roles[role.index()];
        placement.instance.take_if(|current| *current == id).map(|_| (session, role))
    }

    fn lose(&mut self, id: InstanceId, failure: Option<Failure>, now: EntryTime) {
        let Some((generation, role)) = self.forget(id) else { return };
        if let Some(hosted) = self.sessions.get_mut(&generation) {
            hosted.session.lose_instance(role, failure, now);
            self.dirty.insert(generation);
        }
    }

    /// A process is gone. `cause` completes the sentence "the worker …".
    pub fn exited(&mut self, id: ProcessId, cause: &str, now: EntryTime) {
        let Some(process) = self.pools.exited(id) else { return };
        let groups: [Group; SPLIT] = std::array::from_fn(|_| self.pools.new_group());
        let mut suspects = 0;
        for &instance in &process.instances {
            // A worker that cannot load its app fails every instance alike.
            let mut charged = !process.ready;
            if let Some(&Placed { session, role, .. }) = self.instances.get(&instance).filter(|_| process.ready)
                && let Some(hosted) = self.sessions.get_mut(&session)
            {
                let (furthest, placement) = (hosted.session.furthest(role), &mut hosted.roles[role.index()]);
                let deaths = if furthest > placement.deaths.1 { 1 } else { placement.deaths.0 + 1 };
                placement.deaths = (deaths, furthest);
                placement.isolation = (deaths >= SUSPECT_DEATHS).then(|| groups[suspects % SPLIT]);
                suspects += usize::from(placement.isolation.is_some());
                charged = placement.isolation.is_some() && process.instances.len() == 1;
            }
            self.lose(instance, Some(Failure::Process { cause: cause.to_owned(), charged }), now);
        }
    }

    /// Replaces an instance that a test has stopped. That is no failure of its role, so no limit or branch counts it.
    pub fn restart(&mut self, id: InstanceId, now: EntryTime) {
        self.lose(id, None, now);
    }

    /// The next time at which a session moves by itself. Unlike the result of [`Engine::poll`], it ignores the upkeep of pools.
    pub fn session_deadline(&self) -> Option<EntryTime> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Each role of a session, with what the protocol allows it next.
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
            if let Some(placed) = self.instances.get(&instance) {
                self.pools.kill(placed.process);
            }
        }
        let mut outputs = Vec::new();
        while let Some(generation) = self.dirty.pop_first() {
            self.advance(generation, &mut outputs, now);
        }
        let maintenance = self.pools.maintain(now);
        self.change_pools();
        let firsts = [self.deadlines.first().map(|it| it.0), self.abort_deadlines.first().map(|it| it.0), maintenance];
        (std::mem::take(&mut self.effects), firsts.into_iter().flatten().min())
    }

    fn advance(&mut self, generation: Generation, outputs: &mut Vec<Output>, now: EntryTime) {
        let Some(hosted) = self.sessions.get_mut(&generation) else { return };
        let deadline = hosted.session.advance(now, outputs);
        if let Some(old) = std::mem::replace(&mut hosted.deadline, deadline) {
            self.deadlines.remove(&(old, generation));
        }
        self.deadlines.extend(deadline.map(|at| (at, generation)));
        let (is_over, spec) = (hosted.session.is_over(), Arc::clone(&hosted.spec));
        for output in outputs.drain(..) {
            let instance = |role: RoleId| self.sessions.get(&generation)?.roles[role.index()].instance;
            match output {
                Output::Launch(role) => self.launch(generation, role, now),
                Output::Write(role, header, body) => {
                    if let Some((instance, placed)) = instance(role).and_then(|id| self.instances.get_key_value(&id)) {
                        self.effects.push(Effect::Write(placed.process, Frame { instance: *instance, header, body }));
                    }
                }
                Output::Abort(role) => {
                    let Some(id) = instance(role) else { continue };
                    self.abort(id, &spec, now);
                    if Mutant::AbortedInstanceHeard.is_in() {
                        self.sessions.entry(generation).and_modify(|it| it.session.lose_instance(role, None, now));
                        self.dirty.insert(generation);
                    }
                }
                Output::Ended(role) => _ = instance(role).and_then(|id| self.forget(id)),
                Output::Report(report) => self.effects.push(Effect::Tell(ToLeader::Report(report))),
                Output::Stream(event) => self.effects.push(Effect::Tell(ToLeader::Stream(generation, event))),
            }
        }
        if is_over {
            self.remove(generation, now);
        }
    }

    fn launch(&mut self, session: Generation, role: RoleId, now: EntryTime) {
        let Some(hosted) = self.sessions.get_mut(&session) else { return };
        let placement = &mut hosted.roles[role.index()];
        let network = hosted.session.network();
        let declared = declared_name(network.role_name(role));
        let Some((pool, settings)) = (0..).zip(&hosted.spec.roles).find(|(_, it)| it.name == declared) else { return };
        let members = network.family(declared).map_or(1, |family| family.members.len().clamp(1, FAMILY_PROCESSES));
        let (group, size) = match (settings.hosting, placement.isolation) {
            (Hosting::Shared { .. }, Some(suspects)) => (suspects, 1),
            (Hosting::Shared { processes }, None) => (Group::Pool(pool), processes.map_or(members, usize::from)),
            (Hosting::Process | Hosting::External, _) => (self.pools.new_group(), 1),
        };
        self.last_instance += 1;
        let id = InstanceId(self.last_instance);
        placement.instance = Some(id);
        let process = self.pools.place(id, (hosted.revision, group), size, now);
        self.instances.insert(id, Placed { process, session, role, abort_deadline: None });
        self.change_pools();
    }

    fn change_pools(&mut self) {
        for change in self.pools.changes.drain(..) {
            self.effects.extend(match change {
                Change::Kill(process) => Some(Effect::Kill(process)),
                Change::Spawn(process, revision) => self.revisions.get(&revision).map(|spec| Effect::Spawn {
                    process,
                    revision,
                    spec: Arc::clone(spec),
                }),
            });
        }
    }
}
