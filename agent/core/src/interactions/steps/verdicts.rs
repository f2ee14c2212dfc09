//! Classifies a step's attempt as succeeded, failed or *in doubt*, and records in the ledger which steps may have acted without
//! returning a result.

use std::collections::BTreeSet;

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::{Decision, Doubt, DoubtNote, LeftoverId, OfferState, UnclearStep};
use rekindle_model::journal::{Attempt, Event, StepOutcome, Verdict};
use rekindle_model::session::steps::Reruns;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_wire::outcomes::{Cause, Lookup};

use super::grades::{Grade, Graded};
use crate::interactions::instance::Step;
use crate::interactions::ledger::describe;
use crate::interactions::{CallLog, Instance};
use crate::journal::{Env, Reporter, Track};

/// The `outcome` and the `failure` of a `complete` frame.
pub(crate) type Reported = (Verdict, Option<Graded>);

/// What a `complete` frame says about an attempt.
pub(crate) struct Completion {
    pub(crate) facts: Reported,
    pub(crate) value: Payload,
    pub(crate) error: String,
    pub(crate) preview: Option<String>,
    /// Set if the role has continued without waiting for an answer.
    pub(crate) seen_at: Option<EntryTime>,
}

/// The verdict that the role sees. After [`Verdict::Unknown`], its next attempt asks the lookup first.
pub(crate) fn of_attempt(step: &Step, reported: Reported) -> Verdict {
    match reported {
        (Verdict::Error | Verdict::Unknown, Some(miss)) => {
            let is_idempotent = step.is_idempotent();
            match (miss.cause, miss.lookup) {
                (Cause::Interrupted, _) | (_, Some(Lookup::Failed)) => Verdict::Unknown,
                (Cause::Unstorable, _) => Verdict::Error,
                (_, Some(_)) if miss.grade == Grade::Lost && !is_idempotent => Verdict::Unknown,
                _ => Verdict::Error,
            }
        }
        // Release 0.4 calls it a failure when it gives up an attempt of a stopping session. Under a limit, a timeout straggles too.
        (Verdict::Error, None) if step.is_straggling && (step.limited.is_none() || step.timeout_ms.is_none()) => {
            Verdict::Unknown
        }
        (verdict, _) => verdict,
    }
}

/// What an instance that settles a step has established. [`Verdict::Error`] means that the step has had no effect.
pub(crate) fn of_settlement(reported: Reported) -> Verdict {
    match reported {
        (verdict @ Verdict::Ok, _) | (verdict, None) => verdict,
        (_, Some(miss)) if miss.lookup == Some(Lookup::Empty) || miss.is_final_refusal() => Verdict::Error,
        _ => Verdict::Unknown,
    }
}

/// The doubt after the attempt with this number. A worker that reports no facts leaves none, as in its release.
///
/// A later error says nothing about an earlier lost attempt, so that doubt stays. Only a `TerminalError` without a status ends it.
fn doubt_after(miss: Option<Graded>, was_unknown: bool, step: &Step, env: &Env) -> Option<Doubt> {
    let (miss, number) = (miss.filter(|miss| !miss.is_final_refusal() || miss.status.is_some())?, step.attempt.number);
    let stays_unknown = match miss.lookup {
        Some(Lookup::Failed) => true,
        Some(Lookup::Empty) => false,
        Some(Lookup::Unused) | None => was_unknown,
    };
    match miss.grade {
        _ if stays_unknown => Some(Doubt::Unknown(number)),
        Grade::Lost => Some(Doubt::Unknown(number)),
        Grade::Refused | Grade::Unclear if env.rules.grades => {
            (miss.retry || keeps_unsent_key(step, miss)).then_some(Doubt::Failed(number))
        }
        Grade::Refused | Grade::Unclear | Grade::Ungraded => miss.retry.then_some(Doubt::Raised(number)),
    }
}

/// Whether an equal call keeps the step's key although the step is not in doubt.
pub(crate) fn keeps_unsent_key(step: &Step, miss: Graded) -> bool {
    miss.grade == Grade::Unclear && miss.unsent && step.is_idempotent()
}

impl CallLog {
    /// Records what a failed attempt leaves. `is_displaced` is set if a cut has passed the attempt while it ran.
    /// Returns whether the step is in doubt.
    pub(crate) fn assess(
        &mut self,
        (track, step): (&Track, &Step),
        miss: Option<Graded>,
        is_displaced: bool,
        env: &Env,
        reporter: &mut Reporter,
    ) -> bool {
        let (role, key) = (track.role, step.attempt.step());
        let was_interrupted = step.granted.is_some_and(|grant| grant.unknown);
        let after = |was_unknown: bool| doubt_after(miss, was_unknown || was_interrupted, step, env);
        let is_unclear = miss.is_some_and(|miss| miss.grade == Grade::Unclear) && !step.is_readonly();
        let doubt = if is_displaced && self.call(role, key).is_none() {
            let Some((id, leftover)) = self.last_displaced(role, key).filter(|(_, it)| it.call.is_effect()) else {
                return false;
            };
            let id = id.clone();
            let doubt = after(leftover.call.is_unknown());
            if doubt != leftover.call.doubt {
                let note = DoubtNote::Leftover { id: id.clone(), doubt };
                self.decide(Decision::Assess { role, note }, env, reporter);
            }
            if let Some(miss) = miss {
                self.assess_offer_of_leftover((role, id), step, miss, env, reporter);
            }
            doubt
        } else {
            let doubt = after(self.call(role, key).is_some_and(Call::is_unknown));
            if doubt.is_some() || is_unclear {
                self.ensure_call(track, step, reporter);
            }
            self.set_doubt(role, key, doubt, env, reporter);
            if let Some(miss) = miss {
                self.assess_offer(role, step, miss, env, reporter);
            }
            doubt
        };
        let is_unknown = matches!(doubt, Some(Doubt::Unknown(_)));
        if is_unknown || is_unclear {
            self.set_unclear((role, key), is_displaced, !is_unknown, env, reporter);
        }
        is_unknown || matches!(doubt, Some(Doubt::Raised(_)))
    }

    /// Records that a step has become unclear, or that a success or a doubt has ended that.
    pub(crate) fn set_unclear(
        &mut self,
        (role, key): (RoleId, &str),
        is_displaced: bool,
        is_unclear: bool,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        let leftover = || self.last_displaced(role, key).filter(|_| is_displaced).map(|(_, it)| &it.call);
        let Some(call) = self.call(role, key).or_else(leftover).filter(|call| call.is_effect()) else { return };
        if self.state.effects_of(role).is_some_and(|effects| effects.is_unclear(|| call.id(key))) != is_unclear {
            let (name, arguments) = (call.name.clone(), call.shown.clone());
            let step =
                is_unclear.then(|| Box::new(UnclearStep { key: key.to_owned(), name, arguments, is_passed: false }));
            self.decide(Decision::Unclear { role, id: call.id(key), step }, env, reporter);
        }
    }

    /// The settlement of a leftover also accounts for its earlier attempts.
    pub(crate) fn settle_unclear(&mut self, (role, id): (RoleId, &str), env: &Env, reporter: &mut Reporter) {
        if self.state.effects_of(role).is_some_and(|effects| effects.is_unclear(|| id.to_owned())) {
            self.decide(Decision::Unclear { role, id: id.to_owned(), step: None }, env, reporter);
        }
    }

    /// The failure that answers a retry which the step had used up before a rollback. A claim answers only its first attempt.
    pub(crate) fn spent_retry(&self, track: &Track, attempt: &Attempt) -> Option<StepOutcome> {
        let call = self.call(track.role, attempt.step()).filter(|it| attempt.number > 1 && !it.is_idempotent())?;
        call.failed_attempt().filter(|last| call.has_claimed_outcome() && attempt.number <= *last)?;
        let failure =
            track.events().iter().filter_map(Event::outcome).rfind(|it| it.attempt.step() == attempt.step())?;
        Some(StepOutcome { attempt: attempt.clone(), ..failure.clone() })
    }

    /// Changes the doubt about a leftover.
    pub(crate) fn reassess(&mut self, (role, id): LeftoverId, doubt: Doubt, env: &Env, reporter: &mut Reporter) {
        self.decide(Decision::Assess { role, note: DoubtNote::Leftover { id, doubt: Some(doubt) } }, env, reporter);
    }

    /// Notes the start of an attempt. `was_called` is set if the step records no start, may have been granted before, and has had no outcome deleted.
    pub(crate) fn note_run(
        &mut self,
        role: RoleId,
        attempt: &Attempt,
        was_called: bool,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        self.set_offer(role, attempt.step(), OfferState::Held, env, reporter);
        let is_unrecorded_retry = |call: &Call| {
            matches!(call.doubt, Some(Doubt::Failed(_)))
                && call.is_idempotent()
                && !call.has_compensation()
                && attempt.number > 1
        };
        if was_called && attempt.number == 1 {
            self.suspect(role, attempt, env, reporter);
        } else if self.call(role, attempt.step()).is_some_and(|call| call.doubt == Some(Doubt::Detached)) {
            self.set_doubt(role, attempt.step(), None, env, reporter);
        } else if self.call(role, attempt.step()).is_some_and(is_unrecorded_retry) {
            // Nothing else shows a stop that this attempt may have run.
            self.set_doubt(role, attempt.step(), Some(Doubt::Raised(attempt.number)), env, reporter);
            reporter.mark_choice();
        }
    }

    /// Doubts the steps from this position on that record no start and have never had an outcome. The role is about to lose them.
    pub(crate) fn suspect_running(
        &mut self,
        (track, reruns): (&Track, &Reruns),
        from: u64,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        let ended: BTreeSet<&str> =
            track.events().iter().filter_map(Event::outcome).map(|it| it.attempt.step()).collect();
        let calls = self.state.calls_of(track.role);
        let keys = calls.filter(|(_, call)| call.position >= from && call.stands_for_start()).map(|(key, _)| key);
        let running: Vec<String> =
            keys.filter(|key| !ended.contains(key.as_str()) && !reruns.has_step(key)).cloned().collect();
        for key in running {
            self.set_doubt(track.role, &key, Some(Doubt::Unknown(1)), env, reporter);
        }
    }

    /// Records the instance's steps that a lost agent may have started, so that the end of the session lists them.
    pub(crate) fn note_unrecorded(
        &mut self,
        (track, instance): (&Track, &Instance),
        env: &Env,
        reporter: &mut Reporter,
    ) {
        for step in instance.steps.iter().filter(|step| step.granted.is_none() && step.outruns_its_call()) {
            self.ensure_call(track, step, reporter);
            let text = format!("step `{}` may have started before the session's agent was lost", step.attempt.name);
            reporter.log(track.role, "warning", text, env);
        }
    }

    /// Records that an attempt may have run, and will report no outcome.
    pub(crate) fn suspect(&mut self, role: RoleId, attempt: &Attempt, env: &Env, reporter: &mut Reporter) {
        self.set_doubt(role, attempt.step(), Some(Doubt::Unknown(attempt.number)), env, reporter);
    }

    pub(crate) fn set_doubt(
        &mut self,
        role: RoleId,
        key: &str,
        doubt: Option<Doubt>,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        if self.call(role, key).is_some_and(|call| call.is_effect() && call.doubt != doubt) {
            let note = DoubtNote::Call { key: key.to_owned(), doubt };
            self.decide(Decision::Assess { role, note }, env, reporter);
        }
    }

    /// Records the call of a step that has needed no record so far, so that the session can report it.
    pub(crate) fn ensure_call(&mut self, track: &Track, step: &Step, reporter: &mut Reporter) {
        if self.call(track.role, step.attempt.step()).is_none() {
            let call = describe::step(track, step, self.execution(track.role));
            self.record(track.role, step.attempt.step(), call, reporter);
        }
    }
}
