//! Implements `Engine`, the crate's entry point: it routes the leader's directives and the workers' frames to the sessions of one agent.

mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::directive::{Assignment, Notices, ToAgent, ToLeader};
use rekindle_model::ids::{EntryTime, Epoch, Generation, SessionId};
use rekindle_model::report::{Release, Report};
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::placement::{DelegationId, Relocations};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::Network;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId};

use super::handover::{self, Heir, Item, WorkerInfo};
use super::host::Host;
use super::hosted::{HostedSession, Placement};
use super::late::Undoings;
use super::parking::{self, ParkingLimits};
use super::spread::Spread;
use super::{
    Effect, ProcessId, copies, editions, inheritance, leases, outages, outputs, places, remote, stalls, stragglers,
    takeovers,
};
use crate::journal::{Diagnosis, Violation};
use crate::session::{Output, Session};
use crate::supervisor::Failure;

/// The agent's clock may be this far behind the cluster's without a correction.
const LAG_TOLERANCE_MS: u64 = 100;

#[derive(Debug, Default)]
pub struct Engine {
    host: Host,
    undoings: Undoings,
    deadlines: BTreeSet<(EntryTime, Generation)>,
    draining: bool,
    has_blob_store: bool,
    /// How far the agent's clock is behind the cluster's, for example after its host was suspended.
    lag_ms: u64,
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
        Engine { host: Host { agent: agent.to_owned(), ..self.host }, ..self }
    }

    /// Keeps the instances of some evicted sessions, which then continue without a replay.
    #[must_use]
    pub fn with_parking(mut self, limits: ParkingLimits) -> Self {
        self.host.parking.limits = Some(limits);
        self
    }

    pub fn session_count(&self) -> usize {
        self.host.sessions.len()
    }

    /// Whether no attached worker is left, and the cluster has stored their deaths.
    pub fn has_stored_deaths(&self) -> bool {
        let Host { attached, sessions, .. } = &self.host;
        let mut affected = attached.suspects.affected().filter_map(|session| sessions.get(&session));
        attached.workers.is_empty() && affected.all(|hosted| hosted.session.report_in_flight().is_none())
    }

    pub fn spec(&self, revision: RevisionId) -> Option<&Arc<RevisionSpec>> {
        self.host.pools.spec(revision)
    }

    /// The id, protocol and revision of a session on this agent.
    pub fn identify(&self, session: Generation) -> Option<(&SessionId, &Network, &RevisionSpec)> {
        let hosted = self.host.sessions.get(&session)?;
        Some((hosted.session.id(), hosted.session.network(), &*hosted.spec))
    }

    pub fn handle_directive(&mut self, directive: ToAgent, now: EntryTime) {
        match directive {
            ToAgent::Revisions(live) => self.host.pools.retain_revisions(&live),
            ToAgent::Assign(assignment) => self.assign(*assignment, now),
            ToAgent::Revision(id, spec) | ToAgent::TrialCode(id, spec) => self.host.pools.add_revision(id, spec),
            ToAgent::Time(time) => self.catch_up(time.0.saturating_sub(now.0)),
            ToAgent::Vacate(session) => self.host.remnants.await_end(session),
            ToAgent::Outages(outages) => outages::follow(&mut self.host, outages),
            ToAgent::DiscardParked(Some(session)) => parking::discard(&mut self.host, session),
            ToAgent::DiscardParked(None) => parking::clear(&mut self.host, |_| true),
            ToAgent::Trial(assignment) => self.begin_trial(*assignment, now),
            ToAgent::Notify { session, epoch, notices } => self.notify((session, epoch), notices, now),
            ToAgent::Relocate { session, epoch, relocations } => {
                self.follow_relocations((session, epoch), &relocations, now);
            }
            ToAgent::Pin(session, pin) => {
                self.host.sessions.entry(session).and_modify(|hosted| hosted.binding.pin = Some(pin));
            }
            // Workers for the sessions of other agents do not pass through the engine.
            // Nor do the leader's answers about attached workers, which several engines share.
            ToAgent::Delegation(..) | ToAgent::Worker(..) => {}
            ToAgent::Acknowledge { session, epoch, sequence } => {
                self.change(session, epoch, |it| it.acknowledge(sequence));
            }
            ToAgent::Revoke { session, epoch } => {
                let hosted = self.host.sessions.get(&session);
                if hosted.is_some_and(|hosted| epoch.is_none_or(|epoch| epoch == hosted.epoch)) {
                    self.remove(session, now);
                }
            }
            ToAgent::Synchronized(assigned) => {
                let others: Vec<_> = self.host.sessions.keys().filter(|it| !assigned.contains(it)).copied().collect();
                for generation in others {
                    self.remove(generation, now);
                }
                // The broken stream may have lost the notice of a termination or an erasure.
                parking::clear(&mut self.host, |_| true);
                let Host { sessions, effects, .. } = &mut self.host;
                effects.push(Effect::SendToLeader(ToLeader::Draining(self.draining)));
                let unanswered = sessions.values().filter_map(|hosted| hosted.session.report_in_flight());
                effects.extend(unanswered.map(|report| Effect::SendToLeader(ToLeader::Report(report.clone()))));
                effects.extend(sessions.iter().flat_map(|(session, it)| it.spread.closing(*session)));
            }
        }
    }

    /// The lag never shrinks, because a directive that was delayed understates it.
    fn catch_up(&mut self, lag_ms: u64) {
        if lag_ms.saturating_sub(self.lag_ms) > LAG_TOLERANCE_MS {
            self.lag_ms = lag_ms;
            self.host.sessions.values_mut().for_each(|hosted| hosted.session.set_lag(lag_ms));
        }
    }

    /// A repeated assignment only updates the notices.
    fn assign(&mut self, assignment: Assignment, now: EntryTime) {
        let Assignment { generation, epoch, revision, .. } = assignment;
        if self.host.sessions.get(&generation).is_some_and(|hosted| hosted.epoch >= epoch) {
            if let Some(rewind) = assignment.rollbacks.and_then(|rollbacks| rollbacks.request) {
                self.change(generation, epoch, |session| session.rewind(rewind));
            }
            self.host.sessions.entry(generation).and_modify(|hosted| hosted.binding.pin = assignment.binding.pin);
            return self.notify((generation, epoch), assignment.notices, now);
        }
        self.remove(generation, now);
        if let Some(hosted) = parking::reclaim(&mut self.host, &assignment) {
            return self.unpark(hosted, assignment);
        }
        let Some(spec) = self.host.pools.spec(revision).and_then(|it| it.workflow(&assignment.workflow)).cloned()
        else {
            return;
        };
        let (version, layout) = (assignment.notices.version, assignment.notices.layout.clone());
        let keeps_transcripts = spec.survives_its_home();
        let inherits = keeps_transcripts && assignment.loss.is_some();
        let binding = assignment.binding.clone();
        let deaths = assignment.deaths.clone();
        let mut session = Session::new(assignment, Arc::clone(&spec), now, self.lag_ms);
        self.host.attached.suspects.restore(generation, &mut session, deaths);
        for restart in self.host.attached.restarts.take(generation, epoch) {
            session.continue_restart(restart);
        }
        if self.has_blob_store {
            session.use_blob_store();
        }
        if let Some(bytes) = self.host.parking.threshold(&spec) {
            session.park_from(bytes);
        }
        if self.draining {
            session.residence.release(Release::Moved);
        }
        let roles = vec![Placement::default(); session.network().roles.len()];
        let (copies, spread) = (BTreeMap::new(), Spread::new(keeps_transcripts));
        let hosted = HostedSession { session, epoch, revision, spec, binding, roles, copies, spread, deadline: None };
        self.host.sessions.insert(generation, Box::new(hosted));
        remote::follow_layout(&mut self.host, (generation, epoch), version, layout, now);
        takeovers::adopt_all(&mut self.host, generation, now);
        if inherits {
            remote::ask_sites(&mut self.host, generation);
        }
        self.host.dirty.insert(generation);
    }

    fn unpark(&mut self, mut hosted: Box<HostedSession>, assignment: Assignment) {
        let generation = assignment.generation;
        hosted.epoch = assignment.epoch;
        hosted.session.set_lag(self.lag_ms);
        self.host.attached.suspects.restore(generation, &mut hosted.session, assignment.deaths.clone());
        hosted.session.unpark(assignment);
        if self.draining {
            hosted.session.residence.release(Release::Moved);
        }
        self.host.sessions.insert(generation, hosted);
        self.host.dirty.insert(generation);
    }

    fn change(&mut self, generation: Generation, epoch: Epoch, change: impl FnOnce(&mut Session)) {
        if let Some(hosted) = self.host.sessions.get_mut(&generation).filter(|hosted| hosted.epoch == epoch) {
            change(&mut hosted.session);
            self.host.dirty.insert(generation);
        }
    }

    /// While draining, the agent releases each session as soon as its running steps have ended and its roles have checkpointed.
    pub fn set_draining(&mut self, draining: bool) {
        self.draining = draining;
        parking::clear(&mut self.host, |_| draining);
        self.host.effects.push(Effect::SendToLeader(ToLeader::Draining(draining)));
        for (generation, hosted) in self.host.sessions.iter_mut().filter(|_| draining) {
            hosted.session.depart();
            self.host.dirty.insert(*generation);
        }
    }

    /// Pauses the session of an instance that cannot be given one of its frames.
    pub fn pause(&mut self, instance: InstanceId, reason: String) {
        let Some(placed) = self.host.instances.get(&instance).filter(|placed| placed.abort_deadline.is_none()) else {
            return;
        };
        if let Some(hosted) = self.host.sessions.get_mut(&placed.session) {
            hosted.session.residence.release(Release::Paused { reason, retry: None });
            self.host.dirty.insert(placed.session);
        }
    }

    /// Whether some instance has not confirmed its `abort`, and so may not have read its earlier frames.
    pub fn is_aborting(&self) -> bool {
        self.host.instances.values().any(|placed| placed.abort_deadline.is_some())
    }

    fn remove(&mut self, generation: Generation, now: EntryTime) {
        let Some(mut hosted) = self.host.sessions.remove(&generation) else { return };
        self.host.attached.suspects.leave(generation);
        self.host.attached.restarts.keep(generation, hosted.epoch, hosted.session.postponed_restarts());
        self.host.capacity.forget_session(generation);
        takeovers::depart(&mut self.host, &hosted);
        if let Some(deadline) = hosted.deadline.take() {
            self.deadlines.remove(&(deadline, generation));
        }
        let Some(hosted) = parking::park(&mut self.host, generation, hosted, now) else { return };
        let copies = hosted.copies.into_values().flat_map(|copies| copies.instances);
        for instance in hosted.roles.iter().map(|role| role.instance).chain(copies).flatten() {
            self.host.abort(instance, hosted.spec.abort_timeout_ms, now);
        }
        remote::end_sites(&mut self.host, generation, hosted.spread.sites, now);
    }

    /// Records that a process has started with this pid.
    pub fn started(&mut self, process: ProcessId, pid: u32) {
        self.host.pools.mark_started(process, pid);
    }

    /// Records that a template has forked a process, which costs little CPU time.
    pub fn forked(&mut self, process: ProcessId) {
        self.host.pools.mark_forked(process);
    }

    /// Answers [`Effect::Measure`] with resident memory.
    pub fn measured(&mut self, process: ProcessId, bytes: u64) {
        self.host.pools.note_memory(process, bytes);
    }

    /// Handles a frame from a worker. Call [`Engine::poll`] after each batch of frames.
    pub fn accept(&mut self, process: ProcessId, frame: Frame<FromWorker>, now: EntryTime) {
        if self.host.attached.is_disconnected(process) {
            return;
        }
        let Frame { instance, mut header, body } = frame;
        if !matches!(header, FromWorker::Idle { .. }) {
            parking::disturb(&mut self.host, process, instance);
        }
        if let Some(header) = header.split_off_undone() {
            self.accept(process, Frame { instance, header, body: body.clone() }, now);
        }
        if let FromWorker::Hello { editions, .. } = header {
            self.register_editions(process, editions);
            return self.host.pools.mark_ready(process);
        }
        if let FromWorker::Reserved { count } = header {
            self.host.capacity.lenders.entry(process).and_modify(|lender| lender.receive(count));
            return;
        }
        if self.host.stalls.accept(process, instance, &header) {
            return;
        }
        if let FromWorker::Straggling { requests } = &header {
            return stragglers::accept(&mut self.host, (process, instance), requests, now);
        }
        if let FromWorker::Late(late) = &header {
            return self.undoings.accept(&mut self.host, process, late, body, now);
        }
        if let FromWorker::Undid { id, error } = &header {
            return self.undoings.conclude(&mut self.host, (process, *id), error.as_deref(), now);
        }
        if matches!(header, FromWorker::Aborted) {
            self.host.remnants.note_aborted(process, instance);
        }
        let Some(placed) = self.host.instances.get(&instance).filter(|placed| placed.process == process) else {
            return;
        };
        let is_aborted = placed.abort_deadline.is_some();
        match header {
            FromWorker::Aborted if is_aborted => self.host.lose(instance, None, now),
            FromWorker::Failed { error, crashed: true, .. } if placed.seat.is_none() => {
                self.host.lose(instance, Some(Failure::Process { cause: error, charged: true, death: None }), now);
            }
            FromWorker::Failed { error, diverged: true, .. } if placed.seat.is_none() => {
                self.host.lose(instance, Some(Failure::Violation(Violation::divergence(error))), now);
            }
            FromWorker::Failed { error, traceback, .. } if placed.seat.is_none() => {
                self.host.lose(instance, Some(Failure::of_frame(error, traceback, &body)), now);
            }
            // Ignore an aborted instance's frames, except notices that it compensated a late success: it sends those before it confirms
            // `abort`.
            _ if is_aborted && !header.is_undo_notice() && !Mutant::AbortedInstanceHeard.is_injected() => {}
            header => {
                let Some(hosted) = self.host.sessions.get_mut(&placed.session) else { return };
                match (placed.seat, hosted.copies.get_mut(&placed.role)) {
                    (None, _) => match hosted.spread.survivors.get_mut(&instance).filter(|_| !is_aborted) {
                        Some(survivor) => survivor.accept(header, body),
                        None => hosted.session.accept(placed.role, header, body, now),
                    },
                    (Some(seat), Some(copies)) => copies.voter.accept(seat, header, body),
                    (Some(_), None) => {}
                }
                self.host.dirty.insert(placed.session);
            }
        }
    }

    /// Handles the exit of a process. `cause` completes the sentence "the worker …".
    pub fn exited(&mut self, id: ProcessId, cause: &str, now: EntryTime) {
        self.host.exited(id, cause, now);
        parking::clear(&mut self.host, |process| process == id);
    }

    /// Why [`Effect::Kill`] was requested for a process that still has instances. Completes the sentence "the worker …".
    pub fn kill_cause(&self, process: ProcessId) -> Option<&str> {
        self.host.pools.get(process).filter(|it| !it.instances.is_empty())?;
        let verdict = self.host.stalls.verdict(process);
        Some(verdict.map_or("did not confirm an abort in time", |verdict| &verdict.cause))
    }

    pub fn instances(&self) -> impl Iterator<Item = (ProcessId, InstanceId)> {
        self.host.instances.iter().map(|(id, placed)| (placed.process, *id)).chain(self.host.parking.instances())
    }

    /// Whether the instance is another process's, or has never existed.
    pub fn is_foreign(&self, process: ProcessId, instance: InstanceId) -> bool {
        instance.0 > self.host.last_instance
            || self.host.instances.get(&instance).is_some_and(|placed| placed.process != process)
    }

    /// Replaces an instance that a test has stopped. That is no failure of its role, so no limit or branch counts it.
    pub fn restart(&mut self, id: InstanceId, now: EntryTime) {
        self.host.lose(id, None, now);
    }

    /// Lets an external role fail as the code would for which a test plays it.
    pub fn fail_external(&mut self, session: Generation, role: RoleId, error: &str, now: EntryTime) {
        if let Some(hosted) = self.host.sessions.get_mut(&session) {
            hosted.session.fail_external(role, error, now);
            self.host.dirty.insert(session);
        }
    }

    /// The earliest deadline of any session. Unlike the result of [`Engine::poll`], it ignores pool maintenance.
    pub fn session_deadline(&self) -> Option<EntryTime> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// The name of each role of a session, with the events that the protocol allows next.
    pub fn expectations(&self, session: Generation) -> Vec<(String, String)> {
        self.host.sessions.get(&session).map_or_default(|hosted| hosted.session.expectations())
    }

    /// The causes of the reasons in a session's records. Each is available at least until the next report is acknowledged.
    pub fn diagnoses(&self, session: Generation) -> Vec<Diagnosis> {
        self.host.sessions.get(&session).map_or_default(|hosted| hosted.session.diagnoses())
    }

    /// Does everything that can be done now. Returns the effects, and when to call it again if nothing else happens.
    pub fn poll(&mut self, now: EntryTime) -> (Vec<Effect>, Option<EntryTime>) {
        while let Some(&(_, generation)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.deadlines.pop_first();
            self.host.dirty.insert(generation);
        }
        while let Some(&(_, instance)) = self.host.abort_deadlines.first().filter(|(at, _)| *at <= now) {
            self.host.abort_deadlines.pop_first();
            self.host.end_overdue(instance, now);
        }
        stalls::check_stalls(&mut self.host, now);
        leases::check(&mut self.host, now);
        takeovers::take_over(&mut self.host, now);
        stragglers::expire(&mut self.host, now);
        self.undoings.advance(&mut self.host, now);
        let mut outputs = Vec::new();
        let maintenance = loop {
            while let Some(generation) = self.host.dirty.pop_first() {
                self.advance(generation, &mut outputs, now);
                places::observe(&mut self.host, generation, now);
            }
            places::distribute(&mut self.host, now);
            let maintenance = self.host.pools.maintain(now);
            self.host.change_pools(now);
            if self.host.dirty.is_empty() {
                break maintenance;
            }
        };
        parking::trim(&mut self.host, now);
        takeovers::send_recorded(&mut self.host);
        let vacated = self.host.remnants.answers(self.host.instances.values().map(|placed| placed.session));
        self.host.effects.extend(vacated.into_iter().map(Effect::SendToLeader));
        let firsts =
            [self.deadlines.first().map(|it| it.0), self.host.abort_deadlines.first().map(|it| it.0), maintenance];
        let next = firsts
            .into_iter()
            .flatten()
            .chain(self.host.stalls.next_check(now))
            .chain(leases::next_check(&mut self.host, now))
            .chain(self.host.remnants.deadline())
            .chain(self.host.attached.absences.next_check(now))
            .chain(self.host.capacity.deadline())
            .chain(self.host.parking.deadline())
            .min();
        (std::mem::take(&mut self.host.effects), next)
    }

    fn advance(&mut self, generation: Generation, outputs: &mut Vec<Output>, now: EntryTime) {
        if self.host.sessions.get(&generation).is_some_and(|hosted| !hosted.spread.awaited.is_empty()) {
            return;
        }
        outages::mark_roles(&mut self.host, generation, now);
        inheritance::serve_survivors(&mut self.host, generation, now);
        let (spreading, voting) =
            (remote::maintain_sites(&mut self.host, generation, now), copies::vote(&mut self.host, generation, now));
        let Some(hosted) = self.host.sessions.get_mut(&generation) else { return };
        self.host.attached.suspects.store(generation, &mut hosted.session);
        hosted.session.residence.has_stragglers = self.host.remnants.has_stragglers(generation);
        let deadline = hosted.session.advance(now, outputs).into_iter().chain(voting).chain(spreading).min();
        if let Some(old) = std::mem::replace(&mut hosted.deadline, deadline) {
            self.deadlines.remove(&(old, generation));
        }
        self.deadlines.extend(deadline.map(|at| (at, generation)));
        let is_over = hosted.conclude_trial(generation, outputs, &mut self.host.effects) || hosted.session.is_over();
        for output in outputs.drain(..) {
            outputs::apply(&mut self.host, generation, output, now);
        }
        stragglers::warn(&mut self.host, generation);
        editions::announce(&mut self.host, generation);
        if is_over {
            self.remove(generation, now);
        } else if inheritance::serve_survivors(&mut self.host, generation, now) {
            self.host.dirty.insert(generation);
        }
    }

    /// Answers [`Effect::Inherit`].
    pub fn inherit(
        &mut self,
        (id, epoch): (&DelegationId, Epoch),
        handover: Result<Vec<Frame<Item>>, String>,
        now: EntryTime,
    ) {
        let Some(hosted) = self.host.sessions.get_mut(&id.session).filter(|hosted| hosted.epoch == epoch) else {
            return;
        };
        let Some(site) = hosted.spread.awaited_site(id) else { return };
        let (roles, pools) =
            (hosted.roles.len(), self.host.pools.spec(hosted.revision).map_or(0, |spec| spec.roles.len()));
        let is_valid = |(info, heirs): &(Option<WorkerInfo>, Vec<Heir>)| {
            info.is_none_or(|info| info.pool < pools) && heirs.iter().all(|heir| heir.ledger.role.index() < roles)
        };
        let parse = |frames| handover::parse(frames).filter(|workers| workers.iter().all(is_valid));
        match handover.and_then(|frames| parse(frames).ok_or_else(|| "its handover is malformed".to_owned())) {
            Err(error) => remote::close_site(&mut self.host, (id.session, site), &error),
            Ok(workers) => {
                hosted.spread.awaited.remove(&site);
                for (info, heirs) in workers {
                    inheritance::inherit_worker(&mut self.host, (id.session, site), info, heirs, now);
                }
                self.host.dirty.insert(id.session);
            }
        }
    }

    /// Applies restart and move requests. It is idempotent, because the leader repeats them for as long as the assignment lasts.
    fn follow_relocations(&mut self, (session, epoch): (Generation, Epoch), relocations: &Relocations, now: EntryTime) {
        let Some(hosted) = self.host.sessions.get_mut(&session).filter(|hosted| hosted.epoch == epoch) else { return };
        for (&role, &request) in &relocations.restarts {
            if let Some(placement) = hosted.roles.get_mut(role.index()).filter(|it| it.last_restart < request) {
                (placement.last_restart, placement.needs_new_process) = (request, true);
                hosted.session.restart(role, now);
            }
        }
        if !relocations.destinations.is_empty() {
            hosted.session.depart();
        }
        self.host.dirty.insert(session);
    }

    /// Handles a broken stream to a remote process, which may still be running. The leader directs the process's agent to kill it.
    pub fn unreachable(&mut self, process: ProcessId, error: &str) {
        if let Some(site) = self.host.pools.get(process).and_then(|process| process.site) {
            remote::close_site(&mut self.host, site, error);
        }
    }

    /// Passes notices to a session, and places its instances according to the layout in them.
    fn notify(&mut self, (session, epoch): (Generation, Epoch), mut notices: Notices, now: EntryTime) {
        remote::follow_layout(&mut self.host, (session, epoch), notices.version, notices.layout.take(), now);
        self.change(session, epoch, |session| session.notify(notices));
    }

    /// Enables stall probes. The engine's owner must then deliver `abort` frames for unknown instances, and run in real time.
    #[must_use]
    pub fn with_probes(mut self) -> Self {
        self.host.stalls.is_enabled = true;
        self
    }

    /// An engine that runs trials hosts no real session.
    fn begin_trial(&mut self, assignment: Assignment, now: EntryTime) {
        // A trial only replays the session's journals: it gets no signal or timer, runs no recovery hook, and stays on this agent.
        let mut notices = Notices { stop: assignment.notices.stop.clone(), ..Notices::default() };
        // The dry run of a repair goes further, over the answers past its line.
        if assignment.is_rehearsal() {
            let Notices { version, fired, signals, requests, .. } = assignment.notices.clone();
            notices = Notices { version, fired, signals, requests, ..notices };
        }
        let (generation, fired) = (assignment.generation, assignment.notices.fired.clone());
        if !self.host.sessions.contains_key(&generation) {
            self.host.disown_aborted(generation);
        }
        self.assign(
            Assignment { notices, loss: None, grants: <_>::default(), deaths: BTreeMap::new(), ..assignment },
            now,
        );
        if let Some(hosted) = self.host.sessions.get_mut(&generation) {
            hosted.session.begin_trial(fired);
        }
    }
}
