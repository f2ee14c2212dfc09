//! Handles the steps and child sessions whose callers have stopped waiting for them, for example after `asyncio.wait_for` has timed out.
//! One that still succeeds is compensated or listed for an operator.
//!
//! In edition 3, they also end before the role's next side effect begins.

use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::interactions::ledger::{Decision, Memo, OfferState, ReplayNote, STARTED_KEY, Untaken, UntakenNote};
use rekindle_model::journal::{Event, Verdict};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::report::{Record, StopNote};
use rekindle_model::rollback::Change;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::shared::Place;

use super::lost_successes;
use crate::interactions::instance::{Abandoned, Interest, SleepTag, Step};
use crate::interactions::{CallLog, Cancel, Instance, StepTag};
use crate::journal::{Env, Reporter, Track};

/// Precedes a step's key in that of its compensation.
const UNDO_KEY: &str = "undo/";
/// Precedes the key of an abandoned step in that of a memo. Its value is the position from which successes were lost with the step.
const REQUEST_MEMO: &str = "overlap/";

/// Handles `abandon`. `attempt` is 0 for a child.
pub(crate) fn abandon(
    (track, instance): (&Track, &mut Instance),
    (key, attempt, grace_ms): (&str, u32, Option<u64>),
    (interrupted, repeated): (bool, bool),
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) {
    let key = instance.matcher.key_of(key);
    let settles = grace_ms.is_some();
    let is_replaying = track.recorded().is_some() || instance.matcher.hold_deadline().is_some();
    if settles && is_replaying && calls.call(track.role, &key).is_none() {
        preempt(instance, &key, attempt);
    }
    let is_pending = if attempt > 0 {
        set_interest(instance, &key, attempt, if settles { Interest::Abandoned } else { Interest::Awaited })
    } else {
        let id = calls.call(track.role, &key).map_or_else(|| key.clone(), |call| call.id(&key));
        let waits = [&key, &id].into_iter().flat_map(|it| [it.clone(), format!("{it}{STARTED_KEY}")]);
        let places: Vec<Place> =
            waits.filter_map(|it| instance.sleeps.with_key(&it).next().map(|(at, _)| at)).collect();
        for at in places.iter().filter(|_| settles) {
            let mut sleep = instance.sleeps.get_mut(*at);
            sleep.interest = sleep.interest.max(Interest::Abandoned);
        }
        !places.is_empty()
    };
    instance.abandoned_calls.grace_ms = grace_ms.unwrap_or(0);
    instance.abandoned_calls.keys.insert(key.clone());
    instance.abandoned_calls.untaken.insert(key.clone());
    // The end of a running attempt decides about the step's offer.
    let is_running = instance.steps.with_key(&format!("{key}/{attempt}")).any(|(_, step)| step.granted.is_some());
    if settles && !is_running && track.recorded().is_none() {
        calls.set_offer(track.role, &key, OfferState::Open, env, reporter);
    }
    let may_have_ended = !is_pending || track.recorded().is_some();
    if may_have_ended && has_succeeded(track, calls, &key) {
        list((track, instance), &key, env, reporter, calls);
    }
    list_overlapping((track, instance), (&key, attempt), (interrupted, repeated), env, reporter, calls);
}

/// Lists the successes that were lost with the abandoned call. They are not compensated, because the role may have used them.
fn list_overlapping(
    (track, instance): (&Track, &mut Instance),
    (key, attempt): (&str, u32),
    (interrupted, repeated): (bool, bool),
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) {
    let pending = instance.steps.with_key(&format!("{key}/{attempt}")).next().map(|(_, step)| step.position);
    let has_ended = pending.is_none() && instance.sleeps.with_key(key).next().is_none();
    let (memo, admitted) = (format!("{REQUEST_MEMO}{key}"), calls.call(track.role, key).map(|call| call.position));
    let stored = calls.state.replays_of(track.role).and_then(|it| it.memos.get(&memo)?.value.parse::<u64>().ok());
    let delayed = instance.abandoned_calls.delayed.get(key).copied();
    let Some(requested) = [pending, admitted, stored, delayed].into_iter().flatten().min() else { return };
    let Abandoned { keys, searched, .. } = &mut instance.abandoned_calls;
    // A wide fan-out is not searched again for each call. One that has ended may have looked like the winner of a race.
    let earlier = searched.as_deref().filter(|(at, _)| *at == track.progress.position).map(|(_, since)| *since);
    if earlier.is_some_and(|since| since <= requested) && !has_ended {
        return;
    }
    let since = earlier.map_or(requested, |since| since.min(requested));
    *searched = Some(Box::new((track.progress.position, since)));
    let listed = lost_successes::listed_successes(track, calls, since);
    let is_live = track.recorded().is_none() && !repeated;
    let lost =
        if is_live { lost_successes::lost_successes(track, calls, keys, (since, interrupted)) } else { Vec::new() };
    keys.extend(listed);
    if !lost.is_empty() && stored.is_none() && admitted.is_none_or(|at| since < at) {
        let note = ReplayNote::Memo { key: memo, memo: Memo { value: since.to_string(), position: Some(track.end()) } };
        calls.decide(Decision::Replay { role: track.role, note }, env, reporter);
    }
    for key in lost {
        list((track, instance), &key, env, reporter, calls);
    }
}

/// Handles `unreceived`.
pub(crate) fn note_loss(
    (track, instance): (&Track, &mut Instance),
    (key, is_untaken): (&str, bool),
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) {
    instance.abandoned_calls.untaken.extend(is_untaken.then(|| key.to_owned()));
    list((track, instance), key, env, reporter, calls);
}

/// Lists a success whose result is lost, unless it has been compensated.
fn list(
    (track, instance): (&Track, &mut Instance),
    key: &str,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) {
    if !has_succeeded(track, calls, &format!("{UNDO_KEY}{key}")) {
        instance.abandoned_calls.keys.insert(key.to_owned());
        note_success((track, instance), key, env, reporter, calls);
    }
}

/// Keeps the position of a step's request beyond its outcome, which may cross its abandonment.
pub(crate) fn note_delay((track, instance): (&Track, &mut Instance), step: &Step, calls: &CallLog) {
    let key = step.attempt.step();
    let is_later = || calls.call(track.role, key).is_some_and(|call| step.position < call.position);
    if step.position < track.progress.position && is_later() {
        instance.abandoned_calls.delayed.insert(key.to_owned(), step.position);
    }
}

/// Handles `rejoin`.
pub(crate) fn rejoin(
    (track, instance): (&Track, &mut Instance),
    (key, attempt): (&str, u32),
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) {
    let key = instance.matcher.key_of(key);
    set_interest(instance, &key, attempt, Interest::Awaited);
    instance.abandoned_calls.keys.remove(&key);
    instance.abandoned_calls.untaken.remove(&key);
    if track.recorded().is_none() {
        calls.set_offer(track.role, &key, OfferState::Held, env, reporter);
    }
    unlist(track, &key, env, reporter, calls);
}

/// Keeps a new step from starting. A replay has requested it off its recorded course, and may now return to the wait that it skipped.
fn preempt(instance: &mut Instance, key: &str, attempt: u32) {
    let at = instance.steps.with_key(&format!("{key}/{attempt}")).find(|(_, step)| step.granted.is_none());
    if let Some(at) = at.map(|(at, _)| at) {
        instance.steps.get_mut(at).is_preempted = true;
    }
}

/// Returns whether the attempt is pending.
fn set_interest(instance: &mut Instance, key: &str, attempt: u32, interest: Interest) -> bool {
    let at = instance.steps.with_key(&format!("{key}/{attempt}")).next().map(|(at, _)| at);
    if let Some(at) = at {
        instance.steps.get_mut(at).interest = interest;
    }
    at.is_some()
}

fn has_succeeded(track: &Track, calls: &CallLog, key: &str) -> bool {
    // A compensation has no call.
    let id = calls.call(track.role, key).map_or_else(|| key.to_owned(), |call| call.id(key));
    track.events().iter().rev().any(|event| match event {
        Event::Step(outcome) => outcome.verdict == Verdict::Ok && outcome.attempt.step() == key,
        Event::Fired(timer) => {
            timer.key == id && timer.outcome.as_ref().is_some_and(|it| it.status == Status::Completed)
        }
        _ => false,
    })
}

/// Lists a step or child that has succeeded without a caller. A compensation removes the report of its step.
pub(crate) fn note_success(
    (track, instance): (&Track, &Instance),
    key: &str,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) {
    if let Some(undone) = key.strip_prefix(UNDO_KEY) {
        return unlist(track, undone, env, reporter, calls);
    }
    let is_decided =
        || calls.state.effects_of(track.role).and_then(|it| it.untaken.get(key)).is_some_and(Untaken::is_decided);
    if !instance.abandoned_calls.keys.contains(key) || is_decided() {
        return;
    }
    if calls.call(track.role, key).is_some_and(|it| it.is_effect() && !it.is_unreceived) {
        calls.decide(Decision::Receipt { role: track.role, key: key.to_owned(), is_unreceived: true }, env, reporter);
        reporter.flush();
    }
    if instance.abandoned_calls.untaken.contains(key) {
        note_untaken(track, key, env, reporter, calls);
    }
}

/// Stores what the [session's end](crate::supervisor::effects::untaken) needs to compensate a success that no code has taken.
fn note_untaken(track: &Track, key: &str, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
    let role = track.role;
    let applies = env.rules.untaken_results && env.stop.is_none() && calls.state.edition_rules(role).settles_calls;
    let Some(effects) = calls.state.effects_of(role).filter(|_| applies) else { return };
    let is_new =
        effects.untaken.get(key).map_or(effects.untaken.len() < limits::DISPLACED_CALLS, |step| step.outcome.is_none());
    if !is_new || effects.call(key).is_none_or(|call| !call.has_compensation()) {
        return;
    }
    let last = track.events().iter().filter_map(Event::outcome).rfind(|outcome| outcome.attempt.step() == key);
    // A fork compensates nothing of its original.
    if let Some(outcome) = last.filter(|it| it.verdict == Verdict::Ok && it.order > calls.state.inherited) {
        let note = UntakenNote::Found(outcome.order);
        calls.decide(Decision::Untaken { role, key: key.to_owned(), note }, env, reporter);
        calls.change(Change::Late { role, outcome: outcome.clone() }, reporter);
        reporter.flush();
    }
}

fn unlist(track: &Track, key: &str, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
    if calls.state.is_unreceived(track.role, key) {
        calls.decide(Decision::Receipt { role: track.role, key: key.to_owned(), is_unreceived: false }, env, reporter);
    }
}

/// Removes the reports of the successes that an earlier instance abandoned on its way to a crash, and that this one has received.
pub(crate) fn reconcile(
    track: &Track,
    instance: &mut Instance,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) {
    if track.recorded().is_some() || instance.cancel != Cancel::NotSent || track.is_retired() {
        return;
    }
    instance.abandoned_calls.delayed.clear();
    calls.offers.prune(&calls.state);
    let Abandoned { keys, untaken, .. } = &mut instance.abandoned_calls;
    let mut listed = calls.state.calls_of(track.role).filter(|(_, call)| call.is_unreceived).peekable();
    let since = if listed.peek().is_some() { track.resume_position() } else { 0 };
    let received = listed.filter(|(key, call)| call.position >= since && !keys.contains(*key));
    for key in received.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
        unlist(track, &key, env, reporter, calls);
    }
    keys.retain(|key| calls.call(track.role, key).is_some());
    untaken.retain(|key| keys.contains(key));
}

/// Cancels the abandoned children that the cluster knows of.
pub(crate) fn cancel_children(track: &Track, instance: &mut Instance, reporter: &mut Reporter, calls: &CallLog) {
    let mut cursor = Place::default();
    while let Some(at) = instance.sleeps.next_tagged(SleepTag::Abandoned, &mut cursor) {
        let mut sleep = instance.sleeps.get_mut(at);
        if let Some(call) = calls.call(track.role, &sleep.call).filter(|_| sleep.is_admitted && sleep.cause.is_none()) {
            sleep.interest = Interest::Settled;
            let note = Box::new(StopNote::CancelChild(SessionId(call.name.clone())));
            reporter.push_now(Record::Stop { role: track.role, note });
        }
    }
}

/// Names the first step that a stop has kept from running. It may be the start of a cleanup, which only the role's author can tell.
pub(crate) fn name_preempted((track, instance): (&Track, &mut Instance), name: &str, reporter: &mut Reporter) {
    let name = excerpt(name, limits::NAME_BYTES);
    if !std::mem::replace(&mut instance.abandoned_calls.has_named_step, true) {
        reporter.push(Record::Stop { role: track.role, note: Box::new(StopNote::Preempted(name)) });
    }
}

impl Instance {
    /// Whether a new effect has to wait for abandoned calls. Outside a stop, it waits for steps only until the deadline.
    pub(crate) fn is_settling(&mut self, env: &Env) -> bool {
        if self.abandoned_calls.deadline.take_if(|at| *at <= env.now).is_some() {
            self.steps.update_all(|step| step.interest == Interest::Abandoned, |it| it.interest = Interest::Settled);
        }
        let delays = |step: &Step| !step.is_readonly() && (step.interest == Interest::Abandoned || env.stop.is_some());
        let awaits_step = self.steps.tagged(StepTag::Abandoned).any(|(_, step)| delays(step));
        self.abandoned_calls.deadline.take_if(|_| !awaits_step);
        awaits_step || self.has_abandoned_child()
    }

    pub(crate) fn has_abandoned_calls(&self) -> bool {
        self.steps.find(StepTag::Abandoned).is_some() || self.has_abandoned_child()
    }

    fn has_abandoned_child(&self) -> bool {
        self.sleeps.find(SleepTag::Abandoned).or(self.sleeps.find(SleepTag::Cancelled)).is_some()
    }

    /// Notes that an effect waits for [`Instance::is_settling`].
    pub(crate) fn await_settlement(&mut self, env: &Env) {
        if env.stop.is_none() && self.steps.find(StepTag::Abandoned).is_some() {
            let deadline = EntryTime(env.now.0.saturating_add(self.abandoned_calls.grace_ms));
            self.abandoned_calls.deadline.get_or_insert(deadline);
        }
    }
}
