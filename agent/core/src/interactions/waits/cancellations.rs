//! Replays a wait for a signal that ended because the waiting task was cancelled, for example by a timeout around it. The journal records
//! that as a *withdrawal*.
//!
//! Invariant: a withdrawal never answers a caller. The cancellation may not recur, as after a crash, and the role then listens again.

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::inbox::Note;
use rekindle_model::interactions::ledger::{Decision, Memo, ReplayNote};
use rekindle_model::journal::{Event, FiredTimer};
use rekindle_model::shared::Place;
use rekindle_wire::frames::ToWorker;

use super::timers;
use crate::interactions::instance::{Cause, SleepTag};
use crate::interactions::{Action, CallLog, Instance, Sleep};
use crate::journal::{Env, Reporter, Track, Violation};

/// A role has this memo once a wait has timed out at feature level 10 or later. Its [`Event::Fired`] then has only that meaning.
const EXACT_MEMO: &str = "waits/exact";
/// A stored deadline may be the agent's estimate.
const DEADLINE_TOLERANCE_MS: u64 = 1_000;

/// What an [`Event::Fired`] means for a wait. Below feature level 10, it also stands for a withdrawal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
    Timeout,
    Withdrawal,
    Unknown,
}

impl Sleep {
    /// The timeout of a wait for a signal that is not registered yet.
    fn timeout_ms(&self) -> Option<u64> {
        let Some(Cause::Signal(note)) = &self.cause else { return None };
        if let Note::Listen { timeout_ms, .. } = **note { timeout_ms } else { None }
    }

    /// Whether it is such a wait, and has no timeout.
    pub(crate) fn cannot_time_out(&self) -> bool {
        matches!(self.cause, Some(Cause::Signal(_))) && self.timeout_ms().is_none()
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.listen.as_ref().is_some_and(|listen| listen.is_withdrawn)
    }
}

/// Ends a wait that its role has withdrawn. Returns its key.
pub(crate) fn end(track: &Track, instance: &mut Instance, at: Place) -> String {
    let Sleep { request, key, .. } = instance.sleeps.remove(at);
    instance.outbox.write(ToWorker::Fired { request, now: track.progress.now.0 });
    key
}

/// Precedes the event of a wait that has timed out.
pub(crate) fn note_timeout(track: &Track, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
    if !is_exact(track, calls) {
        let note = ReplayNote::Memo { key: EXACT_MEMO.to_owned(), memo: Memo { value: String::new(), position: None } };
        calls.decide(Decision::Replay { role: track.role, note }, env, reporter);
    }
}

fn is_exact(track: &Track, calls: &CallLog) -> bool {
    calls.state.replays_of(track.role).is_some_and(|it| it.memos.contains_key(EXACT_MEMO))
}

fn wait_with_key(instance: &Instance, key: &str) -> Option<Place> {
    instance.sleeps.with_key(key).find(|(_, sleep)| sleep.listen.is_some()).map(|(at, _)| at)
}

/// Whether the role has shown, or has had the time to show, that it withdraws nothing here.
fn keeps_waiting(instance: &mut Instance, env: &Env) -> bool {
    let deadline = EntryTime(env.now.0.saturating_add(env.claim_timeout_ms()));
    instance.is_idle()
        || instance.actions.iter().any(|it| matches!(it, Action::Done { .. }))
        || *instance.withdrawal_deadline.get_or_insert(deadline) <= env.now
}

/// Replays the withdrawal of the wait with this key. Returns whether the replay is past it.
pub(crate) fn repeat(track: &Track, instance: &mut Instance, key: &str, env: &Env) -> bool {
    let Some(at) = wait_with_key(instance, key) else { return instance.abandoned.iter().any(|it| it == key) };
    if instance.sleeps[at].is_withdrawn() {
        instance.withdrawal_deadline = None;
        // A replay that was slow to withdraw the wait has recorded a second withdrawal.
        let key = end(track, instance, at);
        instance.abandoned.push(key);
    } else if keeps_waiting(instance, env) {
        instance.sleeps.get_mut(at).listen.iter_mut().for_each(|listen| listen.outlasts_withdrawal = true);
    } else {
        return false;
    }
    true
}

/// Replays an [`Event::Fired`]. Returns whether the replay is past it.
pub(crate) fn repeat_fired(
    (track, instance): (&mut Track, &mut Instance),
    timer: &FiredTimer,
    env: &Env,
    calls: &CallLog,
) -> Result<bool, Violation> {
    let wait = wait_with_key(instance, &timer.key).filter(|at| !instance.sleeps[*at].is_withdrawn());
    match wait.map(|at| (at, meaning(track, &instance.sleeps[at], timer, calls))) {
        // The recorded run may not have checkpointed where this one abandoned the timer.
        None | Some((_, Meaning::Timeout)) => {
            instance.withdrawal_deadline = None;
            Ok(timers::fire(track, instance, timer) || instance.abandoned.contains(&timer.key))
        }
        Some((_, Meaning::Withdrawal)) => Ok(repeat(track, instance, &timer.key, env)),
        Some((at, Meaning::Unknown)) if keeps_waiting(instance, env) => {
            let label = instance.sleeps[at].listen.as_ref().map_or_default(|it| it.listener.label());
            Err(Violation::divergence(format!(
                "it waits for the signal `{label}`, and the journal of an earlier release does not show whether that wait has timed \
                 out or was cancelled; `session rewind` waits again, and `--accept-changes` counts it as timed out"
            )))
        }
        Some((_, Meaning::Unknown)) => Ok(false),
    }
}

/// A withdrawal has the time of the role's clock, and a timeout that of its deadline.
fn meaning(track: &Track, wait: &Sleep, timer: &FiredTimer, calls: &CallLog) -> Meaning {
    if wait.cannot_time_out() {
        return Meaning::Withdrawal;
    }
    let is_ambiguous = !is_exact(track, calls);
    let Some(timeout_ms) = wait.timeout_ms().filter(|ms| *ms > 0 && is_ambiguous) else { return Meaning::Timeout };
    let time = timer.time.0.saturating_add(DEADLINE_TOLERANCE_MS);
    let deadline = calls.call(track.role, &wait.call).and_then(Call::deadline).map(|it| it.due);
    let shares_deadline = matches!(track.previous(), Some(Event::Fired(other)) if other.time == timer.time);
    match deadline {
        Some(due) if time < due.0 => Meaning::Withdrawal,
        Some(due) if timer.time >= due => Meaning::Timeout,
        _ if time < track.base().now.0.saturating_add(timeout_ms) => Meaning::Unknown,
        _ if timer.time == track.progress.now && !shares_deadline => Meaning::Unknown,
        _ => Meaning::Timeout,
    }
}

/// Ends a wait that the role has withdrawn only after the replay had passed its withdrawal. Returns whether there was one.
pub(crate) fn catch_up(track: &Track, instance: &mut Instance) -> bool {
    let is_late = |sleep: &Sleep| sleep.listen.as_ref().is_some_and(|it| it.is_withdrawn && it.outlasts_withdrawal);
    let late = instance.sleeps.tagged(SleepTag::Listening).find(|(_, sleep)| is_late(sleep)).map(|(at, _)| at);
    let Some(at) = late else { return false };
    let key = end(track, instance, at);
    instance.abandoned.push(key);
    true
}
