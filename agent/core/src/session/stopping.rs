//! Delivers a session's cancellation or failure (its *stop*) to the calls that a role awaits. This applies to roles whose journal format
//! (*edition*) is 3.
//!
//! The stop is an event among the role's answers, and ends no request. The SDK abandons the calls that it affects. Once the role has
//! returned from its cleanup, `cancel` starts its compensations.
//!
//! The event stores the number of requests that were pending, and a replay gets the stop once it has made as many. If a
//! replay asks for an effect that has no record, the role restarts and gets the stop before its last answer. So the
//! effect does not start, and a `finally` block that it belongs to still runs. A worker that does not confirm the stop
//! within 10 s or its steps' grace, whichever is longer, loses its instance, and those steps stay in doubt.

use rekindle_model::ids::EntryTime;
use rekindle_model::journal::{Event, StopPoint};
use rekindle_model::report::{Record, StopNote};
use rekindle_model::shared::Place;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{FromWorker, ToWorker};

use crate::interactions::matching::wait_memos;
use crate::interactions::{
    Action, Arrival, CallLog, Cancel, Instance, Interest, Registration, Sleep, StepLog, StepTag,
};
use crate::journal::{Env, Reporter, Track};
use crate::supervisor::{Lifecycle, Role};

/// How long a stop waits for the first frame of an instance whose worker has registered no edition.
const UNREGISTERED_TIMEOUT_MS: u64 = 2_000;

/// Whether the memo of edition 3 may still be on its way, so that `cancel` would apply the rules of an earlier edition.
pub(super) fn awaits_edition(track: &Track, instance: &mut Instance, env: &Env, calls: &CallLog) -> bool {
    if instance.stop != Arrival::Live || instance.has_shown_edition {
        return false;
    }
    match instance.registration {
        Registration::Pending => true,
        Registration::Edition(rules) => rules.settles_calls && !calls.state.edition_rules(track.role).settles_calls,
        Registration::Absent => {
            env.now < *instance.edition_deadline.get_or_insert(EntryTime(env.now.0 + UNREGISTERED_TIMEOUT_MS))
        }
    }
}

/// Whether the instance gets `stop`, or has got it, and `cancel` has to wait for its cleanup.
pub(super) fn applies(track: &Track, instance: &Instance, env: &Env, calls: &CallLog) -> bool {
    let can_clean_up = || !env.cuts_replay && !track.was_ended() && !track.is_retired();
    env.stop.is_some()
        && instance.cancel == Cancel::NotSent
        && !instance.has_returned
        && (instance.stop.is_sent() || (can_clean_up() && calls.state.edition_rules(track.role).settles_calls))
}

/// Whether a live instance is where the stop has to reach it. One that is behind first returns to the calls that were open.
pub(super) fn is_due(instance: &Instance, steps: &StepLog, env: &Env) -> bool {
    let has_returned_to_calls = || {
        let omits_call = instance.matcher.has_unrepeated() || steps.unclaimed(instance).is_some();
        instance.is_idle() || !instance.actions.is_empty() || (instance.pending() > 0 && !omits_call)
    };
    let is_overdue = || instance.stop.deadline(instance.stopping_since).is_some_and(|at| at <= env.now);
    !instance.stop.is_sent()
        && !instance.has_stopped()
        && (instance.stop == Arrival::Live || has_returned_to_calls() || is_overdue())
}

/// Stops a live instance.
pub(super) fn begin(track: &mut Track, instance: &mut Instance, env: &Env, reporter: &mut Reporter) {
    let was_live = instance.stop == Arrival::Live;
    send(instance, track.progress.position, instance.outbox.queued(), env);
    let may_have_continued = instance.early_request.is_some_and(|request| instance.step(request).is_some());
    if was_live && may_have_continued && !Mutant::StopOvertakesResult.is_injected() {
        instance.stop = Arrival::Unrecorded;
    } else {
        record(track, instance, was_live, reporter);
    }
}

/// Records a stop that is [`Arrival::Unrecorded`], ahead of the first frame after which no early result can come.
///
/// If the instance ends without such a frame, the next one gets the stop as after any crash that precedes it.
pub(super) fn record_before(frame: &FromWorker, role: &mut Role, track: &mut Track, reporter: &mut Reporter) {
    if role.instance.stop != Arrival::Unrecorded || role.instance.is_rolled_back {
        return;
    }
    let is_due = match frame {
        FromWorker::Complete { request, early, .. } => early.is_none() && role.instance.step(*request).is_some(),
        FromWorker::Step { .. } | FromWorker::Done { .. } | FromWorker::Stopped => role.lifecycle == Lifecycle::Running,
        _ => false,
    };
    if is_due {
        record(track, &mut role.instance, true, reporter);
    }
}

fn record(track: &mut Track, instance: &mut Instance, was_live: bool, reporter: &mut Reporter) {
    let requests = count(instance.pending());
    instance.stop = Arrival::Sent { position: track.progress.position, requests: Some(requests), was_live };
    reporter.record(track, Event::Stopped(StopPoint { requests, is_early: false }));
    reporter.mark_choice();
}

/// Repeats the recorded stop once the instance has made the requests that it had made then. Returns whether it has the stop.
pub(super) fn repeat(track: &Track, instance: &mut Instance, point: StopPoint, env: &Env) -> bool {
    let has_ended = instance.is_idle() || instance.actions.iter().any(|it| matches!(it, Action::Done { .. }));
    if !instance.stop.is_sent() && (has_ended || point.is_early || count(instance.pending()) >= point.requests) {
        send(instance, track.progress.position, instance.outbox.queued(), env);
    }
    instance.stop.is_sent()
}

/// Puts an early stop ahead of the answer that has just been repeated, which follows `queued` other frames.
pub(super) fn overtake(track: &Track, instance: &mut Instance, queued: usize, env: &Env) {
    let is_early = matches!(track.recorded(), Some(Event::Stopped(point)) if point.is_early);
    if is_early && !instance.stop.is_sent() {
        send(instance, track.progress.position, queued, env);
    }
}

fn send(instance: &mut Instance, position: u64, queued: usize, env: &Env) {
    // The other roles are stopping too, and a replay could not tell which sends had credit.
    instance
        .actions
        .retain(|it| !matches!(it, Action::Send { .. } | Action::Checkpoint { .. } | Action::LocalCheckpoint(_)));
    instance.stop = Arrival::Sent { position, requests: None, was_live: instance.stop == Arrival::Live };
    instance.outbox.write_ahead(queued, ToWorker::Stop { reason: env.stop.clone().unwrap_or_default() });
}

fn count(requests: usize) -> u32 {
    requests.try_into().unwrap_or(u32::MAX)
}

/// Counts the requests of a frame that has crossed the stop. `before` were pending without it.
pub(super) fn note_crossing(instance: &mut Instance, before: usize) {
    let added = count(instance.pending().saturating_sub(before));
    if let Arrival::Sent { requests: Some(requests), .. } = &mut instance.stop {
        *requests = requests.saturating_add(added);
    }
}

/// Handles `stopped`.
pub(super) fn confirm(role: &mut Role, track: &mut Track, env: &Env, reporter: &mut Reporter, calls: &CallLog) {
    let Arrival::Sent { position, requests, was_live } = role.instance.stop else { return };
    if !was_live
        && precedes_new_effect(role, track, position, calls)
        && !wait_memos::has_awaited_permit((track.role, position), env, calls)
    {
        correct(track, StopPoint { requests: 0, is_early: true }, reporter);
        return role.restart_at(env.now);
    }
    if let Some(requests) = requests {
        correct(track, StopPoint { requests, is_early: false }, reporter);
    }
    let Role { instance, steps, repeats_logs, .. } = role;
    (instance.stop, *repeats_logs) = (Arrival::Confirmed, false);
    instance.matcher.cancel(position);
    instance.receives.clear();
    let is_affected = |it: &Sleep| it.is_child && !it.is_protected && it.interest == Interest::Awaited;
    instance.sleeps.update_all(is_affected, |it| it.interest = Interest::Abandoned);
    let mut cursor = Place::default();
    while let Some(at) = instance.steps.next_tagged(StepTag::Waiting, &mut cursor).filter(|_| !was_live) {
        let mut step = instance.steps.get_mut(at);
        step.is_preempted = step.compensates.is_none()
            && (steps.was_interrupted(&step.attempt) || !steps.may_have_run(track.role, &step.attempt, calls));
    }
}

/// Whether the stop is older than the role's next effect, and can arrive at its last call instead.
///
/// That effect must not start, as after a pause. But it may also be the role's cleanup, which the stop must not hit.
fn precedes_new_effect(role: &Role, track: &Track, position: u64, calls: &CallLog) -> bool {
    let [
        ..,
        Event::Step(_) | Event::Fired(_) | Event::Signal(_) | Event::Withdrawn(_) | Event::Elapsed(_),
        Event::Stopped(point),
    ] = track.events()
    else {
        return false;
    };
    let is_new = |key: &str| calls.call(track.role, key).is_none();
    let mut steps = role.instance.steps.iter().filter(|it| !it.is_readonly() && it.compensates.is_none());
    let mut children = role.instance.sleeps.iter().filter(|it| it.is_child);
    !point.is_early
        && !track.is_nondeterministic()
        && track.resume_position() < position
        && (steps.any(|it| is_new(it.attempt.step())) || children.any(|it| is_new(&it.call)))
        && calls.state.calls_of(track.role).all(|(_, call)| call.position < position)
}

fn correct(track: &mut Track, point: StopPoint, reporter: &mut Reporter) {
    if track.correct_stop(point) {
        reporter.push(Record::Stop { role: track.role, note: Box::new(StopNote::Arrived(point)) });
        reporter.mark_choice();
    }
}
