//! Classifies a step's attempt as succeeded, failed or *in doubt*, and records in the ledger which steps may have acted without
//! returning a result.

use std::collections::BTreeSet;

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::{Decision, Doubt, DoubtNote, LeftoverId, OfferState};
use rekindle_model::journal::{Attempt, Event, StepOutcome, Verdict};
use rekindle_model::session::steps::Reruns;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_wire::outcomes::{Cause, Lookup, Miss};

use crate::interactions::instance::Step;
use crate::interactions::ledger::describe;
use crate::interactions::{CallLog, Instance};
use crate::journal::{Env, Reporter, Track};

/// The `outcome` and the `failure` of a `complete` frame.
pub(crate) type Reported = (Verdict, Option<Miss>);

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
pub(crate) fn of_attempt(step: &Step, reported: Reported, env: &Env) -> Verdict {
    match reported {
        (Verdict::Error | Verdict::Unknown, Some(miss)) => {
            let is_idempotent = step.call.as_ref().map_or(!step.begin, |call| call.idempotent);
            match (miss.cause, miss.lookup) {
                (Cause::Interrupted, _) | (_, Some(Lookup::Failed)) => Verdict::Unknown,
                (Cause::TimedOut, Some(_)) if !is_idempotent => Verdict::Unknown,
                (Cause::Unsure, Some(_)) if !is_idempotent && env.rules.kept_keys => Verdict::Unknown,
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
        (_, Some(miss)) if miss.lookup == Some(Lookup::Empty) || is_refusal(miss) => Verdict::Error,
        _ => Verdict::Unknown,
    }
}

fn is_refusal(miss: Miss) -> bool {
    miss.cause == Cause::Terminal && miss.lookup != Some(Lookup::Failed)
}

/// The doubt after the attempt with this number. A worker that reports no facts leaves none, as in its release.
fn doubt_after(miss: Option<Miss>, was_unknown: bool, number: u32) -> Option<Doubt> {
    let miss = miss.filter(|miss| !is_refusal(*miss))?;
    let stays_unknown = match miss.lookup {
        Some(Lookup::Failed) => true,
        Some(Lookup::Empty) => false,
        Some(Lookup::Unused) | None => was_unknown,
    };
    if stays_unknown || miss.cause != Cause::Raised {
        Some(Doubt::Unknown(number))
    } else {
        miss.retry.then_some(Doubt::Raised(number))
    }
}

impl CallLog {
    /// Records the doubt that a failed attempt leaves. `is_displaced` is set if a cut has passed the attempt while it ran.
    pub(crate) fn assess(
        &mut self,
        (track, step): (&Track, &Step),
        miss: Option<Miss>,
        is_displaced: bool,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        let (role, key) = (track.role, step.attempt.step());
        let was_interrupted = step.granted.is_some_and(|grant| grant.unknown);
        let after = |was_unknown: bool| doubt_after(miss, was_unknown || was_interrupted, step.attempt.number);
        if is_displaced && self.call(role, key).is_none() {
            let Some((id, leftover)) = self.last_displaced(role, key).filter(|(_, it)| it.call.is_effect()) else {
                return;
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
            return;
        }
        let doubt = after(self.call(role, key).is_some_and(Call::is_unknown));
        if doubt.is_some() {
            self.ensure_call(track, step, reporter);
        }
        self.set_doubt(role, key, doubt, env, reporter);
        if let Some(miss) = miss {
            self.assess_offer(role, step, miss, env, reporter);
        }
    }

    /// The failure that answers a retry which the step had used up before a rollback. A claim answers only its first attempt.
    pub(crate) fn spent_retry(&self, track: &Track, attempt: &Attempt) -> Option<StepOutcome> {
        let call = self.call(track.role, attempt.step()).filter(|it| attempt.number > 1 && !it.is_idempotent())?;
        call.doubted_attempt().filter(|last| call.has_claimed_outcome() && attempt.number <= *last)?;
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
        if was_called && attempt.number == 1 {
            self.suspect(role, attempt, env, reporter);
        } else if self.call(role, attempt.step()).is_some_and(|call| call.doubt == Some(Doubt::Detached)) {
            self.set_doubt(role, attempt.step(), None, env, reporter);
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
