//! One application session on this agent: passes each input to the layer that handles it, and advances the roles.
//!
//! On one agent, a role's next instance starts only after the previous one has confirmed `abort` or its process has exited.

mod attachment;
mod attempts;
mod departure;
mod external;
mod inheritance;
mod intake;
mod launch;
mod lineage;
mod output;
mod places;
mod relocation;
mod reshaping;
mod residence;
mod review;
mod runner;
mod trial;

use std::sync::Arc;

use bytes::Bytes;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use rekindle_statemachine::apps::directive::{Assignment, Finding, Notices};
use rekindle_statemachine::apps::flow::permits::Grant;
use rekindle_statemachine::apps::journal::{Event, Record, Release, Report};
use rekindle_statemachine::apps::payload::{Payload, truncated};
use rekindle_statemachine::apps::reshaping::borders;
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::apps::rollback::Policy;
use rekindle_statemachine::apps::rollback::rewind::Rewind;
use rekindle_statemachine::features::Feature;
use rekindle_statemachine::ids::{EntryTime, SessionId};
use rekindle_wire::frames::{FromWorker, Restart, RestartKind, ToWorker};
use rekindle_wire::outcomes::LateSuccess;

pub(crate) use self::attempts::{Attempts, Holdings};
use self::launch::Identity;
pub(crate) use self::output::Output;
pub(crate) use self::places::Demand;
use self::residence::{Residence, Stage};
use self::trial::Trial;
use crate::channels::{Channels, Drain};
use crate::interactions::{CallLog, Expected, Inbox, Permits, Relocation};
use crate::journal::{Env, Recorder, Reporter, Stamp, Track};
use crate::recovery::{
    Checkpointer, Failure, Gate, Lifecycle, NEVER, Role, Slot, Stores, branches, coded_roles, compensation,
    dependencies, discrepancies, doubts, failures, late, rollback, stability,
};

/// Notices repeat a fired timer until its event is reported. Beyond this many, that report is no longer delayed.
const MAX_REPEATED_TIMERS: usize = 64;

#[derive(Debug)]
pub(crate) struct Session {
    identity: Identity,
    slots: Vec<Slot>,
    env: Env,
    stores: Stores,
    pub(crate) residence: Residence,
    /// Set if the session is a trial: a copy that is replayed against another revision's code.
    trial: Option<Box<Trial>>,
}

/// What a role's next instance has to know about the end of the last one, and the journal does not hold.
#[derive(Debug)]
pub(crate) struct PendingRestart {
    role: RoleId,
    restart: Restart,
    timed_out: Vec<String>,
}

impl Session {
    pub(crate) fn new(mut assignment: Assignment, spec: Arc<RevisionSpec>, now: EntryTime, lag_ms: u64) -> Self {
        let Assignment { id, generation, epoch, seed, started, input, journals, steps, sequence, .. } = assignment;
        let network = assignment.network.unwrap_or_else(|| spec.network.clone());
        let restart = assignment.loss.map(|cause| Restart::new(RestartKind::Agent, &cause));
        let mut channels = Channels::restore(&journals);
        let rollbacks = *assignment.rollbacks.unwrap_or_default();
        let returned = |role| rollbacks.effects_of(role).and_then(|it| it.returned.clone());
        let table = spec.recovery_table_for(&network);
        let roles = network.role_ids().zip(&network.roles).zip(journals);
        let slots = roles.map(|((id, machine), mut journal)| {
            let past = (std::mem::take(&mut journal.begun).into_iter().collect(), journal.failures);
            let interval_ms = spec.settings(&machine.name).and_then(|settings| settings.checkpoint_interval_ms);
            let mut track = Track::new(id, machine, journal, started);
            (track.policy, track.is_exposed) = (spec.policy(&machine.name), table.records_intents(id));
            if let Some(returned) =
                returned(id).filter(|it| !track.base().down && it.progress.joined == track.base().joined)
            {
                track.set_returned(Some(returned));
                track.rewind();
                channels.skip_received(&track);
            }
            let mut role = (!spec.is_external(&machine.name)).then(|| Role::new(past, interval_ms, epoch.0 > 1, now));
            match &mut role {
                Some(role) if track.progress.down && track.describes_undo() => role.restart_at(NEVER),
                Some(role) if track.progress.down => role.lifecycle = Lifecycle::Finished,
                Some(role) if machine.on_demand && track.len() == 0 && track.saved().is_none() => {
                    role.restart_at(NEVER);
                }
                Some(role) => {
                    role.restart = restart.clone().or_else(|| lineage::first_restart(id, &rollbacks, &network, epoch));
                    role.repeats_logs = assignment.follows_eviction;
                    role.waits = assignment.waits.remove(&id).unwrap_or_default();
                    role.steps.reruns = assignment.reruns.of_role(id);
                    let was_in_step = role.steps.has_open_attempts() || role.steps.reruns.is_pending(track.events());
                    // A lost agent cannot tell, but roles spend nearly all their time waiting.
                    let was_lost = restart.is_some() && track.len() > 0;
                    role.waited_at = (role.repeats_logs || was_in_step || was_lost).then(|| track.end());
                }
                None => {}
            }
            if let Some(role) = &mut role {
                role.grants.earlier = assignment.grants.extract_if(.., |_, grant| grant.role == id).collect();
                role.providers = dependencies::providers(spec.settings(&machine.name), &network);
            }
            // Higher than any before: each earlier instance ended with a recovery or with its assignment.
            let incarnation = epoch.0.saturating_sub(1) + assignment.recoveries;
            Slot { track, candidate: None, role, incarnation, deadline: None }
        });
        let slots: Vec<Slot> = slots.collect();

        // The last checkpoint of a role whose return is stable holds its result.
        let result = slots.get(spec.result_role_in(&network).index()).map(|slot| &slot.track);
        let result =
            result.filter(|track| track.policy != Policy::Replay && track.base().down && !track.describes_undo());
        let result = returned(spec.result_role_in(&network))
            .map(|it| it.state)
            .or_else(|| result?.saved().cloned())
            .unwrap_or_default();
        let timeline = Recorder::new(assignment.level, &spec);
        let stores = Stores {
            reporter: Reporter::new(epoch, sequence, timeline, result),
            channels,
            checkpointer: Checkpointer::new(&spec, rollbacks.held_outputs().collect()),
            calls: CallLog::new(rollbacks, assignment.children, steps),
            inbox: Inbox::default(),
            permits: Permits::default(),
        };
        let env = Env {
            has_grants: assignment.level.has(Feature::Grants) && spec.is_attached(),
            holds_key: assignment.holds_key,
            generation,
            revision: assignment.revision,
            spec,
            id,
            network,
            now,
            lag_ms,
            stop: None,
            cuts_replay: false,
            has_extensions: assignment.level.has(Feature::Extensions),
            has_ledger: assignment.level.has(Feature::Ledger),
            has_matching: assignment.level.has(Feature::Matching),
            reshape: None,
            borders: Vec::new(),
        };
        let seed = format!("{:032x}", u128::from_be_bytes(seed));
        let (stable_keys, public_url) = (assignment.stable_keys, assignment.public_url);
        let identity = Identity { seed, input, started, trace: assignment.trace, stable_keys, public_url };
        let mut session = Session { identity, slots, env, stores, residence: Residence::default(), trial: None };
        session.notify(assignment.notices);
        session.slots.iter().for_each(|slot| session.stores.inbox.skip_journaled(&slot.track));
        session
    }

    pub(crate) fn notify(&mut self, notices: Notices) {
        if notices.version < self.stores.inbox.version {
            return;
        }
        if notices.fired.len() > MAX_REPEATED_TIMERS {
            self.stores.reporter.flush();
        }
        self.stores.permits.notify(&notices);
        self.stores.inbox.notify(notices.version, notices.signals, notices.fired);
        self.env.stop = self.env.stop.take().or(notices.stop);
        self.env.cuts_replay = notices.cuts_replay;
        let (network, reshape) = (&self.env.network, notices.reshape.filter(|_| self.env.stop.is_none()));
        self.env.borders = reshape.iter().flat_map(|it| borders(network, &it.network)).cloned().collect();
        if reshape.as_ref().map(|it| it.number) != self.env.reshape.as_ref().map(|it| it.number) {
            self.stores.channels.drain = Drain::default();
        }
        self.env.reshape = reshape;
        self.stores.checkpointer.is_leaving &= self.residence.is_draining;
        if notices.pause {
            self.residence.release_at_checkpoints(&self.slots, &self.env, &mut self.stores.checkpointer);
        }
    }

    pub(crate) fn rewind(&mut self, rewind: Rewind) {
        self.stores.calls.request(rewind);
    }

    /// Releases the session to the cluster as soon as that is possible without rolling a role back.
    pub(crate) fn leave(&mut self) {
        self.residence.is_draining = true;
        self.residence.release_at_checkpoints(&self.slots, &self.env, &mut self.stores.checkpointer);
    }

    pub(crate) fn begin_trial(&mut self) {
        self.trial = Some(Box::default());
        self.env.has_grants = false;
    }

    pub(crate) fn is_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// The result of a trial, once there is one.
    pub(crate) fn finding(&mut self) -> Option<Finding> {
        let finding = self.trial.as_mut()?.finding(&self.slots, &self.env);
        let is_replayed = self.slots.iter().all(|slot| slot.track.recorded().is_none());
        let finding = finding.or_else(|| match &self.residence.stage {
            Stage::Running => None,
            _ if is_replayed => Some(Finding::Compatible),
            Stage::Releasing(Release::Paused { reason, .. }) => Some(Finding::Unchecked(reason.clone())),
            Stage::Releasing(_) | Stage::Closed => Some(Finding::Unchecked("its replay ended early".to_owned())),
        })?;
        Some(trial::qualify(finding, &self.stores.calls.findings, &self.env))
    }

    /// Whether an instance that was at this stamp under an earlier home agent can continue.
    pub(crate) fn continues_from(&self, role: RoleId, stamp: Stamp) -> bool {
        self.residence.is_running()
            && inheritance::continues_from(&self.slots[role.index()], &self.env, &self.stores.calls, stamp)
    }

    /// Continues with an instance that [`Session::continues_from`] has accepted at its checkpoint with this number.
    pub(crate) fn inherit(&mut self, role: RoleId, checkpoint: u64, now: EntryTime) {
        self.env.now = now;
        inheritance::inherit(&mut self.slots[role.index()], &self.env, &mut self.stores, checkpoint);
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
        self.stores.channels.has_blob_store = true;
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

    /// Releases the session to the cluster once its roles have checkpointed, or cannot continue without a new step.
    pub(crate) fn depart(&mut self) {
        if self.env.spec.has_nondeterministic_role() {
            self.leave();
        } else {
            self.residence.departure.get_or_insert_default();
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
        let role = self.slots.get_mut(role.index())?.role.as_mut()?;
        role.steps.time_out(&role.instance, due)
    }

    /// `None` if the role's attempts have no grants, or nothing can be recorded any more.
    pub(crate) fn attempts(&mut self, role: RoleId, now: EntryTime) -> Option<Attempts<'_>> {
        self.env.now = now;
        Attempts::of(&mut self.slots[role.index()], &self.env, &mut self.stores).filter(|_| !self.residence.is_closed())
    }

    /// Whether an outcome from this attached process is not durable yet.
    pub(crate) fn is_recording(&self, process: &str) -> bool {
        self.slots.iter().filter_map(|slot| slot.role.as_ref()).any(|role| role.grants.is_recording(process))
    }

    /// See [`attempts::holdings`].
    pub(crate) fn holdings(&self, role: RoleId, lease_ms: u64) -> Option<Holdings> {
        attempts::holdings(&self.slots[role.index()], lease_ms, &self.env)
    }

    /// The roles whose earlier instances have left attempts in attached workers.
    pub(crate) fn roles_with_grants(&self) -> Vec<RoleId> {
        let has_grants = |slot: &&Slot| slot.role.as_ref().is_some_and(|role| !role.grants.earlier.is_empty());
        self.slots.iter().filter(has_grants).map(|slot| slot.track.role).collect()
    }

    /// See [`Attempts::adopt`].
    pub(crate) fn adopt_attempts(&mut self, role: RoleId, now: EntryTime) -> Option<String> {
        let gate = compensation::gate(&self.slots, &self.stores.calls);
        self.attempts(role, now)?.adopt(&gate)
    }

    /// Handles the end of an instance's connection. Its attempts count as running.
    pub(crate) fn suspend(&mut self, id: RoleId, failure: Option<Failure>, now: EntryTime) {
        self.take_last_frames(id, failure, now);
        if let Some(mut attempts) = self.attempts(id, now) {
            attempts.suspend();
        }
    }

    /// Keeps the permits of a role's attempts for as long as the session has stragglers.
    pub(crate) fn hold_permits(&mut self, role: RoleId, is_running: impl Fn(u64) -> bool, now: EntryTime) {
        if let Some(role) = &mut self.slots[role.index()].role {
            role.instance.steps.update_all(|step| is_running(step.request), |step| step.is_straggling = true);
        }
        self.stores.permits.hold(role, is_running, now);
    }

    /// Records a late success. Returns it if its worker has to compensate it.
    pub(crate) fn accept_late(&mut self, late: &LateSuccess, value: Payload, now: EntryTime) -> Option<late::Held> {
        self.env.now = now;
        let role = self.env.network.role(&late.role).filter(|_| self.env.has_matching)?;
        late::accept(&self.slots[role.index()], &self.env, &mut self.stores, late, value)
    }

    /// See [`late::is_early`].
    pub(crate) fn awaits_timeout_of(&self, late: &LateSuccess) -> bool {
        self.env.network.role(&late.role).is_some_and(|role| late::is_early(&self.slots[role.index()], late))
    }

    pub(crate) fn has_stored(&self, held: &late::Held) -> bool {
        self.stores.reporter.is_durable(held.ticket)
    }

    pub(crate) fn release_late(&mut self, held: late::Held, error: Option<&str>, now: EntryTime) {
        self.env.now = now;
        late::release(held, error, &self.env, &mut self.stores);
    }

    /// Makes each step of the role's instance wait for a place.
    pub(crate) fn require_places(&mut self, id: RoleId) {
        if let Some(role) = &mut self.slots[id.index()].role {
            role.instance.places.are_needed = true;
        }
    }

    /// Lets this many steps start, until the next call of [`Session::demand`].
    pub(crate) fn offer_places(&mut self, id: RoleId, count: usize, now: EntryTime) {
        self.env.now = now;
        let Some(role) = &mut self.slots[id.index()].role else { return };
        role.instance.places.offered = count;
        if let Some(step) = role.instance.places.deferred.take() {
            role.instance.places.wanted = 0;
            self.forward(id, *step, Bytes::new());
        }
    }

    pub(crate) fn demand(&mut self, id: RoleId) -> Demand {
        self.slots[id.index()].role.as_mut().map(places::demand).unwrap_or_default()
    }

    /// Whether the role has steps, of which none has a place yet.
    pub(crate) fn awaits_place(&self, id: RoleId) -> bool {
        !self.runs_a_step(id) && self.slots[id.index()].role.as_ref().is_some_and(|it| it.instance.places.wanted > 0)
    }

    /// See [`places::cost_of_move`].
    pub(crate) fn cost_of_move(&self, id: RoleId) -> Option<usize> {
        places::cost_of_move(&self.slots, id).filter(|_| !self.residence.has_stragglers)
    }

    pub(crate) fn leave_full_worker(&mut self, id: RoleId, now: EntryTime) {
        if let Some(role) = &mut self.slots[id.index()].role {
            places::leave(role, now);
        }
    }

    /// Whether its running steps are to be told that the session is stopping.
    pub(crate) fn announces_stop(&self) -> bool {
        self.env.has_ledger && self.env.stop.is_some()
    }

    pub(crate) fn acknowledge(&mut self, sequence: u64) {
        self.stores.reporter.acknowledge(sequence);
    }

    pub(crate) fn report_in_flight(&self) -> Option<&Report> {
        self.stores.reporter.in_flight()
    }

    /// Whether the agent has nothing more to do for it.
    pub(crate) fn is_over(&self) -> bool {
        self.residence.is_closed() && self.stores.reporter.is_drained()
    }

    /// The name of each role, with the events that the protocol allows next.
    pub(crate) fn expectations(&self) -> Vec<(String, String)> {
        let network = self.network();
        let expectation = |slot: &Slot| (network.role_name(slot.track.role).to_owned(), slot.track.expected(network));
        self.slots.iter().map(expectation).collect()
    }

    pub(crate) fn id(&self) -> &SessionId {
        &self.env.id
    }

    /// The protocol, instantiated with the session's family sizes.
    pub(crate) fn network(&self) -> &Network {
        &self.env.network
    }

    /// Sets how far the agent's clock is behind the cluster's.
    pub(crate) fn set_lag(&mut self, lag_ms: u64) {
        self.env.lag_ms = lag_ms;
    }

    /// The highest position that a role has ever reached.
    pub(crate) fn max_position(&self, role: RoleId) -> u64 {
        self.slots[role.index()].track.achievement()
    }

    /// Handles a frame from a role's current instance, other than `failed` and `aborted`.
    pub(crate) fn accept(&mut self, id: RoleId, header: FromWorker, body: Bytes, now: EntryTime) {
        self.env.now = now;
        let Some(role) = &mut self.slots[id.index()].role else { return };
        if let Some((header, body)) = dependencies::defer_step_failure(role, header, body, now) {
            self.forward(id, header, body);
        }
    }

    fn forward(&mut self, id: RoleId, header: FromWorker, body: Bytes) {
        if self.attempts(id, self.env.now).is_some_and(|mut attempts| attempts.accept(&header)) {
            return;
        }
        let completed =
            if let FromWorker::Complete { request, outcome, .. } = header { Some((request, outcome)) } else { None };
        self.dispatch(id, header, body);
        if let Some(((request, verdict), mut attempts)) = completed.zip(self.attempts(id, self.env.now)) {
            attempts.complete(request, verdict);
        }
    }

    fn dispatch(&mut self, id: RoleId, header: FromWorker, body: Bytes) {
        // Nothing may follow the last record, such as the outcome of a step that outlived its role.
        if self.residence.is_closed() {
            return;
        }
        let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] else { return };
        let Stores { reporter, calls, .. } = &mut self.stores;
        if role.compensation.is_some() {
            let Some(header) = role.instance.places.admit(header) else { return };
            if let Some(failure) = compensation::accept(role, track, &self.env, reporter, calls, (header, body)) {
                self.fail(id, failure);
            }
        } else if let Err(violation) = intake::accept(role, track, &self.env, reporter, calls, header, body) {
            self.reject(id, violation);
        }
    }

    /// Handles a running instance that has violated the protocol or diverged from its journal.
    fn reject(&mut self, id: RoleId, violation: String) {
        if self.slots[id.index()].role.as_ref().is_some_and(|role| role.instance.expects.is_some()) {
            self.disinherit(id, self.env.now);
        } else if !failures::cut_replay(&mut self.slots[id.index()], &self.env, &mut self.stores, &violation) {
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
        } else if role.lifecycle == Lifecycle::Running && self.residence.is_running() {
            role.instance.evacuate(|| Relocation::new(restart), relocation::deadline(track, &self.env, now));
        }
    }

    /// Whether the role would lose no work with its instance.
    pub(crate) fn is_at_checkpoint(&self, id: RoleId) -> bool {
        stability::is_at_checkpoint(&self.slots[id.index()], &self.stores.calls)
    }

    pub(crate) fn pending_restart(&self, role: RoleId, restart: Restart) -> PendingRestart {
        let timed_out = self.slots[role.index()].role.iter().flat_map(|it| it.steps.timed_out.clone()).collect();
        PendingRestart { role, restart, timed_out }
    }

    pub(crate) fn continue_restart(&mut self, pending: PendingRestart) {
        if let Some(role) = self.slots.get_mut(pending.role.index()).and_then(|slot| slot.role.as_mut()) {
            role.restart.get_or_insert(pending.restart);
            role.steps.timed_out = pending.timed_out;
        }
    }

    /// Like [`Session::evacuate`], but at the deadline even a nondeterministic role leaves. Call it until the instance has left.
    pub(crate) fn vacate(&mut self, id: RoleId, restart: Restart, deadline: EntryTime, now: EntryTime) {
        let would_roll_back = !self.is_at_checkpoint(id);
        let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] else { return };
        if role.lifecycle != Lifecycle::Running || role.compensation.is_some() {
            return;
        }
        if would_roll_back && now < deadline {
            self.relocate(id, restart);
        } else {
            let deadline = deadline.min(relocation::deadline(track, &self.env, now));
            role.instance.evacuate(|| Relocation::new(restart), deadline);
        }
    }

    /// Handles an operator's request: replaces the role's instance as soon as that repeats no step and rolls nothing back.
    pub(crate) fn restart(&mut self, id: RoleId, now: EntryTime) {
        let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] else { return };
        if role.has_returned() {
            self.log(id, "info", "is not restarted, because it has returned".to_owned(), now);
        } else if role.lifecycle == Lifecycle::Running && role.compensation.is_none() {
            if track.is_nondeterministic() {
                role.instance.awaits_restart = true;
            } else {
                self.evacuate(id, relocation::requested(), now);
            }
        }
    }

    pub(crate) fn log(&mut self, role: RoleId, level: &str, text: String, now: EntryTime) {
        self.env.now = now;
        // Nothing may follow the last record.
        if !self.residence.is_closed() {
            self.stores.reporter.log(role, level, text, &self.env);
        }
    }

    /// Reports the restart of one copy of a replicated role.
    pub(crate) fn report_recovery(&mut self, role: RoleId, cause: String, now: EntryTime) {
        self.log(role, "error", cause.clone(), now);
        if !self.residence.is_closed() {
            self.stores.reporter.report_recovery(role, cause, self.stores.channels.is_closed(role), &self.env);
        }
    }

    /// Handles the loss of a role's instance. The frames that it has already sent are still processed.
    pub(crate) fn lose_instance(&mut self, id: RoleId, failure: Option<Failure>, now: EntryTime) {
        self.take_last_frames(id, failure, now);
        if let Some(mut attempts) = self.attempts(id, now) {
            attempts.release();
        }
        if let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] {
            role.lose_instance(track, &self.env, &mut self.stores.reporter);
        }
    }

    fn take_last_frames(&mut self, id: RoleId, failure: Option<Failure>, now: EntryTime) {
        self.env.now = now;
        let slot @ Slot { role: Some(_), .. } = &mut self.slots[id.index()] else { return };
        let is_running = self.residence.is_running();
        let drained = if is_running { runner::drain(slot, &mut self.env, &mut self.stores) } else { Ok(()) };
        let violation = drained.err().map(Failure::Violation);
        if let Some(failure) = violation.or(failure) {
            self.fail(id, failure);
        }
    }

    fn fail(&mut self, id: RoleId, failure: Failure) {
        if !self.residence.is_running() {
            return;
        }
        let failure = failures::blame_changes(&mut self.slots[id.index()], &self.env, failure);
        // The crash of a shared process may be another session's fault, so the instance is replaced as usual.
        if let Some(trial) = self.trial.as_mut().filter(|_| !matches!(failure, Failure::Process { charged: false, .. }))
        {
            return trial.note_failure(&mut self.slots[id.index()], &self.env, failure);
        }
        dependencies::observe(&mut self.slots);
        if let Some(pause) = failures::handle(&mut self.slots[id.index()], &self.env, &mut self.stores, failure) {
            self.residence.release(pause);
        }
    }

    /// Does everything that can be done now, and returns when to call it again if nothing else happens.
    pub(crate) fn advance(&mut self, now: EntryTime, out: &mut Vec<Output>) -> Option<EntryTime> {
        self.env.now = now;
        self.settle_dependencies();
        // This comes before the roles, which may be waiting to request such a permit again.
        let expiry = if self.residence.is_closed() { None } else { self.settle_held_permits() };
        if self.residence.is_running() {
            // The second pass covers the instances that the first one launches.
            for _ in 0..=usize::from(self.residence.departure.is_some()) {
                self.residence.departure.iter_mut().for_each(|it| it.request_checkpoints(&mut self.slots, &self.env));
                self.run(out);
            }
            stability::commit_checkpoints(&mut self.slots, &self.env, &mut self.stores);
            if !self.stores.checkpointer.needs.is_empty() {
                self.run(out);
                self.stores.checkpointer.needs.clear();
            }
            if self.residence.departure.is_none() {
                self.slots.iter_mut().for_each(|slot| relocation::complete(slot, &self.env, &mut self.stores.reporter));
            }
            self.residence.decide(&mut self.slots, &self.env, &mut self.stores);
        }
        if self.env.has_grants && !self.residence.is_closed() {
            attempts::grant(&mut self.slots, &self.env, &mut self.stores);
        }
        self.residence.abort(&mut self.slots, &self.env, &mut self.stores, out);
        for Slot { track, role, .. } in &mut self.slots {
            let Some(role) =
                role.as_mut().filter(|role| matches!(role.lifecycle, Lifecycle::Running | Lifecycle::Draining(_)))
            else {
                continue;
            };
            inheritance::send_marks(role, track, &self.stores.reporter, out);
            while let Some((header, body)) = role.instance.outbox.next_frame(&self.stores.reporter) {
                if let ToWorker::Run { request, .. } = header {
                    role.instance.note_start(request, now);
                }
                if !role.grants.is_suspended {
                    out.push(Output::Write(track.role, header, body));
                }
            }
        }
        attempts::confirm(&mut self.slots, &self.stores, out);
        let is_open = !self.residence.is_closed();
        let next_start = is_open.then(|| self.settle_permits()).flatten();
        out.extend(self.stores.reporter.take_streams().into_iter().map(Output::Stream));
        out.extend(self.stores.reporter.next(self.env.generation, now).map(Output::Report));
        self.deadline().into_iter().chain(next_start).chain(expiry).min()
    }

    /// Returns when to call it again.
    fn settle_held_permits(&mut self) -> Option<EntryTime> {
        let Stores { permits, reporter, .. } = &mut self.stores;
        let expiry = permits.settle_held(self.residence.has_stragglers, &self.env, reporter);
        self.residence.holds_permits = permits.has_held();
        expiry
    }

    /// Returns when to call it again.
    fn settle_permits(&mut self) -> Option<EntryTime> {
        let Stores { permits, reporter, .. } = &mut self.stores;
        let instance_of = |id: RoleId| {
            let role = self.slots[id.index()].role.as_ref()?;
            Some((&role.instance, matches!(role.lifecycle, Lifecycle::Draining(_) | Lifecycle::Aborting(_))))
        };
        let now = self.env.now;
        let next_start = permits.settle(instance_of, now, reporter);
        let keeps =
            |it: &Grant| self.slots.get_mut(it.role.index()).is_some_and(|slot| slot.keeps_permit(&it.attempt, now));
        permits.release_unused(keeps, reporter);
        next_start
    }

    fn settle_dependencies(&mut self) {
        // The roles of a session that is leaving are not down, and their failed steps count.
        if self.residence.is_running() {
            dependencies::observe(&mut self.slots);
        }
        for at in 0..self.slots.len() {
            for (header, body) in
                dependencies::settle(&mut self.slots[at], &self.env, &mut self.stores.reporter, &self.stores.channels)
            {
                self.forward(self.slots[at].track.role, header, body);
            }
        }
    }

    /// Advances the roles until none of them makes progress.
    fn run(&mut self, out: &mut Vec<Output>) {
        let state = |session: &Self| {
            let positions: u64 = session.slots.iter().map(|slot| slot.track.progress.position).sum();
            (positions, session.env.stop.is_some(), session.compensation_turn())
        };
        let mut before = state(self);
        loop {
            rollback::advance(&mut self.slots, &self.env, &mut self.stores);
            if self.trial.is_none() {
                doubts::advance(&mut self.slots, &self.env, &mut self.stores);
            }
            compensation::advance(&mut self.slots, &self.env, &mut self.stores);
            discrepancies::await_members(&mut self.slots, &self.env, &mut self.stores.calls);
            before.2 = self.compensation_turn();
            reshaping::hold_instead_of_restarts(&mut self.slots, &self.env);
            launch::launch(&mut self.slots, &self.identity, self.trial.is_some(), &self.env, &self.stores, out);
            for at in 0..self.slots.len() {
                let slot = &mut self.slots[at];
                if slot.role.is_none() {
                    external::advance(slot, &self.env, &mut self.stores);
                    continue;
                }
                branches::advance(slot, &self.env, &mut self.stores);
                if slot.role.as_ref().is_some_and(|it| {
                    it.lifecycle == Lifecycle::Running && it.compensation.is_none() && !it.grants.is_suspended
                }) {
                    let id = slot.track.role;
                    match (runner::advance(slot, &mut self.env, &mut self.stores, before.2), &mut slot.role) {
                        (Ok(()), Some(role)) if role.lifecycle == Lifecycle::Finished => {
                            inheritance::send_marks(role, &slot.track, &self.stores.reporter, out);
                            out.push(Output::Ended(id));
                        }
                        (Ok(()), _) => relocation::restart_at_checkpoint(slot, &self.env, &mut self.stores),
                        (Err(violation), _) => self.reject(id, violation),
                    }
                }
            }
            if let Some(reason) = self.stores.calls.pause.clone() {
                self.residence.release(Release::Paused { reason: truncated(reason), retry: None });
            } else if self.stores.calls.awaits_upgrade() {
                self.residence.release(Release::Moved);
            }
            let has_moved = std::mem::replace(&mut before, state(self)) != before;
            let Session { slots, env, stores, .. } = self;
            let is_settled = !has_moved
                && coded_roles(slots).all(|role| role.setback.is_none())
                && !stability::store_choices(slots, env, stores)
                && !discrepancies::resolve(slots, env, stores, |slots, stores| {
                    residence::is_finished(slots, env, &stores.channels)
                })
                && !stability::release_awaited(slots, env, stores)
                && !external::skip_outvoted(slots, env, &mut stores.reporter, &mut stores.channels)
                && !reshaping::release_laggards(slots, env, stores)
                && !reshaping::suspend_stuck_drain(slots, env, &mut stores.reporter, &mut stores.channels)
                && !failures::cut_starved_replays(slots, env, stores);
            if is_settled || !self.residence.is_running() {
                return;
            }
        }
    }

    /// Compensations start when every role has finished its own cleanup, and run one at a time, newest first.
    fn compensation_turn(&self) -> Option<u64> {
        self.env.stop.as_ref().filter(|_| !compensation::is_pending(&self.stores.calls, &self.env))?;
        let mut unfinished = coded_roles(&self.slots).filter(|role| role.lifecycle != Lifecycle::Finished);
        unfinished.try_fold(0, |newest, role| Some(role.compensation_order()?.max(newest)))
    }

    fn deadline(&self) -> Option<EntryTime> {
        // A start that is overdue waits for a rollback's compensations.
        let is_open = matches!(compensation::gate(&self.slots, &self.stores.calls), Gate::Open);
        let restarts = coded_roles(&self.slots).filter_map(Role::start_time).filter(|at| is_open || *at > self.env.now);
        let commit = self.stores.checkpointer.schedule.deadline().filter(|_| !self.stores.reporter.is_behind());
        // A held role produces no event that would trigger another check of its pending checkpoint, so that needs a deadline.
        let held = self.slots.iter().filter(|slot| slot.is_held() || slot.has_stopped());
        let checkpoints = held.filter_map(|slot| slot.candidate.as_ref()?.deadline(self.env.now));
        let evacuations = coded_roles(&self.slots).filter_map(|role| role.instance.evacuation_deadline());
        let reviews = coded_roles(&self.slots).filter_map(|role| role.instance.matcher.deadline);
        let own = restarts
            .chain(checkpoints)
            .chain(commit)
            .chain(coded_roles(&self.slots).filter_map(compensation::deadline))
            .chain(discrepancies::deadline(&self.slots, &self.env))
            .chain(self.residence.drain_time(&self.env))
            .chain(self.residence.eviction_time(&self.slots, &self.env, &self.stores.calls))
            .chain(evacuations.chain(reviews).filter(|at| *at > self.env.now))
            .min()
            .filter(|_| self.residence.is_running());
        let suspects = coded_roles(&self.slots).filter_map(|role| role.outage_state.deadline());
        let interruptions = coded_roles(&self.slots).filter_map(|role| role.instance.interruption_time());
        own.into_iter().chain(suspects).chain(interruptions).chain(self.stores.reporter.deadline()).min()
    }
}
