//! Runs one instance of a role against the protocol and the role's journal.

use rekindle_protocol::image::Direction;
use rekindle_protocol::network::{Network, Transition, declared_name};
use rekindle_statemachine::apps::journal::{Checkpoint, ChildOutcome, Event, FiredTimer, Progress, Record};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::{Payload, truncated};
use rekindle_statemachine::printable::excerpt;
use rekindle_wire::frames::ToWorker;

use super::checkpoints::{Candidate, MAX_IMMEDIATE_BYTES};
use super::context::{CheckpointDemand, Context};
use super::instance::{Action, Cancel, Cause, Instance, Sleep};
use super::receives::{Receiver, request_for};
use super::steps::StepLog;
use super::track::{Track, describe};
use super::{branches, calls, digests, prompts, signals};
use crate::handover::Expected;

const NONDETERMINISM_HINT: &str = "use ctx.now(), ctx.random and ctx.uuid(), and put other inputs in steps";

/// How the instance broke the protocol or differs from its journal, as the end of a sentence about the role.
pub(super) type Violation = String;

pub(super) struct Runner<'a> {
    pub(super) track: &'a mut Track,
    pub(super) instance: &'a mut Instance,
    pub(super) steps: &'a mut StepLog,
    pub(super) repeats_logs: &'a mut bool,
    pub(super) candidate: &'a mut Option<Candidate>,
    pub(super) context: &'a mut Context,
}

/// The state in which [`Runner::run`] left the instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RunOutcome {
    Blocked,
    Done { compensations: bool },
}

impl Runner<'_> {
    /// Advances the instance until it is blocked or has ended. `turn` is the `order` of the compensation that may run.
    pub(super) fn run(&mut self, turn: Option<u64>) -> Result<RunOutcome, Violation> {
        let network = &self.context.network.clone();
        while !self.instance.held {
            self.drop_late_actions();
            self.retract_stream();
            prompts::queue(self.track, self.instance, self.context);
            let moved = match self.instance.actions.front() {
                Some(action) if action.is_unrecorded() => self.act(network)?,
                Some(Action::Done { .. }) if self.may_return() => return self.finish(network),
                _ if self.track.recorded().is_some() => self.replay(network)?,
                Some(_) => self.act(network)?,
                None => self.cancel() || self.answer(network),
            };
            if !moved {
                break;
            }
        }
        let is_muted = self.instance.held
            || self.instance.awaits_provider
            || self.instance.has_stopped()
            || (self.track.was_ended() && self.context.stop.is_none());
        if self.track.recorded().is_none() && !is_muted {
            if self.instance.evacuation_deadline().is_none() {
                self.steps.grant(self.track, self.instance, self.context, turn);
                *self.repeats_logs &= !self.instance.runs_a_step();
            }
            self.register_timers();
            self.check_claims()?;
        }
        Ok(RunOutcome::Blocked)
    }

    fn answer(&mut self, network: &Network) -> bool {
        self.admit_children();
        !self.instance.has_stopped() && self.deliver(network)
    }

    /// Detects an idle instance that requests a new step instead of an interrupted one. It will not request the interrupted step any more,
    /// and must not run another in its place.
    fn check_claims(&self) -> Result<(), Violation> {
        let is_settled = self.instance.is_idle() && !self.instance.is_out_of_credit() && self.context.stop.is_none();
        let new = self.instance.steps.iter().find(|step| is_settled && !self.steps.is_open(&step.attempt.key));
        match new.and_then(|new| Some((&new.attempt.name, self.steps.unclaimed(self.instance)?))) {
            Some((new, open)) => Err(format!(
                "its replay differs: step `{open}` was interrupted and may have had its effect, but the role does not \
                 return to that call and requests a new step `{new}`; {NONDETERMINISM_HINT}"
            )),
            None => Ok(()),
        }
    }

    /// Performs the actions of an instance that is gone, and answers none of its requests.
    pub(super) fn drain(&mut self) -> Result<RunOutcome, Violation> {
        let network = &self.context.network.clone();
        loop {
            self.drop_late_actions();
            let moved = match (self.track.recorded(), self.instance.actions.front()) {
                (None, Some(Action::Done { .. })) => return self.finish(network),
                (recorded, Some(action)) if recorded.is_none() || action.is_unrecorded() => self.act(network)?,
                (Some(Event::Sent { .. } | Event::Output), Some(_)) | (Some(Event::Taken(_)), _) => {
                    self.replay(network)?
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
            self.context.stream(self.track.role, "", self.track.progress.streamed, None);
        }
    }

    fn admit_children(&mut self) {
        let is_recorded = self.context.has_extensions;
        for Sleep { key, cause, .. } in self.instance.sleeps.iter_mut().filter(|_| is_recorded) {
            if let Some(Cause::Child(request, _)) = cause {
                let key = if request.detached { key.strip_suffix("/started").unwrap_or(key) } else { key };
                calls::admit_child(self.track, key, request, self.context);
            }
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

    fn finish(&mut self, network: &Network) -> Result<RunOutcome, Violation> {
        let Some(Action::Done { result, compensations, error }) = self.instance.actions.pop_front() else {
            return Ok(RunOutcome::Blocked);
        };
        let counts = !self.track.was_ended();
        let is_result = counts && self.track.role == self.context.spec.result_role_in(network);
        let is_at_end =
            self.track.progress.cursor.is_final(self.track.machine(network)) || self.context.is_stranded(self.track);
        let error = error.filter(|_| counts);
        let error = error.or_else(|| result.check("its result").err().filter(|_| is_result).map(|it| it.to_string()));
        if let Some(error) = error {
            self.context.fail(truncated(format!("role `{}` failed: {error}", network.role_name(self.track.role))));
        } else if self.context.stop.is_none() && !is_at_end {
            return Err(format!("it returned, but the protocol requires it to {}", self.track.expected(network)));
        } else if is_result {
            self.context.result = result.clone();
        }
        // The return of a nondeterministic role counts as a checkpoint, unless the result needs the blob store, where it would not outlive
        // that checkpoint.
        let state = if is_result { result } else { Payload::default() };
        let is_final = self.track.is_nondeterministic() && self.context.stop.is_none() && counts && !compensations;
        if is_final && state.size() <= limits::INLINE_BYTES {
            let progress = Progress { down: true, ..self.track.progress.clone() };
            self.context.keep_tentative(self.track, Checkpoint { progress, state });
        }
        let abandoned = std::mem::take(&mut self.instance.sleeps);
        self.drop_timers(abandoned);
        self.instance.forget_requests();
        Ok(RunOutcome::Done { compensations: compensations && self.instance.cancel != Cancel::Confirmed })
    }

    /// Performs the next action, which is not a recorded one.
    fn act(&mut self, network: &Network) -> Result<bool, Violation> {
        let role = self.track.role;
        let is_live = self.track.recorded().is_none();
        let action = self.instance.actions.pop_front();
        *self.repeats_logs &= action.as_ref().is_none_or(Action::is_unrecorded);
        if let (Some(Action::Checkpoint { .. } | Action::LocalCheckpoint(_)), Some(marks)) =
            (&action, &mut self.instance.marks)
        {
            marks.note_checkpoint(self.track, self.context);
        }
        match action {
            Some(Action::Send { to, label, payload, digest, copies, .. }) => {
                let (edge, transition) = self.transition(network, &to, &label)?;
                if self.context.spec.durable_messages {
                    payload.check("a durable message").map_err(|refusal| refusal.to_string())?;
                }
                let to = transition.edge.action.peer;
                if self.instance.checkpoint_requested && payload.size() > MAX_IMMEDIATE_BYTES {
                    self.context.needs.entry(to).or_insert(CheckpointDemand::Expected);
                }
                let event = Event::Sent { to, edge, digest };
                self.context.reporter.push(Record::Event { role, event: event.clone() });
                // If this send were lost, the runtime could take another branch in its place.
                let machine = self.track.machine(network);
                if machine.may_crash || !self.track.progress.cursor.fallbacks(machine).is_empty() {
                    self.context.reporter.mark_choice();
                }
                self.context.send(self.track, network, transition, payload, copies);
                self.track.pass(Some(event));
            }
            Some(Action::Output(payload)) => {
                self.context.reporter.push_now(Record::Output { role, payload });
                if self.context.spec.has_nondeterministic_role() {
                    self.context.rollback.schedule.note_output(role, self.track.progress.position);
                }
                self.track.progress.outputs += 1;
                self.track.pass(Some(Event::Output));
            }
            Some(Action::Stream(payload)) => {
                if is_live {
                    self.context.stream(role, "", self.track.progress.streamed, Some(payload));
                }
                self.track.progress.streamed += 1;
            }
            Some(Action::Checkpoint { state, abandoned }) => {
                self.drop_timers(abandoned);
                self.save(network, state);
            }
            Some(Action::LocalCheckpoint(state)) if self.track.is_nondeterministic() => self.save(network, state),
            Some(Action::LocalCheckpoint(state)) => {
                if is_live && self.track.may_checkpoint(self.track.machine(network)) {
                    self.track.keep_local(state);
                }
            }
            Some(Action::Log { level, text }) => {
                if is_live && !*self.repeats_logs {
                    self.context.log_for_worker(role, &level, text);
                }
            }
            Some(Action::Note(note)) => signals::report(self.context, self.track, note, is_live),
            Some(Action::Done { .. }) | None => return Ok(false),
        }
        Ok(true)
    }

    fn save(&mut self, network: &Network, state: Payload) {
        let (machine, context) = (self.track.machine(network), &*self.context);
        let was_requested = std::mem::take(&mut self.instance.checkpoint_requested);
        if !self.track.may_checkpoint(machine) {
            return;
        }
        if !context.borders.is_empty() && self.track.is_at_hidden_end() {
            self.track.keep_local(state.clone());
        }
        if self.track.recorded().is_some() {
            // An inherited instance's checkpoints are replayed from its transcript, and a nondeterministic role needs them.
            if self.track.is_nondeterministic() && self.instance.marks.is_some() {
                self.context.keep_tentative(self.track, Checkpoint { progress: self.track.progress.clone(), state });
            }
            return;
        }
        let node = self.track.progress.cursor.head(machine);
        self.instance.held = context.borders.iter().any(|border| machine.loops.get(border).copied() == node);
        if context.rollback.has_stable_line {
            self.instance.held |= context.rollback.is_leaving && self.track.is_nondeterministic();
            self.instance.held |= self.instance.awaits_restart && context.borders.is_empty();
            self.context.keep_tentative(self.track, Checkpoint { progress: self.track.progress.clone(), state });
        } else if self.candidate.is_none() || was_requested || self.instance.held || self.instance.has_stopped() {
            let checkpoint = Checkpoint { progress: self.track.progress.clone(), state };
            let candidate = Candidate::new(checkpoint, self.candidate.as_ref(), context.now);
            *self.candidate = Some(if self.instance.has_stopped() { candidate.urgent() } else { candidate });
        }
    }

    /// The monitor's check of a send. Returns the transition with its number among those with that peer.
    fn transition<'n>(&self, network: &'n Network, to: &str, label: &str) -> Result<(u16, Transition<'n>), Violation> {
        let fits = |(_, it): &(u16, Transition<'_>)| {
            it.edge.action.direction == Direction::Send && it.edge.action.label == label
        };
        let allowed =
            |peer| (0..).zip(self.track.progress.cursor.transitions_with(self.track.machine(network), peer)).find(fits);
        network.role(to).and_then(allowed).ok_or_else(|| {
            let (label, to) = (excerpt(label, limits::NAME_BYTES), excerpt(to, limits::NAME_BYTES));
            let family = network.family(declared_name(&to)).filter(|_| network.role(&to).is_none());
            let reason = match family.map(|family| (&family.name, family.members.len())) {
                Some((name, size)) => format!("the members of that family are `{name}[1]` to `{name}[{size}]`"),
                None => format!("the protocol requires it to {}", self.track.expected(network)),
            };
            format!("it sent `{label}` to `{to}`, but {reason}")
        })
    }

    /// Replays the next recorded event, if the instance has reached it.
    fn replay(&mut self, network: &Network) -> Result<bool, Violation> {
        let Some(event) = self.track.recorded().cloned() else { return Ok(false) };
        let queued = self.instance.queued();
        let repeated = match (event, self.instance.actions.front()) {
            (
                Event::Sent { to: peer, edge, digest: recorded },
                Some(Action::Send { to, label, payload, digest, copies, place }),
            ) => {
                let (number, transition) = self.transition(network, to, label)?;
                if (transition.edge.action.peer, number) != (peer, edge) {
                    return Err(self.divergence(network));
                }
                if !digests::is_same(payload, *digest, recorded) {
                    let at = place.as_ref().map(|it| format!(" at {}", excerpt(it, limits::NAME_BYTES)));
                    return Err(format!(
                        "its replay differs{}: `{label}` to `{to}` has another payload than before; {NONDETERMINISM_HINT}",
                        at.unwrap_or_default()
                    ));
                }
                self.context.send(self.track, network, transition, payload.clone(), *copies);
                self.instance.actions.pop_front().is_some()
            }
            (Event::Output, Some(Action::Output(_))) => {
                self.track.progress.outputs += 1;
                self.instance.actions.pop_front().is_some()
            }
            (Event::Sent { .. } | Event::Output, Some(_)) => return Err(self.divergence(network)),
            (Event::Sent { .. } | Event::Output, _) => false,
            (Event::Signal(signal), _) => signals::hand_over(self.track, self.instance, &signal),
            (Event::Received { from, more }, _) => self.receiver(network).repeat(from, more),
            (Event::Taken(taken), _) => {
                branches::perform(self.track, network, self.context, &taken);
                true
            }
            (Event::Step(outcome), _) => {
                let at = self.instance.steps.iter().position(|step| step.attempt.key == outcome.attempt.key);
                let step = at.map(|at| self.instance.steps.remove(at));
                step.map(|step| self.steps.answer(self.track, self.instance, &step, *outcome)).is_some()
            }
            // The recorded run may not have checkpointed where this one abandoned the timer.
            (Event::Fired(timer), _) => self.fire(&timer) || self.instance.abandoned.contains(&timer.key),
            (Event::Cancelled, _) => {
                self.send_cancel();
                true
            }
        };
        if repeated {
            self.track.pass(None);
            // The role may fail in every round. Then the checkpoint that follows this answer is its last chance to save for a resize.
            if !self.context.borders.is_empty() && self.instance.queued() > queued && self.track.approaches_hidden_end()
            {
                self.instance.write_ahead(queued, ToWorker::Due { stop: false });
            }
        } else if matches!(self.instance.actions.front(), Some(Action::Done { .. })) || self.is_stuck_in_replay() {
            return Err(self.divergence(network));
        }
        Ok(repeated)
    }

    /// Whether the instance is idle and so will never reach its next recorded event. Waiting for a sender that is also replaying does not
    /// count.
    fn is_stuck_in_replay(&self) -> bool {
        let awaits_sender = match self.track.recorded() {
            Some(Event::Received { from, .. }) => request_for(self.instance, &self.context.network, *from).is_some(),
            _ => false,
        };
        self.instance.is_idle() && !awaits_sender && !self.instance.is_out_of_credit()
    }

    fn divergence(&self, network: &Network) -> Violation {
        let before = match self.track.recorded() {
            Some(Event::Sent { to, edge, .. }) => {
                let mut transitions = self.track.progress.cursor.transitions_with(self.track.machine(network), *to);
                transitions.nth(usize::from(*edge)).map(|it| describe(network, it.edge)).unwrap_or_default()
            }
            Some(Event::Received { from, .. }) => format!("receive from `{}`", network.role_name(*from)),
            Some(Event::Step(outcome)) => format!("run step `{}`", outcome.attempt.name),
            Some(Event::Fired(timer)) if timer.outcome.is_some() => "call a child session".to_owned(),
            Some(Event::Fired(timer)) => format!("wait for the timer `{}`", timer.key),
            Some(Event::Output) => "emit an output".to_owned(),
            Some(Event::Signal(signal)) => format!("wait for the signal `{}`", signal.name()),
            Some(Event::Cancelled | Event::Taken(_)) | None => "stop".to_owned(),
        };
        let instead = match (self.instance.actions.front(), self.instance.steps.first()) {
            (Some(Action::Send { to, label, .. }), _) => format!("sends `{label}` to `{to}`"),
            (Some(Action::Output(_)), _) => "emits an output".to_owned(),
            (Some(_), _) => "returns".to_owned(),
            (None, Some(step)) => format!("runs step `{}`", step.attempt.name),
            (None, None) if self.instance.sleeps.is_empty() => "receives".to_owned(),
            (None, None) => match self.instance.sleeps.iter().find_map(|sleep| sleep.listen.as_ref()) {
                Some(listen) => format!("waits for the signal `{}`", listen.listener.label()),
                None => "sleeps".to_owned(),
            },
        };
        let position = self.track.progress.position + 1;
        format!("its replay differs at event {position}: it has to {before}, but it {instead}; {NONDETERMINISM_HINT}")
    }

    fn receiver<'r>(&'r mut self, network: &'r Network) -> Receiver<'r> {
        Receiver { network, track: self.track, instance: self.instance, context: self.context }
    }

    fn fire(&mut self, timer: &FiredTimer) -> bool {
        let Some(at) = self.instance.sleeps.iter().position(|sleep| sleep.key == timer.key) else { return false };
        let (request, now) = (self.instance.sleeps.remove(at).request, self.track.advance_clock(timer.time));
        match timer.outcome.as_deref().cloned() {
            None => self.instance.write(ToWorker::Fired { request, now }),
            Some(ChildOutcome { id, status, reason, result: Payload { content_type, data } }) => {
                let header =
                    ToWorker::Child { request, id: id.0, status: status.name().to_owned(), reason, content_type, now };
                self.instance.write_after(<_>::default(), header, data);
            }
        }
        true
    }

    /// Answers one request of a live instance.
    fn deliver(&mut self, network: &Network) -> bool {
        if (self.context.stop.is_some() || self.track.was_ended()) && self.instance.cancel != Cancel::Confirmed {
            return false;
        }
        let only = match self.instance.expects.clone() {
            None => None,
            // The engine sets the next expected answer once the queued one has been sent.
            Some(_) if self.instance.queued() > 0 => return false,
            Some(Expected::Request(request)) => Some(request),
            Some(Expected::Message { from, more }) => {
                return network.role(&from).is_some_and(|from| self.receiver(network).deliver_from(from, more));
            }
        };
        if signals::deliver(self.track, self.instance, self.context) {
            *self.repeats_logs = false;
            return true;
        }
        let (role, is_race) = (self.track.role, self.instance.pending() > 1);
        let is_asked = |timer: &FiredTimer| {
            self.instance.sleeps.iter().any(|it| it.key == timer.key && only.is_none_or(|only| only == it.request))
                && !calls::is_of_dropped_child(timer, self.context)
        };
        let Some(at) = self.context.fired.iter().position(|(its, timer)| *its == role && is_asked(timer)) else {
            let is_delivered = only.is_none() && self.receiver(network).deliver();
            *self.repeats_logs &= !is_delivered;
            return is_delivered;
        };
        *self.repeats_logs = false;
        let (_, timer) = self.context.fired.remove(at);
        // Without its record, a signal that arrives later could take the place of the timeout.
        let is_race = is_race || self.instance.sleeps.iter().any(|sleep| sleep.listen.is_some());
        self.fire(&timer);
        self.context.record(self.track, Event::Fired(Box::new(timer)));
        if is_race {
            self.context.reporter.mark_choice();
        }
        true
    }

    /// Cancels a live instance of a stopping session, once no step of it is open.
    fn cancel(&mut self) -> bool {
        let has_open_step = self.instance.runs_a_step()
            || (self.steps.has_open_attempts() && !self.instance.has_returned && !self.instance.is_idle());
        if self.context.stop.is_none() || self.instance.cancel != Cancel::NotSent || has_open_step {
            return false;
        }
        if self.instance.steps.iter().any(|step| self.steps.is_open(&step.attempt.key)) {
            return false;
        }
        self.send_cancel();
        self.context.record(self.track, Event::Cancelled);
        self.context.reporter.mark_choice();
        true
    }

    fn send_cancel(&mut self) {
        self.instance.send_cancel(self.context.stop.clone().unwrap_or_default());
    }

    fn register_timers(&mut self) {
        let role = self.track.role;
        for sleep in &mut self.instance.sleeps {
            let Some(cause) = sleep.cause.take() else { continue };
            if sleep.is_child && self.context.requested.contains(&(role, sleep.key.clone())) {
                continue;
            }
            let record = match cause {
                Cause::Timer { duration_ms } => Record::SetTimer { role, key: sleep.key.clone(), duration_ms },
                Cause::Signal(note) => Record::Note { role, note },
                Cause::Child(request, None) => Record::Child { role, request },
                Cause::Child(request, Some(context)) => {
                    let id = request.id.clone();
                    self.context.reporter.push(Record::Child { role, request });
                    Record::ChildTrace { id, context }
                }
            };
            self.context.reporter.push_now(record);
        }
    }

    /// Drops timers that the role has stopped waiting for.
    fn drop_timers(&mut self, abandoned: Vec<Sleep>) {
        for sleep in abandoned {
            if self.track.recorded().is_some() {
                self.instance.abandoned.push(sleep.key.clone());
            }
            self.context.reporter.push(Record::DropTimer { role: self.track.role, key: sleep.key });
        }
    }
}
