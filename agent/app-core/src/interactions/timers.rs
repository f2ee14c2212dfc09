//! Registers an instance's waits for timers, children and signals with the cluster, and ends those whose timer has fired.

use rekindle_statemachine::apps::journal::{ChildOutcome, Event, FiredTimer, Record};
use rekindle_statemachine::apps::payload::Payload;
use rekindle_wire::frames::ToWorker;

use super::instance::Cause;
use super::{CallLog, Inbox, Instance, Sleep};
use crate::journal::{Reporter, Track};

pub(crate) fn admit_children(track: &Track, instance: &mut Instance, reporter: &mut Reporter, calls: &mut CallLog) {
    for Sleep { key, cause, .. } in &mut instance.sleeps {
        if let Some(Cause::Child(request, _)) = cause {
            let key = if request.detached { key.strip_suffix("/started").unwrap_or(key) } else { key };
            calls.admit_child(track, key, request, reporter);
        }
    }
}

pub(crate) fn register(track: &Track, instance: &mut Instance, reporter: &mut Reporter, calls: &CallLog) {
    let role = track.role;
    for sleep in &mut instance.sleeps {
        let Some(cause) = sleep.cause.take() else { continue };
        if sleep.is_child && calls.requested.contains(&(role, sleep.key.clone())) {
            continue;
        }
        let record = match cause {
            Cause::Timer { duration_ms } => Record::SetTimer { role, key: sleep.key.clone(), duration_ms },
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
}

pub(crate) fn fire(track: &mut Track, instance: &mut Instance, timer: &FiredTimer) -> bool {
    let Some(at) = instance.sleeps.iter().position(|sleep| sleep.key == timer.key) else { return false };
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
pub(crate) fn abandon(track: &Track, instance: &mut Instance, abandoned: Vec<Sleep>, reporter: &mut Reporter) {
    for sleep in abandoned {
        if track.recorded().is_some() {
            instance.abandoned.push(sleep.key.clone());
        }
        reporter.push(Record::DropTimer { role: track.role, key: sleep.key });
    }
}

/// Ends one wait of a live instance, or `only` that of this request, if its timer has fired. Returns whether it did.
pub(crate) fn deliver(
    track: &mut Track,
    instance: &mut Instance,
    only: Option<u64>,
    reporter: &mut Reporter,
    calls: &CallLog,
    inbox: &mut Inbox,
) -> bool {
    let (role, is_race) = (track.role, instance.pending() > 1);
    let is_asked = |timer: &FiredTimer| {
        instance.sleeps.iter().any(|it| it.key == timer.key && only.is_none_or(|only| only == it.request))
            && !calls.is_of_dropped_child(timer)
    };
    let Some(at) = inbox.fired.iter().position(|(its, timer)| *its == role && is_asked(timer)) else {
        return false;
    };
    let (_, timer) = inbox.fired.remove(at);
    // Without its record, a signal that arrives later could take the place of the timeout.
    let is_race = is_race || instance.sleeps.iter().any(|sleep| sleep.listen.is_some());
    fire(track, instance, &timer);
    reporter.record(track, Event::Fired(Box::new(timer)));
    if is_race {
        reporter.mark_choice();
    }
    true
}
