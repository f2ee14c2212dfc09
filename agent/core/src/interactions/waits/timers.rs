//! Registers a role's waits for timers, child sessions and signals with the cluster, and ends a wait when its timer fires.

use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::inbox::Note;
use rekindle_model::interactions::ledger::{Decision, Kind};
use rekindle_model::journal::{ChildOutcome, Event, FiredTimer};
use rekindle_model::report::Record;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::shared::{Listing, Place};
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::ToWorker;

use super::cancellations;
use crate::interactions::claims::rules::{Ruling, pool_of};
use crate::interactions::instance::{Cause, SleepTag};
use crate::interactions::ledger::describe;
use crate::interactions::stopping::abandonment;
use crate::interactions::{CallLog, Inbox, Instance, Interest, Sleep};
use crate::journal::{Env, Reporter, Track};

/// Each notice repeats the timers and children whose delivery is not reported yet. From this many on, a report is cheaper.
const MAX_REPEATED_TIMERS: usize = 32;

/// The name of a leftover that stands for a fired timer or a timed-out wait. Its `arguments` are the time of that event.
pub(crate) const ELAPSED: &str = "elapsed";

/// Gives the requests of a replaying instance the ids that they had before.
pub(crate) fn recall(track: &Track, instance: &mut Instance, calls: &CallLog) {
    let mut cursor = Place::default();
    while let Some(at) = instance.sleeps.next_tagged(SleepTag::Unadmitted, &mut cursor) {
        let sleep = &mut *instance.sleeps.get_mut(at);
        match calls.call(track.role, &sleep.call) {
            Some(call) => identify(sleep, call),
            // A role that no failure can roll back records no call for a timer or a wait.
            None => {
                sleep.is_admitted = !track.is_exposed
                    && !sleep.is_child
                    && sleep.signature.is_none()
                    && calls.last_displaced(track.role, &sleep.call).is_none();
            }
        }
    }
}

/// Enters the timers, waits and children of a live instance into the ledger.
pub(crate) fn admit(
    (track, instance): (&mut Track, &mut Instance),
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
    inbox: &mut Inbox,
) {
    let (role, Instance { sleeps, contests, has_acted, matcher, .. }) = (track.role, instance);
    let mut cursor = Place::default();
    while let Some(at) = sleeps.next_tagged(SleepTag::Unadmitted, &mut cursor) {
        let sleep = &mut *sleeps.get_mut(at);
        if !(sleep.is_child || sleep.signature.is_some() || track.is_exposed || calls.was_cut(role)) {
            sleep.is_admitted = true;
            continue;
        }
        if sleep.listen.as_ref().is_some_and(|it| it.listener.about.is_some() && !it.is_saved) {
            reporter.note_shown(track);
        }
        if let Some(cause) = &sleep.cause {
            let is_callback = calls.has_callbacks.then_some(|name: &str| calls.has_callback(name));
            let mut call = describe::sleep(track, sleep, cause, env, &reporter.timeline, is_callback);
            if sleep.is_child && track.is_exposed && !pool_of(role, &env.network).is_empty() {
                call.joined = Some(track.base().joined);
            }
            match calls.call(role, &sleep.call) {
                None => {
                    if calls.was_cut(role) {
                        call.execution = calls.execution(role);
                    }
                    if let Some((request, ruling)) = calls.hear((track, contests), &sleep.call, (call, false), env) {
                        if let Some(timer) = elapsed(&ruling, calls).filter(|_| !sleep.cannot_time_out()) {
                            sleep.cause = None;
                            inbox.fired.push_back((role, timer));
                        }
                        calls.enter(request, &ruling, env, reporter);
                        if sleep.is_child && matches!(ruling, Ruling::New) {
                            calls.list_if_surplus(role, &sleep.call, env, reporter);
                        }
                    }
                }
                // An earlier instance has left its process at the checkpoint, without a rollback, and this one has gone another way. Or
                // this one has skipped a timer that was due, so that its next timer has the same key.
                Some(earlier)
                    if (track.is_nondeterministic()
                        && !sleep.is_child
                        && !sleep.listen.as_ref().is_some_and(|it| it.is_saved)
                        && (*has_acted || earlier.arguments != call.arguments))
                        || (matcher.has_passed_timer(&sleep.call, track.progress.position)
                            && earlier.arguments != call.arguments) =>
                {
                    let id = earlier.id(&sleep.call);
                    let has_elapsed = !*has_acted
                        && track.is_nondeterministic()
                        && earlier.name.is_empty()
                        && inbox.fired.iter().any(|(its, it)| *its == role && it.key == id);
                    if let (true, Some(Cause::Timer { duration_ms, .. })) = (has_elapsed, &mut sleep.cause) {
                        *duration_ms = duration_ms.saturating_sub(earlier.arguments.unwrap_or(0));
                    }
                    (call.origin, call.execution) = (earlier.origin.clone(), format!("{}+", earlier.execution));
                    reporter.push(Record::DropTimer { role, key: id });
                    // It stays in memory this time, or its wait might never end.
                    reporter.note_shown(track);
                    calls.record(role, &sleep.call, call, reporter);
                }
                Some(_) => {}
            }
        }
        if let Some(call) = calls.call(role, &sleep.call) {
            if let Some((listen, deadline)) = sleep.listen.as_mut().zip(call.deadline()) {
                listen.expired =
                    Some(deadline.due).filter(|due| deadline.is_fixed && *due < env.real_time() && calls.was_cut(role));
            }
            identify(sleep, call);
        }
    }
}

fn elapsed(ruling: &Ruling, calls: &CallLog) -> Option<FiredTimer> {
    let Ruling::Take(id) = ruling else { return None };
    let call = &calls.state.leftover(id)?.call;
    let time = call.arguments.filter(|_| call.kind() == Kind::Timer && call.name == ELAPSED)?;
    Some(FiredTimer { key: id.1.clone(), time: EntryTime(time), outcome: None })
}

/// Replaces the worker's key with the id of the call.
fn identify(sleep: &mut Sleep, call: &Call) {
    let id = call.id(&sleep.call);
    let rename = |key: &mut String| key.replace_range(..sleep.call.len(), &id);
    rename(&mut sleep.key);
    if let Some(listen) = &mut sleep.listen {
        rename(&mut listen.listener.key);
    }
    match &mut sleep.cause {
        Some(Cause::Child(request, _)) => {
            request.id = SessionId(call.name.clone());
            request.on_start.iter_mut().chain(&mut request.on_finish).for_each(rename);
        }
        Some(Cause::Signal(note)) => {
            if let Note::Listen { listener, .. } = &mut **note {
                rename(&mut listener.key);
            }
        }
        Some(Cause::Timer { .. }) | None => {}
    }
    (sleep.is_admitted, sleep.signature) = (true, None);
}

/// Ends the timers and waits of earlier instances, once this one has made all its requests.
pub(crate) fn sweep(track: &Track, instance: &mut Instance, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
    if instance.needs_sweep && instance.is_idle() && !instance.is_out_of_credit() {
        (instance.needs_sweep, instance.has_acted) = (false, true);
        let kept =
            instance.sleeps.iter().filter(|it| it.is_admitted && !it.is_child).map(|it| it.key.clone()).collect();
        calls.decide(Decision::Sweep { role: track.role, kept }, env, reporter);
        reporter.flush();
    }
}

pub(crate) fn register(track: &Track, instance: &mut Instance, env: &Env, reporter: &mut Reporter, calls: &CallLog) {
    let (role, is_settling) = (track.role, instance.is_settling(env));
    let mut cursor = Place::default();
    while let Some(at) = instance.sleeps.next_tagged(SleepTag::Unregistered, &mut cursor) {
        let Sleep { is_child, interest, key, .. } = &instance.sleeps[at];
        if is_settling && *is_child && *interest == Interest::Awaited && !calls.requested.contains(&(role, key.clone()))
        {
            instance.await_settlement(env);
            continue;
        }
        let sleep = &mut *instance.sleeps.get_mut(at);
        let Some(cause) = sleep.cause.take() else { continue };
        if sleep.is_child && calls.requested.contains(&(role, sleep.key.clone())) {
            continue;
        }
        let record = match cause {
            Cause::Timer { at: Some(at), .. } => Record::SetTimerAt { role, key: sleep.key.clone(), at: EntryTime(at) },
            Cause::Timer { duration_ms, .. } => Record::SetTimer { role, key: sleep.key.clone(), duration_ms },
            Cause::Signal(note) => Record::Note { role, note },
            Cause::Child(request, None) => Record::Child { role, request },
            Cause::Child(request, Some(span)) => {
                let id = request.id.clone();
                reporter.push(Record::Child { role, request });
                Record::ChildTrace { id, context: span }
            }
        };
        reporter.push_now(record);
    }
    abandonment::cancel_children(track, instance, reporter, calls);
}

pub(crate) fn fire(track: &mut Track, instance: &mut Instance, timer: &FiredTimer) -> bool {
    // A request that waits for its id may have the key of a claimed timer.
    let position = |is_admitted| {
        instance.sleeps.with_key(&timer.key).find(|(_, it)| it.is_admitted == is_admitted).map(|(at, _)| at)
    };
    let Some(at) = position(true).or_else(|| position(false)) else { return false };
    let (request, now) = (instance.sleeps.remove(at).request, track.advance_clock(timer.time));
    match timer.outcome.as_deref().cloned() {
        None => instance.outbox.write(ToWorker::Fired { request, now }),
        Some(ChildOutcome { id, status, reason, result: Payload { content_type, data } }) => {
            let header =
                ToWorker::Child { request, id: id.0, status: status.name().to_owned(), reason, content_type, now };
            instance.outbox.write_after(<_>::default(), header, data);
        }
    }
    true
}

/// Drops timers that the role has stopped waiting for.
pub(crate) fn abandon(
    track: &Track,
    instance: &mut Instance,
    abandoned: Listing<Sleep>,
    reporter: &mut Reporter,
    calls: &CallLog,
) {
    for mut sleep in abandoned {
        instance.contests.remove(&sleep.call);
        if let Some(call) = calls.call(track.role, &sleep.call).filter(|_| !sleep.is_admitted) {
            identify(&mut sleep, call);
        }
        if track.recorded().is_some() {
            instance.abandoned.push(sleep.key.clone());
        }
        // The key of a request without an id may be the id of a leftover.
        if sleep.is_admitted || !calls.was_cut(track.role) {
            reporter.push(Record::DropTimer { role: track.role, key: sleep.key });
        }
    }
}

/// Ends one wait of a live instance, or `only` that of this request, if its timer has fired. Returns whether it did.
///
/// The search begins after the `skipped` timers, which the instance has not asked for since its last frame.
pub(crate) fn deliver(
    track: &mut Track,
    instance: &mut Instance,
    (only, skipped): (Option<u64>, &mut usize),
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
    inbox: &mut Inbox,
) -> bool {
    let role = track.role;
    // A signal that a repair holds back has come in time.
    let is_answered = |timer: &FiredTimer| {
        let mut held =
            inbox.signals.iter().filter(|it| it.role == role && it.time <= timer.time && calls.holds_back(it));
        let listens = || instance.sleeps.with_key(&timer.key).filter_map(|(_, it)| it.listen.as_ref());
        calls.state.answers.is_some() && held.any(|signal| listens().any(|it| it.listener.accepts(signal)))
    };
    let is_asked = |timer: &FiredTimer| {
        instance.sleeps.with_key(&timer.key).any(|(_, it)| it.is_admitted && only.is_none_or(|only| only == it.request))
            && !is_answered(timer)
    };
    let Some(at) = inbox.fired.iter().skip(*skipped).position(|(its, timer)| *its == role && is_asked(timer)) else {
        return false;
    };
    *skipped += at;
    let Some((_, mut timer)) = inbox.fired.remove(*skipped) else { return false };
    if let Some(outcome) = timer.outcome.as_mut().filter(|it| it.status != Status::Queued)
        && let Some((_, sleep)) = instance.sleeps.with_key(&timer.key).next()
        && let Some(supplied) = calls.state.supplied(role, &sleep.call, None)
    {
        outcome.supply(Payload::json(supplied.json.clone()));
    }
    let has_completed = timer.outcome.as_ref().is_some_and(|it| it.status == Status::Completed);
    let child = instance.sleeps.with_key(&timer.key).next().filter(|_| has_completed).map(|(_, it)| it.call.clone());
    if instance.sleeps.with_key(&timer.key).any(|(_, it)| it.listen.is_some()) {
        cancellations::note_timeout(track, env, reporter, calls);
    }
    fire(track, instance, &timer);
    reporter.record(track, Event::Fired(Box::new(timer)));
    if let Some(key) = child {
        abandonment::note_success((track, instance), &key, env, reporter, calls);
    }
    // Without its record, another answer or a stop could take its place.
    reporter.mark_choice();
    if inbox.fired.len() >= MAX_REPEATED_TIMERS {
        reporter.flush();
    }
    true
}
