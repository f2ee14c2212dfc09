//! Lets a role's steps run and records their outcomes.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_statemachine::apps::journal::{Attempt, Event, Record, StepOutcome, Verdict};
use rekindle_statemachine::apps::payload::{Payload, truncated};
use rekindle_statemachine::apps::rollback::Change;
use rekindle_statemachine::ids::EntryTime;
use rekindle_wire::frames::ToWorker;

use super::calls::{self, Admission};
use super::context::Context;
use super::instance::{Action, Cancel, FailedStep, Grant, Instance, Step};
use super::permits;
use super::reporter::Ticket;
use super::track::Track;

/// The state of a role's steps that outlives its instances.
#[derive(Debug)]
pub(super) struct StepLog {
    /// Attempts whose beginning is recorded and whose outcome is not.
    begun: Vec<OpenAttempt>,
    /// The keys of attempts whose process was killed because they outlasted their timeouts.
    timed_out: Vec<String>,
    /// The ticket that covers the record of the last outcome.
    recorded: Ticket,
}

#[derive(Debug)]
struct OpenAttempt {
    attempt: Attempt,
    /// False if no instance was ever told to run it.
    may_have_run: bool,
    /// An earlier instance began it.
    is_inherited: bool,
}

impl OpenAttempt {
    fn new(attempt: Attempt) -> Self {
        OpenAttempt { attempt, may_have_run: true, is_inherited: true }
    }
}

impl StepLog {
    pub(super) fn new(begun: Vec<Attempt>) -> Self {
        let begun = begun.into_iter().map(OpenAttempt::new).collect();
        StepLog { begun, timed_out: Vec::new(), recorded: Ticket::default() }
    }

    /// Drops the open attempts, because the runtime has ended the round in which they began.
    pub(super) fn forget_open_attempts(&mut self, role: RoleId, context: &mut Context) {
        self.timed_out.clear();
        for OpenAttempt { attempt: Attempt { name, .. }, .. } in self.begun.drain(..).filter(|begun| begun.may_have_run)
        {
            let text =
                format!("step `{name}` was interrupted, and the role does not return to it; its outcome is unknown");
            context.log(role, "warning", text);
        }
    }

    /// The name of an attempt that may have had its effect, and that the instance has not asked for.
    pub(super) fn unclaimed(&self, instance: &Instance) -> Option<&str> {
        let is_claimed = |begun: &OpenAttempt| instance.steps.iter().any(|step| step.attempt.key == begun.attempt.key);
        let mut inherited = self.begun.iter().filter(|begun| begun.is_inherited && begun.may_have_run);
        inherited.find(|begun| !is_claimed(begun)).map(|begun| begun.attempt.name.as_str())
    }

    /// Notes the running steps whose timeouts had passed at `due`. Returns the name of one.
    pub(super) fn time_out(&mut self, instance: &Instance, due: EntryTime) -> Option<String> {
        let deadline = |step: &Step| Some(step.granted?.time.0.saturating_add(step.timeout_ms?));
        let overdue = || instance.steps.iter().filter(|step| deadline(step).is_some_and(|at| at <= due.0));
        self.timed_out.extend(overdue().map(|step| step.attempt.key.clone()));
        overdue().next().map(|step| step.attempt.name.clone())
    }

    /// Removes the open attempts, which a rollback has displaced. Returns each with whether it may have run.
    pub(super) fn take_open_attempts(&mut self) -> Vec<(Attempt, bool)> {
        self.timed_out.clear();
        self.begun.drain(..).map(|begun| (begun.attempt, begun.may_have_run)).collect()
    }

    pub(super) fn has_begun(&self, step: &str) -> bool {
        self.begun.iter().any(|begun| begun.attempt.step() == step)
    }

    pub(super) fn has_open_attempts(&self) -> bool {
        !self.begun.is_empty()
    }

    pub(super) fn is_open(&self, key: &str) -> bool {
        self.begun.iter().any(|begun| begun.attempt.key == key)
    }

    /// Grants the requested steps. Of compensations, only the one with this `order` may run.
    pub(super) fn grant(
        &mut self,
        track: &mut Track,
        instance: &mut Instance,
        context: &mut Context,
        turn: Option<u64>,
    ) {
        // An attempt that was interrupted by a crash is resolved even in a stopping session: it may need to be compensated.
        let awaits_cancel = context.stop.is_some() && instance.cancel == Cancel::NotSent;
        // The role may be asking for the interrupted step under another key, which would repeat its effect.
        let awaits_claim = context.stop.is_none() && self.unclaimed(instance).is_some();
        let (mut at, mut requests) = (0, permits::Requests::default());
        while let Some(step) = instance.steps.get_mut(at) {
            at += 1;
            let begun = self.begun.iter().position(|begun| begun.attempt.key == step.attempt.key);
            let has_to_wait = begun.is_none() && (awaits_cancel || awaits_claim);
            if step.granted.is_some() || (step.compensates.is_some() && step.compensates != turn) || has_to_wait {
                continue;
            }
            if !permits::acquire(track.role, step, &mut requests, context) {
                continue;
            }
            let (execution, was_open) = match calls::admit(track, step, context) {
                Admission::Run { execution, was_open } => (execution, was_open),
                Admission::Blocked => return,
                Admission::Answer(outcome, change) => {
                    at -= 1;
                    let step = instance.steps.remove(at);
                    self.reuse((track, instance), context, &step, (*outcome, change));
                    continue;
                }
            };
            context.reporter.timeline.step_started(track, step, context.now);
            let (unknown, ticket) = match begun {
                Some(begun) => (std::mem::replace(&mut self.begun[begun].may_have_run, true), context.reporter.flush()),
                // A rollback has to know of every step that may have run.
                None if step.begin || track.is_exposed => {
                    self.begun.push(OpenAttempt { is_inherited: false, ..OpenAttempt::new(step.attempt.clone()) });
                    let record = Record::Begin { role: track.role, attempt: step.attempt.clone() };
                    (was_open, context.reporter.push_now(record))
                }
                None => (false, context.reporter.flush_choices()),
            };
            step.granted = Some(Grant { unknown, time: context.now });
            let timed_out = self.timed_out.contains(&step.attempt.key);
            let run = ToWorker::Run { request: step.request, unknown, timed_out, execution };
            instance.write_after(ticket, run, bytes::Bytes::new());
        }
    }

    /// Answers a step with a known outcome, without running it.
    fn reuse(
        &mut self,
        (track, instance): (&mut Track, &mut Instance),
        context: &mut Context,
        step: &Step,
        (outcome, change): (StepOutcome, Option<Change>),
    ) {
        context.steps += 1;
        let outcome = StepOutcome { order: context.steps, ..outcome };
        context.record(track, Event::Step(Box::new(outcome.clone())));
        if let Some(change) = change {
            context.change(change);
        }
        self.recorded = context.reporter.flush();
        self.answer(track, instance, step, outcome);
    }

    pub(super) fn complete(
        &mut self,
        (track, instance): (&mut Track, &mut Instance),
        context: &mut Context,
        request: u64,
        (verdict, value, error, preview): (Verdict, Payload, String, Option<String>),
    ) -> Result<(), String> {
        let running = instance.steps.iter().position(|step| step.request == request && step.granted.is_some());
        let step = instance.steps.remove(running.ok_or("it completed a step that it was not told to run")?);
        value.check("the outcome of a step").map_err(|refusal| refusal.to_string())?;
        if verdict != Verdict::Ok && step.streamed > 0 {
            context.stream(track.role, &step.attempt.key, 0, None);
        }
        self.begun.retain(|begun| begun.attempt.key != step.attempt.key);
        self.timed_out.retain(|key| *key != step.attempt.key);
        context.steps += 1;
        let (error, order, time) = (truncated(error), context.steps, context.now);
        // The step's own log lines come before the line about its outcome.
        while let Some(Action::Log { level, text }) =
            instance.actions.pop_front_if(|it| matches!(it, Action::Log { .. }))
        {
            context.log_for_worker(track.role, &level, text);
        }
        let Attempt { name, number, .. } = &step.attempt;
        if verdict != Verdict::Ok {
            context.log(track.role, "warning", format!("step `{name}` failed in attempt {number}: {error}"));
        } else if *number > 1 {
            context.log(track.role, "info", format!("step `{name}` succeeded in attempt {number}"));
        }
        let outcome = StepOutcome { attempt: step.attempt.clone(), verdict, value, error, order, time };
        context.reporter.timeline.step_ended(track, &step, &outcome, preview.as_deref());
        if instance.is_rolled_back {
            context.change(Change::Late { role: track.role, outcome });
            if Mutant::CompensationLost.is_injected() {
                context.change(Change::Forget { role: track.role, key: step.attempt.step().to_owned() });
            }
            context.reporter.flush();
            return Ok(());
        }
        context.record(track, Event::Step(Box::new(outcome.clone())));
        self.recorded = context.reporter.flush();
        self.answer(track, instance, &step, outcome);
        Ok(())
    }

    /// Sends an outcome to the instance once it is durable.
    pub(super) fn answer(&self, track: &mut Track, instance: &mut Instance, step: &Step, outcome: StepOutcome) {
        let StepOutcome { verdict, value: Payload { content_type, data }, order, time, .. } = outcome;
        if verdict != Verdict::Ok {
            instance.failed_steps.push(FailedStep { order, is_repeatable: verdict == Verdict::Error && !step.begin });
        }
        let (request, now) = (step.request, track.advance_clock(time));
        let header = ToWorker::Result { request, outcome: verdict, order, content_type, now };
        instance.write_after(self.recorded, header, data);
    }

    /// Gives up the running steps. The next instance is cancelled where it requests them.
    pub(super) fn interrupt(&mut self, role: RoleId, instance: &Instance, context: &mut Context) {
        self.abandon(role, instance, context);
        for Step { attempt, .. } in instance.steps.iter().filter(|step| step.granted.is_some()) {
            self.begun.retain(|begun| begun.attempt.key != attempt.key);
            let name = &attempt.name;
            let text = format!("step `{name}` was interrupted because the session is stopping; its outcome is unknown");
            context.log(role, "warning", text);
        }
    }

    /// Cleans up after the steps that were running when the instance ended.
    pub(super) fn abandon(&mut self, role: RoleId, instance: &Instance, context: &mut Context) {
        for step in &instance.steps {
            let Some(Grant { unknown, .. }) = step.granted else { continue };
            if step.streamed > 0 {
                context.stream(role, &step.attempt.key, 0, None);
            }
            if let Some(begun) = self.begun.iter_mut().find(|begun| begun.attempt.key == step.attempt.key) {
                begun.is_inherited = true;
                begun.may_have_run = unknown || !instance.withholds_run(step.request);
            }
        }
    }
}
