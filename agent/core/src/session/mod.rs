//! Defines `Session`, the state of one session on this agent, and the methods by which the engine passes it the leader's instructions and
//! queries it. The submodules start, advance and stop its roles.
//!
//! On one agent, a role's next instance starts only after the previous one has confirmed `abort` or its process has exited.

mod absence;
mod advance;
mod attachment;
mod attempts;
mod departure;
mod external;
mod inheritance;
mod instances;
mod intake;
mod launch;
mod lineage;
mod monitor;
mod output;
mod parking;
mod places;
mod relocation;
mod reshaping;
mod residence;
mod review;
mod runner;
mod setup;
mod stopping;
mod trial;

use bytes::Bytes;
use rekindle_model::directive::{Finding, Notices};
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::journal::{Event, FiredTimer};
use rekindle_model::report::{Record, Release, Report};
use rekindle_model::rollback::rewind::Rewind;
use rekindle_model::session::binding::borders;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use rekindle_wire::frames::Restart;
use rekindle_wire::outcomes::LateSuccess;

pub(crate) use self::attempts::{Attempts, Holdings};
use self::launch::Identity;
pub(crate) use self::output::Output;
pub(crate) use self::places::Demand;
use self::residence::{Residence, Stage};
use self::trial::Trial;
use crate::channels::Drain;
use crate::interactions::{Expected, Registration, Relocation};
use crate::journal::{Diagnosis, Env, Stamp};
use crate::supervisor::checkpoints::stable_line;
use crate::supervisor::effects::{compensation, late_successes};
use crate::supervisor::{Lifecycle, NEVER, Slot, Stores, branches};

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
    pub(crate) fn notify(&mut self, notices: Notices) {
        if notices.version < self.stores.inbox.version {
            return;
        }
        if notices.fired.len() > MAX_REPEATED_TIMERS {
            self.stores.reporter.flush();
        }
        self.stores.permits.notify(&notices);
        self.stores.inbox.note_requests(notices.requests);
        self.stores.inbox.notify(notices.version, notices.signals, notices.fired);
        self.stores.inbox.receipts = notices.receipts;
        self.env.stop = self.env.stop.take().or(notices.stop);
        self.env.cuts_replay = notices.cuts_replay;
        let (network, reshape) = (&self.env.network, notices.reshape.filter(|_| self.env.stop.is_none()));
        self.env.borders = reshape.iter().flat_map(|it| borders(network, &it.network)).cloned().collect();
        if reshape.as_ref().map(|it| it.number) != self.env.reshape.as_ref().map(|it| it.number) {
            self.stores.channels.drain = Drain::default();
        }
        self.env.reshape = reshape;
        self.stores.checkpointer.follow(notices.checkpoint);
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

    /// `fired` are the timers that have fired for the real session.
    pub(crate) fn begin_trial(&mut self, fired: Vec<(RoleId, FiredTimer)>) {
        self.stores.inbox.withheld = fired;
        self.trial = Some(Box::default());
        self.env.grants_attempts = false;
        self.stores.awaited = None;
    }

    pub(crate) fn is_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// The result of a trial, once there is one.
    pub(crate) fn finding(&mut self) -> Option<Finding> {
        let finding = self.trial.as_mut()?.finding(&self.slots, &self.env, &self.stores.calls);
        let is_replayed = self.slots.iter().all(|slot| slot.track.recorded().is_none());
        let finding = finding.or_else(|| match &self.residence.stage {
            Stage::Running => None,
            _ if is_replayed => Some(Finding::Compatible),
            Stage::Releasing(Release::Paused { reason, .. }) => Some(Finding::Unchecked(reason.clone())),
            Stage::Releasing(_) | Stage::Closed => Some(Finding::Unchecked("its replay ended early".to_owned())),
        })?;
        Some(trial::qualify(finding, &self.stores.calls, &self.env))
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
                    let slot = &mut self.slots[role.index()];
                    slot.track.replace_outcome(outcome);
                    // An attached worker confirms the parts of this frame behind its next large one, which may wait for this memory.
                    if let Some(role) = slot.role.as_mut().filter(|role| role.grants.holder.is_some()) {
                        role.instance.outbox.replace_result(outcome);
                    }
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

    pub(crate) fn may_send(&self, role: RoleId) -> bool {
        let Some(Slot { track, .. }) = self.slots.get(role.index()) else { return false };
        track.progress.cursor.answers(track.machine(self.network())).next().is_some()
    }

    pub(crate) fn runs_a_step(&self, role: RoleId) -> bool {
        self.slots.get(role.index()).and_then(|slot| slot.role.as_ref()).is_some_and(|it| it.instance.runs_a_step())
    }

    pub(crate) fn running_steps(&self, role: RoleId) -> usize {
        self.slots.get(role.index()).and_then(|slot| slot.role.as_ref()).map_or(0, |it| it.instance.running_steps())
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

    /// Keeps the permits of a role's attempts for as long as the session has stragglers.
    pub(crate) fn hold_permits(&mut self, role: RoleId, is_running: impl Fn(u64) -> bool, now: EntryTime) {
        if let Some(role) = &mut self.slots[role.index()].role {
            role.instance.steps.update_all(|step| is_running(step.request), |step| step.is_straggling = true);
        }
        self.stores.permits.hold(role, is_running, now);
    }

    /// Records a late success. Returns it if its worker has to compensate it.
    pub(crate) fn accept_late(
        &mut self,
        late: &LateSuccess,
        value: Payload,
        now: EntryTime,
    ) -> Option<late_successes::Held> {
        self.env.now = now;
        let role = self.env.network.role(&late.role)?;
        late_successes::accept(&self.slots[role.index()], &self.env, &mut self.stores, late, value)
    }

    /// See [`late_successes::is_early`].
    pub(crate) fn awaits_timeout_of(&self, late: &LateSuccess) -> bool {
        self.env.network.role(&late.role).is_some_and(|role| late_successes::is_early(&self.slots[role.index()], late))
    }

    pub(crate) fn has_stored(&self, held: &late_successes::Held) -> bool {
        self.stores.reporter.is_durable(held.ticket)
    }

    pub(crate) fn release_late(&mut self, held: late_successes::Held, error: Option<&str>, now: EntryTime) {
        self.env.now = now;
        late_successes::release(held, error, &self.env, &mut self.stores);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.env.stop.is_some()
    }

    /// Returns whether the role's instance had another.
    pub(crate) fn note_registration(&mut self, id: RoleId, registration: Registration) -> bool {
        let role = self.slots.get_mut(id.index()).and_then(|slot| slot.role.as_mut());
        let Some(role) = role.filter(|it| it.instance.registration != registration) else { return false };
        (role.instance.registration, role.instance.edition_deadline) = (registration, None);
        true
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
        self.slots[id.index()].role.as_mut().map_or_default(places::demand)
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
        self.env.stop.is_some()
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

    pub(crate) fn diagnoses(&self) -> Vec<Diagnosis> {
        self.stores.reporter.diagnoses()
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
        stable_line::is_at_checkpoint(&self.slots[id.index()], &self.stores.calls)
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

    /// See [`branches::fail_external`].
    pub(crate) fn fail_external(&mut self, role: RoleId, error: &str, now: EntryTime) {
        self.env.now = now;
        branches::fail_external(&mut self.slots[role.index()], &self.env, &mut self.stores, error);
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
}
