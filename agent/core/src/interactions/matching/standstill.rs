//! Times out a replay that makes no progress through its journal although its worker does not report it as blocked, as when one of its
//! tasks polls or waits for a library's future. The agent then treats it as a replay that differs from its journal.
//!
//! The role may also be slow, as in a thread. So the replay stops early only if the role has made a call that the ledger lacks, and has
//! had the time to repeat slow work. A heartbeat beside that work makes such calls.
//!
//! That time is twice the age of its checkpoint, at most ten minutes, plus two claim timeouts. Any replay gets a
//! warning after six claim timeouts, and stops after ten minutes plus twice the age of its checkpoint.

use rekindle_model::ids::EntryTime;

use crate::interactions::{CallLog, Instance, Interest, StepTag};
use crate::journal::{Env, Reporter, Track};

/// In claim timeouts: when a replay with an unknown call stops, and when another gets a warning.
const DIFFERENCE_TIMEOUTS: u64 = 2;
const WARNING_TIMEOUTS: u64 = 6;
/// Any replay stops after this long, plus twice the time that its recorded run can have taken.
const MIN_LIMIT_MS: u64 = 600_000;
const MAX_SLOW_WORK_MS: u64 = 600_000;

/// A replay that has not passed its next event.
#[derive(Debug)]
pub(crate) struct Standstill {
    position: u64,
    since: EntryTime,
    limit: EntryTime,
    /// From when on an unknown call stops it.
    early_limit: EntryTime,
    pub(crate) next_check: EntryTime,
    has_warned: bool,
}

/// Twice the time that the role's recorded run can have taken.
fn twice_age_ms(track: &Track, env: &Env) -> u64 {
    env.real_time().0.saturating_sub(track.base().now.0).saturating_mul(2)
}

/// The time that a replay gets for work which it repeats outside steps, such as in a thread.
pub(crate) fn slow_work_ms(track: &Track, env: &Env) -> u64 {
    twice_age_ms(track, env).min(MAX_SLOW_WORK_MS)
}

/// Watches an instance that cannot pass its next event, and that waits for neither the agent nor another role. Returns whether it has to stop.
pub(crate) fn is_overdue(
    track: &Track,
    instance: &mut Instance,
    env: &Env,
    reporter: &mut Reporter,
    calls: &CallLog,
) -> bool {
    let after = |time: EntryTime, timeouts: u64| {
        EntryTime(time.0.saturating_add(env.claim_timeout_ms().saturating_mul(timeouts)))
    };
    let position = track.progress.position;
    let Some(standstill) = instance.standstill.as_mut().filter(|it| it.position == position) else {
        let limit = EntryTime(env.now.0.saturating_add(MIN_LIMIT_MS).saturating_add(twice_age_ms(track, env)));
        let next_check = after(env.now, DIFFERENCE_TIMEOUTS);
        let early_limit = EntryTime(next_check.0.saturating_add(slow_work_ms(track, env)));
        instance.standstill =
            Some(Box::new(Standstill { position, since: env.now, limit, early_limit, next_check, has_warned: false }));
        return false;
    };
    if env.now < standstill.next_check {
        return false;
    }
    standstill.next_check = after(env.now, DIFFERENCE_TIMEOUTS);
    if after(standstill.since, WARNING_TIMEOUTS) <= env.now && !std::mem::replace(&mut standstill.has_warned, true) {
        let (seconds, event) = (env.now.0.saturating_sub(standstill.since.0) / 1000, position + 1);
        let text = format!(
            "its replay has not reached event {event} for {seconds} s; hint: move slow work, and waits for anything outside the \
             session, into steps"
        );
        reporter.log(track.role, "warning", text, env);
    }
    let may_stop_early = standstill.early_limit <= env.now && env.stop.is_none();
    standstill.limit <= env.now || (may_stop_early && has_unknown_call(track, instance, calls))
}

/// Whether it awaits a call that the recorded run would have recorded at once.
fn has_unknown_call(track: &Track, instance: &Instance, calls: &CallLog) -> bool {
    let is_unknown = |key: &str| calls.call(track.role, key).is_none();
    let mut steps = instance.steps.tagged(StepTag::Waiting).map(|(_, step)| step).filter(|step| {
        let may_have_waited = step.limited.is_some() || step.follows_abandoned || instance.places.are_needed;
        step.call.as_ref().is_some_and(|it| it.signature.is_some())
            && step.interest == Interest::Awaited
            && !may_have_waited
    });
    let is_exact = !instance.matcher.has_unsigned_steps() && !calls.was_cut(track.role);
    is_exact
        && (steps.any(|step| is_unknown(step.attempt.step()))
            || instance.sleeps.iter().any(|it| it.signature.is_some() && !it.is_child && is_unknown(&it.call)))
}
