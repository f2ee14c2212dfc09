//! Advances one instance of a role until it is blocked or has ended: replays its journal, then checks its new sends against the protocol,
//! records them, and answers its requests for messages, steps and timers.

mod replay;

use rekindle_model::interactions::inbox::Note;
use rekindle_model::interactions::ledger::Decision;
use rekindle_model::interactions::ledger::Dispute;
use rekindle_model::journal::{Checkpoint, Event, Progress};
use rekindle_model::limits;
use rekindle_model::report::Record;
use rekindle_model::revision::Policy;
use rekindle_model::values::payload::{Payload, truncated};
use rekindle_protocol::network::Network;
use rekindle_wire::frames::{CREDIT_BYTES, ToWorker};

use super::{monitor, review, stopping};
use crate::channels::{Receiver, receives};
use crate::interactions::matching::memos;
use crate::interactions::matching::shown::Comparison;
use crate::interactions::matching::shown_values::Value;
use crate::interactions::secrets;
use crate::interactions::stopping::abandonment;
use crate::interactions::waits::{native_timers, prompts, signals, timers};
use crate::interactions::{Action, Arrival, Cancel, Expected, Instance, StepLog};
use crate::journal::{Cause, Env, Track, Violation};
use crate::supervisor::effects::doubts;
use crate::supervisor::{Candidate, CheckpointDemand, Lifecycle, MAX_IMMEDIATE_BYTES, Role, Slot, Stores};

/// The SDKs shorten an error to less than this.
const EXACT_ERROR_BYTES: usize = 64 << 10;

struct Runner<'a> {
    track: &'a mut Track,
    instance: &'a mut Instance,
    steps: &'a mut StepLog,
    repeats_logs: &'a mut bool,
    candidate: &'a mut Option<Candidate>,
    env: &'a mut Env,
    stores: &'a mut Stores,
}

/// The state in which [`Runner::run`] left the instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunOutcome {
    Blocked,
    Done { compensations: bool },
}

/// Advances a running instance until it is blocked or has ended.
pub(super) fn advance(slot: &mut Slot, env: &mut Env, stores: &mut Stores, turn: Option<u64>) -> Result<(), Violation> {
    let Slot { track, candidate, role: Some(role), .. } = slot else { return Ok(()) };
    while role.lifecycle == Lifecycle::Running {
        if role.needs_checkpoint(track, candidate, env, &stores.channels, &mut stores.checkpointer) {
            role.instance.checkpoint_requested = true;
            role.instance.outbox.write(ToWorker::Due { stop: role.instance.relocation.is_some() });
        }
        let Role { instance, steps, repeats_logs, .. } = role;
        match (Runner { track, instance, steps, repeats_logs, candidate, env, stores }).run(turn)? {
            RunOutcome::Blocked => break,
            RunOutcome::Done { compensations: true } => role.instance.has_returned = true,
            RunOutcome::Done { compensations: false } => role.lifecycle = Lifecycle::Finished,
        }
    }
    let backlog = || stores.channels.backlog(track.role) + stores.reporter.queued_bytes();
    if role.instance.spent >= CREDIT_BYTES / 4 && !role.instance.held && (backlog() as u64) < CREDIT_BYTES {
        role.return_credit();
    }
    let instance = &role.instance;
    let only_receives = instance.pending() == instance.receives.len() && !instance.is_out_of_credit();
    if role.lifecycle == Lifecycle::Running && instance.is_idle() && only_receives {
        return receives::impossible_receive(track, &instance.receives, env).map_or(Ok(()), Err);
    }
    Ok(())
}

/// Performs the actions that an instance has already sent, without answering its requests.
pub(super) fn drain(slot: &mut Slot, env: &mut Env, stores: &mut Stores) -> Result<(), Violation> {
    let Slot { track, candidate, role: Some(role), .. } = slot else { return Ok(()) };
    let Role { instance, steps, repeats_logs, .. } = role;
    if role.lifecycle == Lifecycle::Running
        && (Runner { track, instance, steps, repeats_logs, candidate, env, stores }).drain()?
            == (RunOutcome::Done { compensations: false })
    {
        role.lifecycle = Lifecycle::Finished;
    }
    Ok(())
}

impl Runner<'_> {
    /// Advances the instance until it is blocked or has ended. `turn` is the `order` of the compensation that may run.
    fn run(&mut self, turn: Option<u64>) -> Result<RunOutcome, Violation> {
        let network = &self.env.network.clone();
        let (mut has_recalled, mut skipped_timers) = (false, 0);
        while !self.instance.held {
            self.drop_late_actions();
            self.retract_stream();
            prompts::queue(self.track, self.instance, self.env);
            if self.track.recorded().is_some() && !std::mem::replace(&mut has_recalled, true) {
                timers::recall(self.track, self.instance, &self.stores.calls);
            }
            if self.env.stop.is_none() && self.track.recorded().is_none() && !self.instance.stop.is_sent() {
                self.instance.stop = Arrival::Live;
            }
            let is_admitted = self.is_admitted()?;
            let moved = match self.instance.actions.front() {
                _ if !is_admitted => false,
                Some(action) if action.is_unrecorded() => self.act(network)?,
                Some(Action::Done { .. }) if self.may_return() => return self.finish(network),
                _ if self.track.recorded().is_some() => self.replay(network).map_err(|it| self.differ(it))?,
                _ if self.awaits_stop()
                    && !self.postpones_cancel()
                    && stopping::is_due(self.instance, self.steps, self.env) =>
                {
                    stopping::begin(self.track, self.instance, self.env, &mut self.stores.reporter);
                    true
                }
                Some(_) => self.act(network)?,
                None if self.postpones_cancel() => self.instance.pending() == 1 && self.receiver().deliver(false),
                None if self.awaits_stop() => false,
                None => self.cancel() || self.answer(network, &mut skipped_timers),
            };
            if moved {
                self.instance.matcher.deadline = None;
            } else if self.settle()? {
                has_recalled = false;
            } else if !self.fire_due_timers() {
                break;
            }
        }
        let is_muted = self.instance.held
            || !review::is_complete(self.track, self.instance, self.env)
            || self.instance.awaits_provider
            || self.instance.has_stopped()
            || (self.track.was_ended() && self.env.stop.is_none());
        let has_awaited_places = std::mem::take(&mut self.instance.places.wanted) > 0;
        if self.track.recorded().is_none() && !is_muted {
            if self.instance.evacuation_deadline().is_none() {
                let Stores { reporter, calls, permits, .. } = &mut *self.stores;
                self.steps.grant((self.track, self.instance), self.env, reporter, calls, permits, turn);
                self.steps.refuse_unwanted((self.track, self.instance), self.env, reporter, calls);
                *self.repeats_logs &= !self.instance.runs_a_step();
                if self.instance.places.wanted == 0 && self.instance.runs_a_step() {
                    self.instance.places.recovery = None;
                }
            }
            if !self.awaits_stop() {
                timers::register(self.track, self.instance, self.env, &mut self.stores.reporter, &self.stores.calls);
            }
            timers::sweep(self.track, self.instance, self.env, &mut self.stores.reporter, &mut self.stores.calls);
            self.check_claims()?;
        }
        // The loop above has taken it for busy.
        if has_awaited_places && self.instance.is_idle() { self.run(turn) } else { Ok(RunOutcome::Blocked) }
    }

    /// A replay that waits for another role is not stuck, so its timers wait too.
    fn fire_due_timers(&mut self) -> bool {
        self.instance.due_timers.is_some()
            && !self.awaits_sender()
            && native_timers::answer(self.track, self.instance, &mut self.stores.reporter)
    }

    fn is_admitted(&mut self) -> Result<bool, Violation> {
        Ok(self.track.recorded().is_some() || review::admits(self.track, self.instance, self.env, self.stores)?)
    }

    fn settle(&mut self) -> Result<bool, Violation> {
        if self.awaits_sender() {
            return Ok(false);
        }
        let matcher = &self.instance.matcher;
        if self.track.recorded().is_none() && matcher.has_unrepeated() && matcher.held() == 0 && !self.track.was_ended()
        {
            self.check_claims()?;
        }
        let may_omit = self.instance.matcher.held() == 0;
        let has_settled = review::settle(self.track, self.instance, self.env, self.stores)?;
        // Its next step would stop it anyway, which a trial has to show.
        match (has_settled && may_omit).then(|| self.steps.unclaimed(self.instance)).flatten() {
            Some(open) => Err(self.differ(Violation::divergence(format!(
                "step `{open}` was interrupted and may have had its effect, but the role does not return to that call"
            )))),
            None => Ok(has_settled),
        }
    }

    fn differ(&mut self, violation: Violation) -> Violation {
        // The comparison of an output has named its own remedy.
        if matches!(self.instance.matcher.dispute.as_deref(), Some((Dispute::Memo { .. }, _))) {
            return violation;
        }
        self.instance.matcher.differ(violation, self.track.progress.position)
    }

    fn answer(&mut self, network: &Network, skipped_timers: &mut usize) -> bool {
        let Stores { reporter, calls, inbox, .. } = &mut *self.stores;
        if !self.track.was_ended() || self.env.stop.is_some() {
            timers::admit((self.track, self.instance), self.env, reporter, calls, inbox);
        }
        !self.instance.has_stopped() && self.deliver(network, skipped_timers)
    }

    /// Detects an idle instance that requests a new step instead of an interrupted one. It will not request the interrupted step any more,
    /// and must not run another in its place.
    fn check_claims(&mut self) -> Result<(), Violation> {
        let is_settled = self.instance.is_idle() && !self.instance.is_out_of_credit() && self.env.stop.is_none();
        let new =
            self.instance.steps.iter().take_while(|_| is_settled).find(|step| !self.steps.is_open(&step.attempt.key));
        match new.and_then(|new| Some((&new.attempt.name, self.steps.unclaimed(self.instance)?))) {
            Some((new, open)) => Err(self.differ(Violation::divergence(format!(
                "step `{open}` was interrupted and may have had its effect, but the role does not \
                 return to that call and requests a new step `{new}`"
            )))),
            None => Ok(()),
        }
    }

    /// Performs the instance's actions, and answers none of its requests.
    fn drain(&mut self) -> Result<RunOutcome, Violation> {
        let network = &self.env.network.clone();
        loop {
            self.drop_late_actions();
            let is_admitted = self.is_admitted()?;
            let moved = match (self.track.recorded(), self.instance.actions.front()) {
                _ if !is_admitted => false,
                (None, Some(Action::Done { .. })) => return self.finish(network),
                (recorded, Some(action)) if recorded.is_none() || action.is_unrecorded() => self.act(network)?,
                (Some(Event::Sent { .. } | Event::Output), Some(_)) | (Some(Event::Taken(_)), _) => {
                    self.replay(network).map_err(|it| self.differ(it))?
                }
                _ => false,
            };
            if !moved {
                return Ok(RunOutcome::Blocked);
            }
        }
    }

    /// Retracts the items that earlier instances streamed past the position where this one's replay ends.
    fn retract_stream(&mut self) {
        if self.instance.retracts_stream && self.track.recorded().is_none() {
            self.instance.retracts_stream = false;
            self.stores.reporter.stream(self.track.role, "", self.track.progress.streamed, None, self.env);
        }
    }

    /// Discards a role's actions after the runtime has ended the role, until its cleanup begins.
    fn drop_late_actions(&mut self) {
        if self.track.was_ended() && self.instance.cancel != Cancel::Confirmed {
            self.instance.actions.retain(|action| matches!(action, Action::Log { .. } | Action::Done { .. }));
        }
    }

    fn may_return(&self) -> bool {
        matches!(self.track.recorded(), None | Some(Event::Cancelled))
    }

    /// Whether the instance follows edition 3, and has yet to confirm the session's stop.
    fn awaits_stop(&self) -> bool {
        stopping::applies(self.track, self.instance, self.env, &self.stores.calls) && !self.instance.knows_stop()
    }

    fn reconcile(&mut self) {
        let Stores { reporter, calls, .. } = &mut *self.stores;
        abandonment::reconcile(self.track, self.instance, self.env, reporter, calls);
    }

    fn finish(&mut self, network: &Network) -> Result<RunOutcome, Violation> {
        let Some(Action::Done { result, compensations, error }) = self.instance.actions.pop_front() else {
            return Ok(RunOutcome::Blocked);
        };
        self.reconcile();
        let counts = !self.track.was_ended() && !self.track.is_retired();
        let is_result = counts && self.track.role == self.env.spec.result_role_in(network);
        let is_at_end = self.track.progress.cursor.is_final(self.track.machine(network))
            || self.stores.channels.is_stranded(self.track, self.env);
        let error = error.filter(|_| counts);
        // With an error, the body is that error without its masks.
        let has_exact_error = error.is_some() && !result.data.is_empty() && result.data.len() <= EXACT_ERROR_BYTES;
        if has_exact_error && self.env.stop.is_none() && self.env.rules.exact_errors {
            let prefix = format!("role `{}` failed: ", network.role_name(self.track.role));
            let reason = Payload { data: [prefix.as_bytes(), &result.data].concat().into(), ..result.clone() };
            self.stores.calls.decide(Decision::Failure(Box::new(reason)), self.env, &mut self.stores.reporter);
        }
        let result = if error.is_some() { Payload::default() } else { result };
        let error = error.or_else(|| result.check("its result").err().filter(|_| is_result).map(|it| it.to_string()));
        if let Some(error) = error {
            let role = network.role_name(self.track.role).to_owned();
            let reason = format!("role `{role}` failed: {error}");
            self.stores.reporter.diagnose(&reason, Cause::Failure { role, error: truncated(error) });
            self.env.fail(truncated(reason), &mut self.stores.reporter);
        } else if self.env.stop.is_none() && !is_at_end {
            let expected = self.track.expected(network);
            return Err(Violation::Protocol(format!("it returned, but the protocol requires it to {expected}")));
        } else if is_result {
            if self.env.stop.is_none() {
                secrets::check_whole(&result.content_type, "its result")?;
            }
            self.stores.reporter.result = result.clone();
        }
        // The return of a role that may run differently counts as a checkpoint, unless the result needs the blob store, where it would
        // not outlive that checkpoint.
        let state = if is_result { result } else { Payload::default() };
        let may_diverge = self.track.policy == Policy::ReplayOrRollBack;
        let is_final = (self.track.is_nondeterministic() || may_diverge)
            && self.env.stop.is_none()
            && counts
            && (!compensations || doubts::can_adopt_compensations(self.track, &self.stores.calls));
        if is_final && state.size() <= limits::INLINE_BYTES {
            let progress = Progress { down: true, ..self.track.progress.clone() };
            if may_diverge {
                self.track.spare_return = Some(Box::new(Checkpoint { progress, state }));
            } else {
                self.stores.checkpointer.keep_tentative(self.track, Checkpoint { progress, state });
                self.stores.calls.note_choice();
            }
        }
        // The checkpoints of other roles may no longer wait for this one.
        self.stores.checkpointer.schedule.has_news |= self.stores.checkpointer.has_stable_line;
        let abandoned = std::mem::take(&mut self.instance.sleeps);
        timers::abandon(self.track, self.instance, abandoned, &mut self.stores.reporter, &self.stores.calls);
        self.instance.forget_requests();
        Ok(RunOutcome::Done { compensations: compensations && self.instance.cancel != Cancel::Confirmed })
    }

    /// Performs the next action, which is not a recorded one.
    fn act(&mut self, network: &Network) -> Result<bool, Violation> {
        let role = self.track.role;
        let is_live = self.track.recorded().is_none();
        let action = self.instance.actions.pop_front();
        if let Some((value, what)) = action.as_ref().filter(|_| is_live).and_then(|it| it.for_clients(&self.env.spec)) {
            secrets::check_whole(&value.content_type, what)?;
        }
        *self.repeats_logs &= action.as_ref().is_none_or(Action::is_unrecorded);
        if let (Some(Action::Checkpoint { .. } | Action::LocalCheckpoint(_)), Some(marks)) =
            (&action, &mut self.instance.marks)
        {
            marks.note_checkpoint(self.track, self.stores.calls.state.count);
        }
        if action.as_ref().is_some_and(Action::is_shown) {
            self.instance.has_acted |= is_live;
            match self.track.recorded() {
                Some(Event::Shown) => self.track.pass(None),
                _ => self.stores.reporter.note_shown(self.track),
            }
        }
        match action {
            Some(Action::Send { to, label, payload, digest, copies, .. }) => {
                let (edge, transition) = monitor::transition(self.track, network, &to, &label)?;
                if self.env.spec.durable_messages {
                    payload.check("a durable message")?;
                }
                let to = transition.edge.action.peer;
                if self.instance.checkpoint_requested && payload.size() > MAX_IMMEDIATE_BYTES {
                    self.stores.checkpointer.needs.entry(to).or_insert(CheckpointDemand::Expected);
                }
                let event = Event::Sent { to, edge, digest };
                self.stores.reporter.push(Record::Event { role, event: event.clone() });
                // If this send were lost, the runtime could take another branch in its place.
                let machine = self.track.machine(network);
                if machine.may_crash || !self.track.progress.cursor.fallbacks(machine).is_empty() {
                    self.stores.reporter.mark_choice();
                }
                self.stores.channels.send(self.track, transition, payload, copies, self.env, &mut self.stores.reporter);
                self.track.pass(Some(event));
            }
            Some(Action::Output(value)) => self.emit(value),
            Some(Action::Stream(payload)) => {
                if is_live {
                    self.stores.reporter.stream(role, "", self.track.progress.streamed, Some(payload), self.env);
                }
                self.track.progress.streamed += 1;
            }
            Some(Action::Checkpoint { state, abandoned }) => {
                timers::abandon(self.track, self.instance, abandoned, &mut self.stores.reporter, &self.stores.calls);
                self.save(network, state);
            }
            Some(Action::LocalCheckpoint(state)) if self.track.is_nondeterministic() => self.save(network, state),
            Some(Action::LocalCheckpoint(state)) => {
                self.reconcile();
                if is_live && self.track.may_checkpoint(self.track.machine(network)) {
                    self.track.keep_local(state);
                }
            }
            Some(Action::Log { level, text }) => {
                if is_live && !*self.repeats_logs {
                    self.stores.reporter.log_for_worker(role, &level, text, self.env);
                }
            }
            Some(Action::Draw(drawn)) => {
                self.stores.calls.note_draw((self.track, self.instance), drawn, self.env, &mut self.stores.reporter);
            }
            Some(Action::Reading(memo)) => {
                let Stores { reporter, calls, .. } = &mut *self.stores;
                memos::accept((self.track, &mut self.instance.matcher), self.env, reporter, calls, *memo)?;
            }
            Some(Action::Note(mut note)) => {
                signals::note_rejection(self.track, &note, &mut self.stores.reporter, &mut self.stores.calls);
                if let Note::Expect { name, form, .. } = &*note {
                    self.stores.calls.note_form(name, form, self.env, &mut self.stores.reporter);
                }
                if let Note::Reply { held_for, .. } = &mut *note {
                    *held_for =
                        held_for.and(self.track.progress.position.checked_sub(1)).filter(|_| self.track.is_exposed);
                    if let Some(position) = *held_for {
                        self.stores.checkpointer.schedule.note_output(role, position);
                    }
                }
                signals::report(role, note, is_live, self.env, &mut self.stores.reporter);
            }
            Some(Action::Callback { key, name, public_url, link }) => {
                let Stores { reporter, calls, .. } = &mut *self.stores;
                signals::open_callback(
                    self.track,
                    (&key, name, public_url),
                    link.map(|it| *it),
                    self.env,
                    reporter,
                    calls,
                )?;
            }
            Some(Action::Done { .. }) | None => return Ok(false),
        }
        Ok(true)
    }

    fn emit(&mut self, output: Value) {
        let role = self.track.role;
        self.comparison().record_output(&output);
        self.stores.reporter.push_now(Record::Output { role, payload: output.payload });
        if self.env.spec.has_nondeterministic_role() {
            self.stores.checkpointer.schedule.note_output(role, self.track.progress.position);
        }
        self.track.progress.outputs += 1;
        self.track.pass(Some(Event::Output));
    }

    fn save(&mut self, network: &Network, state: Payload) {
        self.reconcile();
        let machine = self.track.machine(network);
        let was_requested = std::mem::take(&mut self.instance.checkpoint_requested);
        if !self.track.may_checkpoint(machine) {
            return;
        }
        if !self.env.borders.is_empty() && self.track.is_at_hidden_end() {
            self.track.keep_local(state.clone());
        }
        if self.track.recorded().is_some() {
            // An inherited instance's checkpoints are replayed from its transcript, and a nondeterministic role needs them.
            if self.track.is_nondeterministic() && self.instance.marks.is_some() {
                self.stores.checkpointer.keep_tentative(self.track, self.track.checkpoint(state));
            }
            return;
        }
        self.instance.matcher.pass_checkpoint();
        let is_awaited = self.stores.checkpointer.note_checkpoint(self.track.role) || self.instance.has_stopped();
        let node = self.track.progress.cursor.head(machine);
        self.instance.held = self.env.borders.iter().any(|border| machine.loops.get(border).copied() == node);
        if self.stores.checkpointer.has_stable_line {
            self.instance.held |= self.stores.checkpointer.is_leaving && self.track.is_nondeterministic();
            if self.track.is_nondeterministic() {
                self.stores.calls.note_choice();
            }
            self.instance.held |= self.instance.awaits_restart && self.env.borders.is_empty();
            self.stores.checkpointer.keep_tentative(self.track, self.track.checkpoint(state));
        } else if self.candidate.is_none() || was_requested || self.instance.held || is_awaited {
            let checkpoint = self.track.checkpoint(state);
            let candidate = Candidate::new(checkpoint, self.candidate.as_ref(), self.env.now);
            *self.candidate = Some(if is_awaited { candidate.urgent() } else { candidate });
        }
    }

    fn comparison(&mut self) -> Comparison<'_> {
        let Stores { reporter, calls, .. } = &mut *self.stores;
        Comparison { track: self.track, instance: self.instance, env: self.env, reporter, calls }
    }

    fn receiver(&mut self) -> Receiver<'_> {
        let Instance { receives, outbox, .. } = &mut *self.instance;
        let Stores { channels, reporter, .. } = &mut *self.stores;
        Receiver { env: self.env, track: self.track, receives, outbox, channels, reporter }
    }

    /// Answers one request of a live instance.
    fn deliver(&mut self, network: &Network, skipped_timers: &mut usize) -> bool {
        if (self.env.stop.is_some() || self.track.was_ended()) && !self.instance.is_cleaning_up() {
            return false;
        }
        let only = match self.instance.expects.clone() {
            None => None,
            // The engine sets the next expected answer once the queued one has been sent.
            Some(_) if self.instance.outbox.queued() > 0 => return false,
            Some(Expected::Request(request)) => Some(request),
            Some(Expected::Message { from, more }) => {
                return network.role(&from).is_some_and(|from| self.receiver().deliver_from(from, more));
            }
        };
        let is_race = self.instance.pending() > 1;
        let Stores { reporter, calls, inbox, .. } = &mut *self.stores;
        let is_delivered = inbox.deliver_signal(self.track, self.instance, self.env, reporter, calls)
            || timers::deliver(self.track, self.instance, (only, skipped_timers), self.env, reporter, calls, inbox)
            || (only.is_none() && self.receiver().deliver(is_race));
        *self.repeats_logs &= !is_delivered;
        is_delivered
    }

    /// See [`crate::supervisor::effects::unrecorded`].
    fn postpones_cancel(&self) -> bool {
        self.env.stop.is_some()
            && self.env.seeks_unrecorded.is_some()
            && self.instance.cancel == Cancel::NotSent
            && !self.instance.stop.is_sent()
            && self.instance.expects.is_none()
            && !self.track.is_exposed
            && !self.track.was_ended()
    }

    /// Cancels a live instance of a stopping session, once no step of it is open.
    fn cancel(&mut self) -> bool {
        let has_open_step = self.instance.runs_a_step()
            || (self.steps.has_open_attempts() && !self.instance.has_returned && !self.instance.is_idle());
        if self.env.stop.is_none() || self.instance.cancel != Cancel::NotSent || has_open_step {
            return false;
        }
        if stopping::applies(self.track, self.instance, self.env, &self.stores.calls)
            || stopping::awaits_edition(self.track, self.instance, self.env, &self.stores.calls)
            || self.instance.steps.iter().any(|step| self.steps.is_open(&step.attempt.key))
        {
            return false;
        }
        let is_new = |key: &str| self.stores.calls.call(self.track.role, key).is_none();
        let waiting = self.instance.steps.iter().find(|it| !it.is_readonly() && is_new(it.attempt.step()));
        if let Some(name) = waiting.map(|it| it.attempt.name.clone()) {
            abandonment::name_preempted((self.track, self.instance), &name, &mut self.stores.reporter);
        }
        self.send_cancel();
        self.stores.reporter.record(self.track, Event::Cancelled);
        self.stores.reporter.mark_choice();
        true
    }

    fn send_cancel(&mut self) {
        self.instance.send_cancel(self.env.stop.clone().unwrap_or_default(), self.track.progress.position);
    }
}
