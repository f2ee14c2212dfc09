//! Defines `Host`, which holds an agent's sessions and worker pools. It places role instances in worker processes, queues frames for them,
//! aborts them, and handles the exit of their processes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rekindle_model::directive::outages::Outages;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::journal::Death;
use rekindle_model::revision::roles::Hosting;
use rekindle_model::session::placement::Delegation;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::declared_name;
use rekindle_wire::frames::{Frame, InstanceId, Restart, RestartKind, ToWorker};

use super::attached::{Attached, Stage};
use super::capacity::Capacity;
use super::hosted::{Copies, HostedSession, PlacedInstance};
use super::parking::Parking;
use super::pools::{Change, Group, Pools};
use super::remnants::Remnants;
use super::spread::Location;
use super::stalls::Stalls;
use super::{Effect, ProcessId, Remote};
use crate::journal::Mark;
use crate::supervisor::Failure;

/// The placeholder process of an instance that waits for an agent or an attached worker. Real process ids start at 1.
pub(super) const NO_PROCESS: ProcessId = ProcessId(0);
/// The placeholder process of an instance whose attempts continue in an attached worker without a connection.
pub(super) const ABSENT: ProcessId = ProcessId(u64::MAX);
/// An instance is a suspect after this many crashes of its process without progress in between.
const SUSPECT_CRASH_THRESHOLD: u32 = 2;
/// The suspects of a crashed process are split over this many new processes.
const SUSPECT_SPLIT_PROCESSES: usize = 4;
/// By default, the pool of a family has a process for each member, up to this many.
const DEFAULT_MAX_FAMILY_PROCESSES: usize = 8;
const NO_SESSION: Generation = Generation(u64::MAX);

#[derive(Debug, Default)]
pub(super) struct Host {
    /// The agent's name, for reports.
    pub(super) agent: String,
    /// Boxed, because ascending keys leave the tree's nodes half empty.
    pub(super) sessions: BTreeMap<Generation, Box<HostedSession>>,
    pub(super) instances: BTreeMap<InstanceId, PlacedInstance>,
    pub(super) last_instance: u64,
    pub(super) pools: Pools,
    pub(super) attached: Attached,
    pub(super) outages: Outages,
    pub(super) capacity: Capacity,
    pub(super) stalls: Stalls,
    pub(super) remnants: Remnants,
    pub(super) parking: Parking,
    /// Sessions that may be able to advance.
    pub(super) dirty: BTreeSet<Generation>,
    pub(super) abort_deadlines: BTreeSet<(EntryTime, InstanceId)>,
    pub(super) effects: Vec<Effect>,
}

impl Host {
    pub(super) fn abort(&mut self, id: InstanceId, timeout_ms: u64, now: EntryTime) {
        self.abort_with(id, (timeout_ms, ToWorker::Abort { abandoned: false, stopping: false }), now);
    }

    pub(super) fn abort_with(&mut self, id: InstanceId, (timeout_ms, abort): (u64, ToWorker), now: EntryTime) {
        let Some(placed) = self.instances.get_mut(&id).filter(|placed| placed.abort_deadline.is_none()) else { return };
        if placed.process == NO_PROCESS {
            return self.lose(id, None, now);
        }
        let deadline = EntryTime(now.0.saturating_add(timeout_ms));
        placed.abort_deadline = Some(deadline);
        self.capacity.forget_instance(placed.process, id);
        self.abort_deadlines.insert((deadline, id));
        self.write(id, abort, Bytes::new());
    }

    /// Separates the instances of an ended trial from the session's next one, whose protocol may lack their roles.
    pub(super) fn disown_aborted(&mut self, session: Generation) {
        for (_, id) in &self.abort_deadlines {
            if let Some(placed) = self.instances.get_mut(id).filter(|placed| placed.session == session) {
                placed.session = NO_SESSION;
            }
        }
    }

    pub(super) fn write(&mut self, instance: InstanceId, header: ToWorker, body: Bytes) {
        let Some(placed) = self.instances.get(&instance) else { return };
        let hosted = self.sessions.get_mut(&placed.session).filter(|_| placed.abort_deadline.is_none());
        if let Some(survivor) = hosted.and_then(|hosted| hosted.spread.survivors.get_mut(&instance)) {
            survivor.write(header, body);
        } else if let Some(absence) = self.attached.absences.instances.get_mut(&instance) {
            if matches!(header, ToWorker::Abort { .. }) {
                absence.abort = Some(header);
            }
        } else if placed.process != NO_PROCESS {
            self.stalls.watch(placed.process);
            if let (ToWorker::Run { .. }, Some(lender)) = (&header, self.capacity.lenders.get_mut(&placed.process)) {
                lender.spend();
            }
            self.effects.push(Effect::Write(placed.process, Frame { instance, header, body }));
        } else if let Some(hosted) = self.sessions.get_mut(&placed.session) {
            hosted.spread.hold(instance, header, body);
        }
    }

    /// Removes an instance. Returns it if it was the current one of its role or copy.
    pub(super) fn forget(&mut self, id: InstanceId) -> Option<PlacedInstance> {
        let placed = self.instances.remove(&id)?;
        self.pools.remove(id, placed.process);
        self.stalls.forget_instance(id);
        self.attached.absences.forget(id);
        self.capacity.forget_instance(placed.process, id);
        self.remnants.warned.remove(&id);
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

    pub(super) fn lose(&mut self, id: InstanceId, failure: Option<Failure>, now: EntryTime) {
        self.drain_survivor(id, now);
        let Some(PlacedInstance { process, session, role, seat, .. }) = self.forget(id) else { return };
        if let Some(seat) = seat {
            self.lose_copy((session, role, seat), process, failure, now);
        } else if let Some(hosted) = self.sessions.get_mut(&session) {
            hosted.session.lose_instance(role, failure, now);
        }
        self.dirty.insert(session);
    }

    pub(super) fn exited(&mut self, id: ProcessId, cause: &str, now: EntryTime) {
        self.dirty.extend(self.remnants.note_exit(id));
        let Some((instances, was_ready)) = self.pools.mark_dead(id, now) else { return };
        let verdict = self.stalls.forget_process(id);
        let cause = &*self.pools.cause_for_sessions(id, verdict.as_ref().map_or(cause, |verdict| &verdict.cause));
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
            let death = Some(Death { worker: id.0, ..Death::default() });
            self.lose(instance, Some(Failure::Process { cause: cause.to_owned(), charged, death }), now);
        }
        self.pools.forget(id);
    }

    /// Handles an instance that has not confirmed `abort` in time, and can only be stopped by ending its process.
    ///
    /// If its session has left this agent, for example by termination, nothing waits for the instance. The other instances then move out of
    /// the process first, so that their steps are not interrupted.
    pub(super) fn end_overdue(&mut self, id: InstanceId, now: EntryTime) {
        let Some(&PlacedInstance { process, session, .. }) = self.instances.get(&id).filter(|it| it.process != ABSENT)
        else {
            return;
        };
        if self.sessions.contains_key(&session) || !self.stalls.is_responsive(process) {
            return self.pools.kill(process);
        }
        self.forget(id);
        self.remnants.note_overdue(process, id, session);
        self.pools.vacate(process, "a role of an ended session still runs in its process".to_owned(), now);
    }

    /// Creates an instance of a role, or of one of its copies.
    pub(super) fn place(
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

    /// Whether an attached worker takes new instances of this one's role.
    pub(super) fn may_run(&self, process: ProcessId, id: InstanceId) -> bool {
        let Some((worker, placed)) = self.attached.workers.get(&process).zip(self.instances.get(&id)) else {
            return false;
        };
        let Some(hosted) = self.sessions.get(&placed.session) else { return false };
        matches!(worker.stage, Stage::Serving) && hosted.admits(&worker.grant, placed.role)
    }

    /// The least loaded of the attached workers that serve an instance. Full and stalled ones are the last choices.
    pub(super) fn attached_worker_for(&self, id: InstanceId) -> Option<ProcessId> {
        let placed = self.instances.get(&id)?;
        let serving = self.attached.workers.keys().copied().filter(|process| self.may_run(*process, id));
        let rank = |process| {
            let by_places = self.capacity.rank((placed.session, placed.role), process);
            Some((!self.stalls.is_responsive(process), by_places, self.pools.attached_load(process)?, process))
        };
        serving.filter_map(rank).min().map(|(.., process)| process)
    }

    fn find_attached_worker(&mut self, id: InstanceId, now: EntryTime) -> Option<ProcessId> {
        let placed = self.instances.get(&id)?;
        let serving = self.attached.workers.values().filter(|worker| matches!(worker.stage, Stage::Serving));
        self.sessions.get_mut(&placed.session)?.bind(placed.role, serving.map(|worker| &worker.grant));
        let process = self.attached_worker_for(id);
        let placed = self.instances.get_mut(&id)?;
        let app = &self.sessions.get(&placed.session)?.spec.app;
        let sessions = |session| self.sessions.get(&session).map(|hosted| &hosted.session);
        let Some(process) = process
            .filter(|_| self.attached.suspects.admit(app, (placed.session, placed.role), sessions, &self.dirty, now))
        else {
            self.attached.waiting.insert(id);
            return None;
        };
        placed.process = process;
        self.attached.waiting.remove(&id);
        self.pools.place_in(id, process);
        if let Some(mut attempts) = self.sessions.get_mut(&placed.session)?.session.attempts(placed.role, now) {
            attempts.place(self.attached.holder(process));
        }
        if self.capacity.lenders.contains_key(&process) {
            self.sessions.get_mut(&placed.session)?.session.require_places(placed.role);
        }
        Some(process)
    }

    /// Puts an instance into a process, unless it has to wait for an agent or an attached worker.
    pub(super) fn find_process(&mut self, id: InstanceId, now: EntryTime) -> Option<ProcessId> {
        let placed = self.instances.get_mut(&id)?;
        let (session, role, seat) = (placed.session, placed.role, placed.seat);
        let hosted = self.sessions.get_mut(&session)?;
        if hosted.spec.is_attached() {
            return self.find_attached_worker(id, now);
        }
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

    pub(super) fn change_pools(&mut self, now: EntryTime) {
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

    pub(super) fn copies(&mut self, session: Generation, role: RoleId) -> Option<&mut Copies> {
        self.sessions.get_mut(&session)?.copies.get_mut(&role)
    }

    /// Handles the loss of a copy's instance.
    fn lose_copy(
        &mut self,
        (session, role, seat): (Generation, RoleId, usize),
        process: ProcessId,
        failure: Option<Failure>,
        now: EntryTime,
    ) -> Option<()> {
        let cause = self.copies(session, role)?.voter.lose(seat, failure, now)?;
        let text = format!("{} {cause}\nthe other copies continue", self.name_copy(session, role, seat, process)?);
        self.sessions.get_mut(&session)?.session.log(role, "warning", text, now);
        Some(())
    }

    pub(super) fn name_copy(
        &self,
        session: Generation,
        role: RoleId,
        seat: usize,
        process: ProcessId,
    ) -> Option<String> {
        let name = self.sessions.get(&session)?.session.network().role_name(role);
        let pid = self.pools.get(process).and_then(|process| process.pid);
        let pid = pid.map_or_default(|pid| format!(", process {pid}"));
        let agent = self.delegation_of(process).map_or(&self.agent, |(_, delegation)| &delegation.share.host.agent.0);
        Some(format!("copy {seat} of role `{name}` (agent `{agent}`{pid})"))
    }

    /// Passes the last frames of an inherited instance to its session, before the instance is removed.
    fn drain_survivor(&mut self, id: InstanceId, now: EntryTime) -> Option<()> {
        let placed = self.instances.get(&id).filter(|placed| placed.abort_deadline.is_none())?;
        let hosted = self.sessions.get_mut(&placed.session)?;
        for (header, body) in hosted.spread.survivors.get_mut(&id)?.to_session.drain(..) {
            hosted.session.accept(placed.role, header, body, now);
        }
        Some(())
    }

    /// The delegation under which a process runs, unless it is local.
    fn delegation_of(&self, process: ProcessId) -> Option<(Generation, &Delegation)> {
        let (session, number) = self.pools.get(process)?.site?;
        Some((session, &self.sessions.get(&session)?.spread.sites.get(&number)?.delegation))
    }

    pub(super) fn remote_of(&self, process: ProcessId) -> Option<Remote> {
        let (session, delegation) = self.delegation_of(process)?;
        let hosted = self.sessions.get(&session)?;
        let epoch = hosted.spread.keeps_transcripts.then_some(hosted.epoch);
        Some(Remote { session, epoch, delegation: delegation.clone() })
    }

    pub(super) fn mark(&mut self, id: InstanceId, mark: Mark) -> Option<()> {
        let placed = self.instances.get(&id)?;
        if placed.process == NO_PROCESS {
            self.sessions.get_mut(&placed.session)?.spread.parked.get_mut(&id)?.marks.push(mark);
        } else if self.pools.get(placed.process)?.site.is_some() {
            self.effects.push(Effect::Mark(placed.process, id, mark));
        }
        Some(())
    }
}
