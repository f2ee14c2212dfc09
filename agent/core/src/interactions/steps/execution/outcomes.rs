//! Records the outcome of a step's attempt in the journal, and sends it to the role.

use rekindle_model::ids::EntryTime;
use rekindle_model::journal::{Attempt, Event, StepOutcome, Verdict};
use rekindle_model::limits;
use rekindle_model::printable::{excerpt, shell_word, with_flags};
use rekindle_model::rollback::Change;
use rekindle_model::values::payload::{Payload, truncated};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::ToWorker;
use rekindle_wire::outcomes::IN_DOUBT;

use super::StepLog;
use crate::interactions::instance::{Interest, Step, StepTag};
use crate::interactions::matching::forecasts;
use crate::interactions::steps::pipelining;
use crate::interactions::steps::verdicts::{self, Completion};
use crate::interactions::stopping::{abandonment, compensations};
use crate::interactions::{Action, CallLog, FailedStep, Instance};
use crate::journal::{Env, Reporter, Track, Violation};

impl StepLog {
    /// Answers a step with a known outcome, without running it.
    pub(super) fn reuse(
        &mut self,
        (track, instance): (&mut Track, &mut Instance),
        reporter: &mut Reporter,
        calls: &mut CallLog,
        step: &Step,
        (outcome, change): (StepOutcome, Option<Change>),
    ) {
        let outcome = StepOutcome { order: calls.next_order(), ..outcome };
        reporter.record(track, Event::Step(Box::new(outcome.clone())));
        if let Some(change) = change {
            calls.change(change, reporter);
        }
        self.recorded = reporter.flush();
        self.answer(track, instance, step, outcome);
    }

    pub(crate) fn complete(
        &mut self,
        (track, instance): (&mut Track, &mut Instance),
        env: &Env,
        reporter: &mut Reporter,
        calls: &mut CallLog,
        request: u64,
        Completion { facts, mut value, error, preview, seen_at }: Completion,
    ) -> Result<(), Violation> {
        let running = instance.steps.find(StepTag::Request(request)).filter(|at| instance.steps[*at].granted.is_some());
        let unknown = || Violation::Frame("it completed a step that it was not told to run".to_owned());
        let step = instance.steps.remove(running.ok_or_else(unknown)?);
        value.check("the outcome of a step")?;
        abandonment::note_delay((track, instance), &step, calls);
        if !instance.is_rolled_back {
            calls.check_supplied((track.role, &step.attempt), facts, &error)?;
        }
        let verdict = verdicts::of_attempt(&step, facts);
        // A report may end between two records, so a doubt precedes its outcome, and a success precedes the end of a doubt.
        let is_in_doubt =
            verdict != Verdict::Ok && calls.assess((track, &step), facts.1, instance.is_rolled_back, env, reporter);
        if is_in_doubt && facts.1.is_some_and(|miss| miss.settles_itself) && !value.content_type.is_empty() {
            value.content_type.push_str(IN_DOUBT);
        }
        if verdict == Verdict::Unknown && !instance.is_rolled_back {
            calls.ensure_call(track, &step, reporter);
        }
        if verdict != Verdict::Ok && step.streamed > 0 {
            reporter.stream(track.role, &step.attempt.key, 0, None, env);
        }
        self.begun.remove_key(&step.attempt.key, |_| true);
        self.timed_out.retain(|key| *key != step.attempt.key);
        let (error, order, time) = (truncated(error), calls.next_order(), seen_at.unwrap_or(env.real_time()));
        // The step's own log lines come before the line about its outcome.
        while let Some(Action::Log { level, text }) =
            instance.actions.pop_front_if(|it| matches!(it, Action::Log { .. }))
        {
            reporter.log_for_worker(track.role, &level, text, env);
        }
        let renumbered = self.renumbered(track.role, &step.attempt);
        let Attempt { name, number, .. } = renumbered.as_ref().unwrap_or(&step.attempt);
        if verdict != Verdict::Ok {
            reporter.log(track.role, "warning", format!("step `{name}` failed in attempt {number}: {error}"), env);
        } else if *number > 1 {
            reporter.log(track.role, "info", format!("step `{name}` succeeded in attempt {number}"), env);
        }
        let outcome = StepOutcome { attempt: step.attempt.clone(), verdict, value, error, order, time };
        let started = step.started.map(|at| EntryTime(at.0.saturating_add(env.lag_ms)));
        let shown = renumbered.map(|attempt| StepOutcome { attempt, ..outcome.clone() });
        reporter.timeline.step_ended(track, started, shown.as_ref().unwrap_or(&outcome), preview.as_deref());
        if instance.is_rolled_back {
            let leftover = calls
                .last_displaced(track.role, step.attempt.step())
                .filter(|(_, it)| it.open.is_some() || it.is_in_doubt());
            if let Some(id) = leftover.map(|(id, _)| id.clone()) {
                calls.complete(track.role, &id, outcome, reporter);
                if verdict == Verdict::Ok {
                    calls.set_unclear((track.role, step.attempt.step()), true, false, env, reporter);
                }
                if Mutant::CompensationLost.is_injected() {
                    calls.change(Change::Forget { role: track.role, key: id }, reporter);
                }
            }
            return Ok(());
        }
        reporter.record(track, Event::Step(Box::new(outcome.clone())));
        if verdict == Verdict::Ok {
            calls.set_doubt(track.role, step.attempt.step(), None, env, reporter);
            calls.set_unclear((track.role, step.attempt.step()), false, false, env, reporter);
            calls.list_if_surplus(track.role, step.attempt.step(), env, reporter);
            abandonment::note_success((track, instance), step.attempt.step(), env, reporter, calls);
        }
        let is_awaited = step.interest == Interest::Awaited && (env.stop.is_none() || instance.knows_stop());
        if verdict != Verdict::Ok
            && is_awaited
            && facts.1.is_some_and(|miss| miss.pause || (miss.retry && step.sequel.pauses))
        {
            calls.pause.get_or_insert_with(|| exhausted(track.role, shown.as_ref().unwrap_or(&outcome), env));
        }
        if !(pipelining::is_seen_early(track, &step, &outcome, env) && reporter.mark_early(env.now)) {
            self.recorded = reporter.flush();
        }
        if seen_at.is_some() {
            reporter.mark_choice();
            track.advance_clock(time);
        } else {
            self.answer(track, instance, &step, outcome);
        }
        Ok(())
    }

    /// Answers the step that has this recorded outcome. Returns false if the instance has not requested it.
    pub(crate) fn repeat(
        &self,
        (track, instance): (&mut Track, &mut Instance),
        env: &Env,
        outcome: StepOutcome,
    ) -> bool {
        let at = instance.steps.with_key(&outcome.attempt.key).next().map(|(at, _)| at);
        let Some(step) = at.map(|at| instance.steps.remove(at)) else { return false };
        track.advance_clock(outcome.time);
        if step.may_run_ahead(env) {
            forecasts::send(track, instance, step.request, self.recorded);
        }
        self.answer(track, instance, &step, outcome);
        true
    }

    /// Sends an outcome to the instance once it is durable.
    pub(crate) fn answer(&self, track: &mut Track, instance: &mut Instance, step: &Step, outcome: StepOutcome) {
        let StepOutcome { verdict, value: Payload { content_type, data }, order, time, .. } = outcome;
        if verdict != Verdict::Ok && step.interest == Interest::Awaited {
            instance.failed_steps.push(FailedStep { order, is_repeatable: verdict == Verdict::Error && !step.begin });
        }
        match verdict {
            Verdict::Unknown => _ = instance.unknown_steps.insert(step.attempt.step().to_owned()),
            // The attempt has never run.
            Verdict::Error if content_type.is_empty() => {}
            Verdict::Ok | Verdict::Error => _ = instance.unknown_steps.remove(step.attempt.step()),
        }
        let (request, assigned, now) = (step.request, step.assigned.clone(), track.advance_clock(time));
        let backoff_ms = if verdict == Verdict::Ok { 0 } else { step.sequel.wait_ms };
        let header = ToWorker::Result { request, assigned, outcome: verdict, order, content_type, now, backoff_ms };
        instance.outbox.write_after(self.recorded, header, data);
        if verdict == Verdict::Ok && step.compensates.is_some() {
            compensations::proceed(instance);
        }
    }
}

/// Why a session pauses inside a step that has used up its attempts.
fn exhausted(role: RoleId, StepOutcome { attempt, error, .. }: &StepOutcome, env: &Env) -> String {
    let (id, role, key) = (env.id_for_shell(), env.network.role_name(role), shell_word(attempt.step()));
    format!(
        "step `{}` of role `{role}` has used up its attempts, and its caller is still waiting: {}\n\
         hint: `rekindle session resume {id}` tries again, and `rekindle session repair {}` \
         supplies its result",
        attempt.name,
        excerpt(error, limits::PREVIEW_BYTES),
        with_flags(&id, &format!("--role {} --step {key} --result JSON", shell_word(role)))
    )
}
