//! One application session on this agent: starts and restarts its roles, and decides when it is finished or leaves.
//!
//! On one agent, a role's next instance starts only after the previous one has confirmed `abort` or its process has exited. Eviction
//! waits an extra millisecond per journal event, because a long journal is expensive to replay.

mod branches;
mod calls;
mod channels;
mod checkpoints;
mod compensation;
mod context;
mod departure;
mod dependencies;
mod digests;
mod draining;
mod external;
mod failures;
mod inheritance;
mod instance;
mod launch;
mod permits;
mod prompts;
mod receives;
mod relocation;
mod reporter;
mod requests;
mod reshaping;
mod role;
mod rollback;
mod runner;
mod signals;
mod slot;
mod stability;
mod steps;
mod timeline;
mod track;
mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use rekindle_statemachine::apps::directive::{Assignment, Finding, Notices, StreamEvent};
use rekindle_statemachine::apps::journal::{Checkpoint, Event, Record, Release, Report};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::{Payload, truncated};
use rekindle_statemachine::apps::reshaping::borders;
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::apps::rollback::rewind::Rewind;

use rekindle_statemachine::features::Feature;
use rekindle_statemachine::ids::EntryTime;
use rekindle_wire::frames::{FromWorker, Restart, RestartKind, ToWorker};

use self::channels::Channels;
use self::checkpoints::Candidate;
use self::compensation::Gate;
use self::context::{Context, Drain};
use self::departure::Departure;
pub(crate) use self::failures::Failure;
use self::launch::Identity;
use self::relocation::Relocation;
use self::reporter::Reporter;
use self::role::{Lifecycle, NEVER, Role};
use self::rollback::Scope;
use self::slot::Slot;
use self::timeline::Recorder;
use self::track::Track;
use self::trial::Trial;
use crate::handover::{Expected, Mark, Stamp};

/// An external role checkpoints after this many events.
const EXTERNAL_CHECKPOINT_EVENTS: usize = 128;

/// An action that a session requests from the engine.
#[derive(Debug)]
pub(crate) enum Output {
    /// Create an instance of the role; frames for it follow.
    Launch(RoleId),
    Write(RoleId, ToWorker, Bytes),
    /// Carries the `abort` frame.
    Abort(RoleId, ToWorker),
    /// The instance has ended by itself.
    Ended(RoleId),
    Report(Report),
    Stream(StreamEvent),
    /// A mark for the agent that runs the role's instance, if the instance is remote.
    Mark(RoleId, Mark),
}

#[derive(Debug)]
pub(crate) struct Session {
    identity: Identity,
    slots: Vec<Slot>,
    context: Context,
    stage: Stage,
    /// The version of the last notices, and the number of the last signal that the session has seen.
    notices: (u64, u64),
    /// Since when every role has been waiting for a timer or a signal.
    waiting_since: Option<EntryTime>,
    /// Set once its agent is draining.
    departure: Option<Departure>,
    /// Whether the session must leave this agent even if it is not paused.
    is_draining: bool,
    /// Set if the session is a trial: a copy that is replayed against another revision's code.
    trial: Option<Box<Trial>>,
}

#[derive(Debug)]
enum Stage {
    Running,
    /// The session's instances are being aborted; then this release is reported.
    Releasing(Release),
    /// The session's last record is being written to the log.
    Closed,
}

impl Session {
    pub(crate) fn new(assignment: Assignment, spec: Arc<RevisionSpec>, now: EntryTime) -> Self {
        let Assignment { id, generation, epoch, seed, started, input, journals, steps, sequence, .. } = assignment;
        let network = assignment.network.unwrap_or_else(|| spec.network.clone());
        let restart = assignment.loss.map(|cause| Restart::new(RestartKind::Agent, &cause));
        let (channels, exposed) = (Channels::restore(&journals), rollback::exposed_roles(&spec, &network));
        let roles = network.role_ids().zip(&network.roles).zip(journals);
        let slots = roles.map(|((id, machine), mut journal)| {
            let past = (std::mem::take(&mut journal.begun), journal.failures);
            let interval_ms = spec.settings(&machine.name).and_then(|settings| settings.checkpoint_interval_ms);
            let mut track = Track::new(id, machine, journal, started);
            (track.policy, track.is_exposed) = (spec.policy(&machine.name), exposed.contains(&id));
            let mut role = (!spec.is_external(&machine.name)).then(|| Role::new(past, interval_ms, epoch.0 > 1, now));
            match &mut role {
                Some(role) if track.progress.down && track.describes_undo() => role.restart_at(NEVER),
                Some(role) if track.progress.down => role.lifecycle = Lifecycle::Finished,
                Some(role) if machine.on_demand && track.len() == 0 && track.saved().is_none() => {
                    role.restart_at(NEVER);
                }
                Some(role) => {
                    role.restart.clone_from(&restart);
                    role.repeats_logs = assignment.extension.follows_eviction;
                }
                None => {}
            }
            if let Some(role) = &mut role {
                role.providers = dependencies::providers(spec.settings(&machine.name), &network);
            }
            // Higher than any before: each earlier instance ended with a recovery or with its assignment.
            let incarnation = epoch.0.saturating_sub(1) + assignment.recoveries;
            Slot { track, candidate: None, role, incarnation, deadline: None }
        });
        let slots: Vec<Slot> = slots.collect();
        let rollback = Scope::new(*assignment.extension.rollbacks.unwrap_or_default(), generation, &spec);
        // The last checkpoint of a nondeterministic role that has returned holds its result.
        let result = slots.get(spec.result_role_in(&network).index()).map(|slot| &slot.track);
        let result = result.filter(|track| track.is_nondeterministic() && track.base().down && !track.describes_undo());
        let timeline = Recorder::new(assignment.extension.level, &spec);
        let context = Context {
            spec,
            id,
            network,
            now,
            channels,
            reporter: Reporter::new(generation, epoch, sequence, timeline),
            streams: Vec::new(),
            stop: None,
            cuts_replay: false,
            has_extensions: assignment.extension.level.has(Feature::Extensions),
            fired: Vec::new(),
            signals: Vec::new(),
            permits: permits::Permits::default(),
            reshape: None,
            borders: Vec::new(),
            drain: Drain::default(),
            needs: BTreeMap::new(),
            checkpoint_bytes: 0,
            requested: assignment.children,
            steps,
            result: result.and_then(Track::saved).cloned().unwrap_or_default(),
            rollback,
            dropped_children: Vec::new(),
        };
        let seed = format!("{:032x}", u128::from_be_bytes(seed));
        let (stable_keys, public_url) = (assignment.extension.stable_keys, assignment.extension.public_url);
        let identity =
            Identity { generation, seed, input, started, trace: assignment.extension.trace, stable_keys, public_url };
        let mut session = Session {
            identity,
            slots,
            context,
            stage: Stage::Running,
            notices: (0, 0),
            waiting_since: None,
            departure: None,
            is_draining: false,
            trial: None,
        };
        session.notify(assignment.notices);
        // A rollback returns journaled signals to the buffer, here and on the leader, whose notices then list them.
        let journaled = session.slots.iter().map(|slot| signals::last_journaled(&slot.track));
        session.notices.1 = journaled.fold(session.notices.1, u64::max);
        session
    }

    pub(crate) fn notify(&mut self, mut notices: Notices) {
        let (version, last_signal) = &mut self.notices;
        if notices.version < *version {
            return;
        }
        *version = notices.version;
        self.context.permits.notify(&mut notices);
        let newest = notices.signals.last().map_or(0, |signal| signal.number);
        self.context.signals.extend(notices.signals.into_iter().filter(|signal| signal.number > *last_signal));
        *last_signal = newest.max(*last_signal);
        self.context.fired = notices.fired;
        self.context.fired.sort_by_key(|(_, timer)| timer.time);
        self.context.stop = self.context.stop.take().or(notices.stop);
        self.context.cuts_replay = notices.cuts_replay;
        let (network, reshape) = (&self.context.network, notices.reshape.filter(|_| self.context.stop.is_none()));
        self.context.borders = reshape.iter().flat_map(|it| borders(network, &it.network)).cloned().collect();
        if reshape.as_ref().map(|it| it.number) != self.context.reshape.as_ref().map(|it| it.number) {
            self.context.drain = Drain::default();
        }
        self.context.reshape = reshape;
        self.context.rollback.is_leaving &= self.is_draining;
        if notices.pause {
            self.release_at_checkpoints();
        }
    }

    pub(crate) fn rewind(&mut self, rewind: Rewind) {
        self.context.rollback.request(rewind);
    }

    /// Releases the session to the cluster as soon as that is possible without rolling a role back.
    pub(crate) fn leave(&mut self) {
        self.is_draining = true;
        self.release_at_checkpoints();
    }

    fn release_at_checkpoints(&mut self) {
        let has_instance = self.roles().any(|role| !matches!(role.lifecycle, Lifecycle::Absent(_)));
        if self.context.spec.has_nondeterministic_role() && has_instance {
            self.context.rollback.is_leaving = true;
        } else {
            self.release(Release::Moved);
        }
    }

    pub(crate) fn begin_trial(&mut self) {
        self.trial = Some(Box::default());
    }

    pub(crate) fn is_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// The result of a trial, once there is one.
    pub(crate) fn finding(&mut self) -> Option<Finding> {
        let finding = self.trial.as_mut()?.finding(&self.slots);
        let is_replayed = self.slots.iter().all(|slot| slot.track.recorded().is_none());
        finding.or_else(|| match &self.stage {
            Stage::Running => None,
            _ if is_replayed => Some(Finding::Compatible),
            Stage::Releasing(Release::Paused { reason, .. }) => Some(Finding::Unchecked(reason.clone())),
            Stage::Releasing(_) | Stage::Closed => Some(Finding::Unchecked("its replay ended early".to_owned())),
        })
    }

    /// Whether an instance that was at this stamp under an earlier home agent can continue.
    pub(crate) fn continues_from(&self, role: RoleId, stamp: Stamp) -> bool {
        matches!(self.stage, Stage::Running)
            && inheritance::continues_from(&self.slots[role.index()], &self.context, stamp)
    }

    /// Continues with an instance that [`Session::continues_from`] has accepted at its checkpoint with this number.
    pub(crate) fn inherit(&mut self, role: RoleId, checkpoint: u64, now: EntryTime) {
        self.context.now = now;
        inheritance::inherit(&mut self.slots[role.index()], &mut self.context, checkpoint);
    }

    /// Replaces an inherited instance. Returns whether it was running.
    pub(crate) fn disinherit(&mut self, role: RoleId, now: EntryTime) -> bool {
        self.slots[role.index()].role.as_mut().is_some_and(|role| inheritance::disinherit(role, now))
    }

    /// Waits for the end of an inherited instance that cannot continue, and that the engine has aborted.
    pub(crate) fn await_abort(&mut self, role: RoleId, now: EntryTime) {
        if let Some(role) = &mut self.slots[role.index()].role {
            role.lifecycle = Lifecycle::Aborting(role.start_time().map_or(NEVER, |_| now));
        }
    }

    /// Sets the only answer that an inherited instance may get next while it catches up. Returns whether the expected answer has changed.
    pub(crate) fn expect(&mut self, role: RoleId, answer: Option<Expected>) -> bool {
        let Some(role) = &mut self.slots[role.index()].role else { return false };
        std::mem::replace(&mut role.instance.expects, answer) != role.instance.expects
    }

    pub(crate) fn is_running(&self, role: RoleId) -> bool {
        self.slots[role.index()].role.as_ref().is_some_and(|role| role.lifecycle == Lifecycle::Running)
    }

    pub(crate) fn use_blob_store(&mut self) {
        self.context.channels.has_blob_store = true;
    }

    /// Frees the memory of the values that these records refer to.
    pub(crate) fn use_references(&mut self, records: &[Record]) {
        for record in records {
            match record {
                Record::Event { role, event: Event::Step(outcome) } => {
                    self.slots[role.index()].track.replace_outcome(outcome);
                }
                Record::Checkpoint { role, checkpoint } => self.slots[role.index()].track.replace_state(checkpoint),
                _ => {}
            }
        }
    }

    /// Releases the session to the cluster once its running steps have ended.
    pub(crate) fn release(&mut self, release: Release) {
        if matches!(self.stage, Stage::Running) {
            self.stage = Stage::Releasing(release);
        }
    }

    /// Releases the session to the cluster once its roles have checkpointed, or cannot continue without a new step.
    pub(crate) fn depart(&mut self) {
        if self.context.spec.has_nondeterministic_role() {
            self.leave();
        } else {
            self.departure.get_or_insert_default();
        }
    }

    /// Whether the role can make no progress until the agent sends it a frame.
    pub(crate) fn is_blocked(&self, role: RoleId) -> bool {
        self.slots.get(role.index()).is_none_or(Slot::is_blocked)
    }

    pub(crate) fn runs_a_step(&self, role: RoleId) -> bool {
        self.slots.get(role.index()).and_then(|slot| slot.role.as_ref()).is_some_and(|it| it.instance.runs_a_step())
    }

    /// The role's next instance fails the running steps whose timeouts had passed at `due`. Returns the name of one.
    pub(crate) fn time_out_steps(&mut self, role: RoleId, due: EntryTime) -> Option<String> {
        self.slots.get_mut(role.index())?.role.as_mut()?.time_out_steps(due)
    }

    pub(crate) fn acknowledge(&mut self, sequence: u64) {
        self.context.reporter.acknowledge(sequence);
    }

    pub(crate) fn report_in_flight(&self) -> Option<&Report> {
        self.context.reporter.in_flight()
    }

    /// Whether the agent has nothing more to do for it.
    pub(crate) fn is_over(&self) -> bool {
        matches!(self.stage, Stage::Closed) && self.context.reporter.is_drained()
    }

    /// The name of each role, with the events that the protocol allows next.
    pub(crate) fn expectations(&self) -> Vec<(String, String)> {
        let network = self.network();
        let expectation = |slot: &Slot| (network.role_name(slot.track.role).to_owned(), slot.track.expected(network));
        self.slots.iter().map(expectation).collect()
    }

    /// The protocol, instantiated with the session's family sizes.
    pub(crate) fn network(&self) -> &Network {
        &self.context.network
    }

    /// The highest position that a role has ever reached.
    pub(crate) fn max_position(&self, role: RoleId) -> u64 {
        self.slots[role.index()].track.achievement()
    }

    /// Handles a frame from a role's current instance, other than `failed` and `aborted`.
    pub(crate) fn accept(&mut self, id: RoleId, header: FromWorker, body: Bytes, now: EntryTime) {
        self.context.now = now;
        let Some(role) = &mut self.slots[id.index()].role else { return };
        if let Some((header, body)) = dependencies::defer_step_failure(role, header, body, now) {
            self.forward(id, header, body);
        }
    }

    fn forward(&mut self, id: RoleId, header: FromWorker, body: Bytes) {
        // Nothing may follow the last record, such as the outcome of a step that outlived its role.
        if matches!(self.stage, Stage::Closed) {
            return;
        }
        let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] else { return };
        if role.instance.compensation.is_some() {
            if let Some(failure) = compensation::accept(role, track, &mut self.context, header) {
                self.fail(id, failure);
            }
        } else if let Err(violation) = role.accept(track, &mut self.context, header, body) {
            self.reject(id, violation);
        }
    }

    /// Handles a running instance that has violated the protocol or diverged from its journal.
    fn reject(&mut self, id: RoleId, violation: String) {
        if self.slots[id.index()].role.as_ref().is_some_and(|role| role.instance.expects.is_some()) {
            self.disinherit(id, self.context.now);
        } else if !failures::cut_replay(&mut self.slots[id.index()], &mut self.context, &violation) {
            self.fail(id, Failure::Violation(violation));
        }
    }

    /// The role's instance leaves its process at its next checkpoint.
    pub(crate) fn relocate(&mut self, id: RoleId, restart: Restart) {
        if let Some(role) = self.slots[id.index()].role.as_mut().filter(|role| role.instance.relocation.is_none()) {
            (role.instance.relocation, role.instance.checkpoint_requested) = (Some(Relocation::new(restart)), false);
        }
    }

    /// The role's instance is replaced at its next checkpoint, or once it waits. That is not a failure.
    pub(crate) fn evacuate(&mut self, id: RoleId, restart: Restart, now: EntryTime) {
        let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] else { return };
        if track.is_nondeterministic() {
            self.relocate(id, restart);
        } else if role.lifecycle == Lifecycle::Running && matches!(self.stage, Stage::Running) {
            role.instance.evacuate(|| Relocation::new(restart), relocation::deadline(track, &self.context, now));
        }
    }

    /// Handles an operator's request: replaces the role's instance as soon as that repeats no step and rolls nothing back.
    pub(crate) fn restart(&mut self, id: RoleId, now: EntryTime) {
        let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] else { return };
        if role.has_returned() {
            self.log(id, "info", "is not restarted, because it has returned".to_owned(), now);
        } else if role.lifecycle == Lifecycle::Running && role.instance.compensation.is_none() {
            if track.is_nondeterministic() {
                role.instance.awaits_restart = true;
            } else {
                self.evacuate(id, relocation::requested(), now);
            }
        }
    }

    pub(crate) fn log(&mut self, role: RoleId, level: &str, text: String, now: EntryTime) {
        self.context.now = now;
        // Nothing may follow the last record.
        if !matches!(self.stage, Stage::Closed) {
            self.context.log(role, level, text);
        }
    }

    /// Reports the restart of one copy of a replicated role.
    pub(crate) fn report_recovery(&mut self, role: RoleId, cause: String, now: EntryTime) {
        self.log(role, "error", cause.clone(), now);
        if !matches!(self.stage, Stage::Closed) {
            self.context.report_recovery(role, cause);
        }
    }

    /// Handles the loss of a role's instance. The frames that it has already sent are still processed.
    pub(crate) fn lose_instance(&mut self, id: RoleId, failure: Option<Failure>, now: EntryTime) {
        self.context.now = now;
        let Slot { track, candidate, role: Some(role), .. } = &mut self.slots[id.index()] else { return };
        let is_running = matches!(self.stage, Stage::Running);
        let drained = if is_running { role.drain((track, candidate), &mut self.context) } else { Ok(()) };
        let violation = drained.err().map(Failure::Violation);
        if let Some(failure) = violation.or(failure) {
            self.fail(id, failure);
        }
        if let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] {
            role.lose_instance(track, &mut self.context);
        }
    }

    fn fail(&mut self, id: RoleId, failure: Failure) {
        if !matches!(self.stage, Stage::Running) {
            return;
        }
        // The crash of a shared process may be another session's fault, so the instance is replaced as usual.
        if let Some(trial) = self.trial.as_mut().filter(|_| !matches!(failure, Failure::Process { charged: false, .. }))
        {
            return trial.note_failure(&mut self.slots[id.index()], &self.context, failure);
        }
        dependencies::observe(&mut self.slots);
        if let Some(pause) = failures::handle(&mut self.slots[id.index()], &mut self.context, failure) {
            self.release(pause);
        }
    }

    /// Does everything that can be done now, and returns when to call it again if nothing else happens.
    pub(crate) fn advance(&mut self, now: EntryTime, out: &mut Vec<Output>) -> Option<EntryTime> {
        self.context.now = now;
        self.settle_dependencies();
        if matches!(self.stage, Stage::Running) {
            // The second pass covers the instances that the first one launches.
            for _ in 0..=usize::from(self.departure.is_some()) {
                self.departure.iter_mut().for_each(|it| it.request_checkpoints(&mut self.slots, &self.context));
                self.run(out);
            }
            self.commit_checkpoints();
            if !self.context.needs.is_empty() {
                self.run(out);
                self.context.needs.clear();
            }
            if self.departure.is_none() {
                self.slots.iter_mut().for_each(|slot| relocation::complete(slot, &mut self.context));
            }
            self.decide();
            let departure = self.departure.as_mut().filter(|_| matches!(self.stage, Stage::Running));
            if departure.is_some_and(|it| it.is_ready(&mut self.slots, &mut self.context)) {
                self.release(Release::Moved);
            }
        }
        self.abort(out);
        for Slot { track, role, .. } in &mut self.slots {
            let Some(role) =
                role.as_mut().filter(|role| matches!(role.lifecycle, Lifecycle::Running | Lifecycle::Draining(_)))
            else {
                continue;
            };
            inheritance::send_marks(role, track, &self.context, out);
            while let Some((header, body)) = role.instance.next_frame(&self.context.reporter) {
                if let ToWorker::Run { request, .. } = header {
                    role.instance.note_start(request, now);
                }
                out.push(Output::Write(track.role, header, body));
            }
        }
        let is_open = !matches!(self.stage, Stage::Closed);
        let next_start = is_open.then(|| permits::settle(&mut self.slots, &mut self.context)).flatten();
        out.extend(self.context.streams.drain(..).map(Output::Stream));
        out.extend(self.context.reporter.next(now).map(Output::Report));
        self.deadline().into_iter().chain(next_start).min()
    }

    fn settle_dependencies(&mut self) {
        // The roles of a session that is leaving are not down, and their failed steps count.
        if matches!(self.stage, Stage::Running) {
            dependencies::observe(&mut self.slots);
        }
        for at in 0..self.slots.len() {
            for (header, body) in dependencies::settle(&mut self.slots[at], &mut self.context) {
                self.forward(self.slots[at].track.role, header, body);
            }
        }
    }

    fn roles(&self) -> impl Iterator<Item = &Role> {
        self.slots.iter().filter_map(|slot| slot.role.as_ref())
    }

    /// Advances the roles until none of them makes progress.
    fn run(&mut self, out: &mut Vec<Output>) {
        let network = &self.context.network.clone();
        let state = |session: &Self| {
            let positions: u64 = session.slots.iter().map(|slot| slot.track.progress.position).sum();
            (positions, session.context.stop.is_some(), session.compensation_turn())
        };
        let mut before = state(self);
        loop {
            rollback::advance(&mut self.slots, &mut self.context);
            compensation::check(&self.slots, &mut self.context);
            reshaping::hold_instead_of_restarts(&mut self.slots, network, &self.context);
            launch::launch(&mut self.slots, &self.identity, &self.context, out);
            for at in 0..self.slots.len() {
                let slot = &mut self.slots[at];
                if slot.role.is_none() {
                    external::advance(slot, network, &mut self.context);
                    continue;
                }
                branches::advance(slot, network, &mut self.context);
                let Slot { track, candidate, role: Some(role), .. } = slot else { continue };
                if role.lifecycle == Lifecycle::Running && role.instance.compensation.is_none() {
                    let id = track.role;
                    match role.advance((track, candidate), &mut self.context, before.2) {
                        Ok(()) if role.lifecycle == Lifecycle::Finished => {
                            inheritance::send_marks(role, track, &self.context, out);
                            out.push(Output::Ended(id));
                        }
                        Ok(()) => relocation::restart_at_checkpoint(slot, &mut self.context),
                        Err(violation) => self.reject(id, violation),
                    }
                }
            }
            if let Some(reason) = self.context.rollback.pause.clone() {
                self.release(Release::Paused { reason: truncated(reason), retry: None });
            } else if self.context.rollback.awaits_upgrade() {
                self.release(Release::Moved);
            }
            let is_settled = std::mem::replace(&mut before, state(self)) == before
                && self.roles().all(|role| role.setback.is_none())
                && !stability::release_awaited(&mut self.slots, &self.context)
                && !external::skip_outvoted(&mut self.slots, network, &mut self.context)
                && !reshaping::release_laggards(&mut self.slots, network, &self.context)
                && !reshaping::suspend_stuck_drain(&self.slots, network, &mut self.context)
                && !failures::cut_starved_replays(&mut self.slots, &mut self.context);
            if is_settled || !matches!(self.stage, Stage::Running) {
                return;
            }
        }
    }

    /// Compensations start when every role has finished its own cleanup, and run one at a time, newest first.
    fn compensation_turn(&self) -> Option<u64> {
        self.context.stop.as_ref()?;
        let mut unfinished = self.roles().filter(|role| role.lifecycle != Lifecycle::Finished);
        unfinished.try_fold(0, |newest, role| Some(role.compensation()?.max(newest)))
    }

    fn commit_checkpoints(&mut self) {
        for Slot { track, candidate, .. } in self.slots.iter_mut().filter(|slot| slot.role.is_none()) {
            if track.len() >= EXTERNAL_CHECKPOINT_EVENTS && track.recorded().is_none() && track.tentative().is_empty() {
                let checkpoint = || Checkpoint { progress: track.progress.clone(), state: Payload::default() };
                candidate.get_or_insert_with(|| Candidate::new(checkpoint(), None, self.context.now));
            }
        }
        if self.context.rollback.has_stable_line {
            for Slot { track, candidate, .. } in &mut self.slots {
                candidate.take().into_iter().for_each(|it| self.context.keep_tentative(track, it.checkpoint));
            }
            let is_urgent = !self.context.borders.is_empty();
            return stability::commit(&mut self.slots, &mut self.context, is_urgent);
        }
        // Checkpoints that come faster than they are stored replace each other here, and do not fill the queue.
        if self.slots.iter().any(|slot| slot.candidate.is_some()) && !self.context.reporter.is_behind() {
            let mut roles: Vec<_> = self.slots.iter_mut().map(|slot| (&mut slot.track, &mut slot.candidate)).collect();
            checkpoints::commit(&mut roles, &mut self.context);
        }
    }

    /// Finishes, evicts or pauses the session if its roles cannot or need not continue here.
    fn decide(&mut self) {
        let is_finished = match self.context.stop {
            Some(_) => self.roles().all(|role| role.lifecycle == Lifecycle::Finished),
            None => self.slots.iter().all(|slot| {
                slot.is_complete(&self.context) || external::is_outvoted(slot, &self.slots, &self.context.network)
            }),
        };
        let is_at_checkpoint = |slot| stability::is_at_checkpoint(slot, &self.context);
        let may_leave = self.context.rollback.is_leaving && self.slots.iter().all(is_at_checkpoint);
        let is_rolling_back =
            || self.roles().any(|role| role.instance.is_rolled_back) || compensation::is_pending(&self.context);
        if is_finished && matches!(self.stage, Stage::Running) && !is_rolling_back() {
            let result = self.context.stop.is_none().then(|| std::mem::take(&mut self.context.result));
            self.context.reporter.push_now(Record::Finish { result });
            self.stage = Stage::Closed;
        } else if let Some(reason) = self.exceeded_limit() {
            self.release(Release::Paused { reason, retry: None });
        } else if may_leave {
            self.release(Release::Moved);
        } else if let Some(reshaped) = self.reach_border() {
            self.release(reshaped);
        } else if self.slots.iter().all(Slot::is_blocked) && self.departure.is_none() {
            self.all_blocked();
        } else {
            self.waiting_since = None;
        }
    }

    fn reach_border(&mut self) -> Option<Release> {
        self.context.borders.first().filter(|_| matches!(self.stage, Stage::Running))?;
        stability::is_settled(&self.slots, &self.context).then_some(())?;
        reshaping::complete(&mut self.slots, &self.context.network.clone(), &mut self.context)
    }

    fn all_blocked(&mut self) {
        let is_throttled = self.roles().any(|role| role.instance.is_out_of_credit() && !role.has_returned());
        if !is_throttled && inheritance::end_vain_wait(&mut self.slots, &self.context) {
            self.waiting_since = None;
            return;
        }
        let (network, is_stopping) = (&self.context.network, self.context.stop.is_some());
        let can_wake = self.slots.iter().any(|Slot { track, role, .. }| {
            branches::can_wake(track, network, &self.context)
                || match role {
                    Some(role) => {
                        (!role.instance.sleeps.is_empty() || role.instance.awaits_permit())
                            && (is_stopping || !track.was_ended())
                    }
                    None => !is_stopping && external::awaits_signal(track, network),
                }
        });
        let roles = self.slots.iter_mut().filter_map(|slot| slot.role.as_mut());
        if let Some(throttled) = roles.into_iter().find(|role| role.instance.is_out_of_credit() && !role.has_returned())
        {
            // The receivers may be waiting for this throttled sender, so return its credit to avoid a deadlock.
            self.waiting_since = None;
            if !can_wake && !self.context.reporter.is_behind() {
                throttled.return_credit();
            }
        } else if !can_wake {
            let waits = self.slots.iter().filter(|slot| slot.role.is_some() && !slot.is_complete(&self.context));
            let describe = |slot: &Slot| {
                format!("`{}` has to {}", network.role_name(slot.track.role), slot.track.expected(network))
            };
            let reason = format!("deadlock: every role waits; {}", waits.map(describe).collect::<Vec<_>>().join("; "));
            self.release(Release::Paused { reason: truncated(reason), retry: None });
        } else {
            self.waiting_since.get_or_insert(self.context.now);
            if self.eviction_time().is_some_and(|at| at <= self.context.now) {
                self.release(Release::Evicted { seen: self.notices.0 });
            }
        }
    }

    /// A session with a long journal stays longer, because resuming it costs a replay.
    fn eviction_time(&self) -> Option<EntryTime> {
        let events: usize = self.slots.iter().map(|slot| slot.track.len()).sum();
        let delay = self.context.spec.evict_after_ms?.saturating_add(events as u64);
        let at = EntryTime(self.waiting_since?.0.saturating_add(delay));
        stability::is_settled(&self.slots, &self.context).then_some(at)
    }

    fn exceeded_limit(&self) -> Option<String> {
        let longest = self.slots.iter().map(|slot| &slot.track).max_by_key(|track| track.len())?;
        let journal_bytes: usize = self.slots.iter().map(|slot| slot.track.bytes()).sum();
        let (what, limit) = if self.context.stop.is_some() {
            return None;
        } else if longest.len() > limits::JOURNAL_EVENTS {
            ("events of a role", limits::JOURNAL_EVENTS)
        } else if journal_bytes > limits::JOURNAL_BYTES {
            ("bytes of step outcomes and signals", limits::JOURNAL_BYTES)
        } else if self.context.channels.retained_bytes() > limits::RETAINED_BYTES {
            ("bytes of messages", limits::RETAINED_BYTES)
        } else {
            return None;
        };
        Some(format!(
            "limit reached: more than {limit} {what} since the last checkpoint (role `{}` has the longest journal); \
             call `ctx.checkpoint` at the head of every role's loop",
            self.context.network.role_name(longest.role)
        ))
    }

    /// Aborts the instances that are no longer wanted, and reports a release once none is left.
    fn abort(&mut self, out: &mut Vec<Output>) {
        let is_leaving = !matches!(self.stage, Stage::Running);
        for Slot { track, role, .. } in &mut self.slots {
            let Some(role) = role else { continue };
            role.interrupt_overdue_steps(track, &mut self.context);
            if is_leaving && role.lifecycle == Lifecycle::Running {
                role.lifecycle = Lifecycle::Draining(self.context.now);
            }
            if let Lifecycle::Draining(next) = role.lifecycle
                && !role.instance.runs_a_step()
            {
                role.lifecycle = Lifecycle::Aborting(next);
                let abandoned = role.instance.is_abandoned;
                let stopping = abandoned && self.context.stop.is_some();
                out.push(Output::Abort(track.role, ToWorker::Abort { abandoned, stopping }));
            }
        }
        if let Stage::Releasing(release) = &self.stage
            && self.roles().all(|role| matches!(role.lifecycle, Lifecycle::Absent(_) | Lifecycle::Finished))
        {
            let release = release.clone();
            if self.context.rollback.has_stable_line && !matches!(release, Release::Reshaped { .. }) {
                stability::commit(&mut self.slots, &mut self.context, true);
            }
            self.context.reporter.push_now(Record::Release(release));
            self.stage = Stage::Closed;
        }
    }

    fn deadline(&self) -> Option<EntryTime> {
        // A start that is overdue waits for a rollback's compensations.
        let is_open = matches!(compensation::gate(&self.slots, &self.context), Gate::Open);
        let restarts = self.roles().filter_map(Role::start_time).filter(|at| is_open || *at > self.context.now);
        let commit = self.context.rollback.schedule.deadline().filter(|_| !self.context.reporter.is_behind());
        // A held role produces no event that would trigger another check of its pending checkpoint, so that needs a deadline.
        let held = self
            .slots
            .iter()
            .filter(|slot| slot.is_held() || slot.role.as_ref().is_some_and(|role| role.instance.has_stopped()));
        let checkpoints = held.filter_map(|slot| slot.candidate.as_ref()?.deadline(self.context.now));
        let own = restarts
            .chain(checkpoints)
            .chain(commit)
            .chain(self.eviction_time())
            .chain(
                self.roles().filter_map(|role| role.instance.evacuation_deadline()).filter(|at| *at > self.context.now),
            )
            .min()
            .filter(|_| matches!(self.stage, Stage::Running));
        let suspects = self.roles().filter_map(|role| role.instance.outage_state.deadline());
        let interruptions = self.roles().filter_map(|role| role.instance.interruption_time());
        own.into_iter().chain(suspects).chain(interruptions).chain(self.context.reporter.deadline()).min()
    }
}
