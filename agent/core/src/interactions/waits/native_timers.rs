//! Records the order in which the timers of a role's programming language fire, such as `asyncio.sleep` and `asyncio.timeout`, so that a
//! replay fires them at the same points.
//!
//! The worker asks before it fires a timer, and fires it when the answer arrives. So a firing has the same place among the role's answers
//! in every run. Only the SDK reads the text that names the timers.
//!
//! A replay skips a recorded timer that the code no longer sets. Another timer fires by the clock, and only if the
//! replay is stuck without it.

use rekindle_model::journal::{Elapsed, Event};
use rekindle_model::limits;
use rekindle_wire::frames::{Firing, ToWorker};

use crate::interactions::{Arrival, Instance};
use crate::journal::{Env, Reporter, Track, Violation};

/// Part of the keys of the steps with which Python's SDK has marked a timer up to release 0.6.
const MARKER_KEY: &str = "/asyncio-timer/";
const MAX_TEXT_BYTES: usize = 64 << 10;
/// A task that polls must not fill the journal of a role without checkpoints.
const MAX_OPTIONAL_EVENTS: usize = limits::JOURNAL_EVENTS / 5;
const MAX_OPTIONAL_BYTES: usize = limits::JOURNAL_BYTES / 2;

/// The timers that a worker waits to fire.
#[derive(Debug)]
pub(crate) struct DueTimers {
    pub(crate) timers: String,
    /// The number of frames that the worker had handled.
    pub(crate) seen: u64,
    pub(crate) is_optional: bool,
}

/// The number of firings that a new instance replays. `None` if its timers are not recorded: the copies of a voting role would each
/// have their own timing, and a transcript has no place for an answer without a request.
pub(crate) fn recorded(track: &Track, env: &Env) -> Option<usize> {
    let is_marker = |event: &Event| event.outcome().is_some_and(|it| it.attempt.key.contains(MARKER_KEY));
    let is_supported = env.has_direct_workers() && !track.is_nondeterministic();
    let firings = track.numbered_from(track.progress.position).filter(|(_, it)| matches!(it, Event::Elapsed(_)));
    (is_supported && !track.events().iter().any(is_marker)).then(|| firings.count())
}

/// Handles `elapse`.
pub(crate) fn accept(instance: &mut Instance, due: DueTimers) -> Result<(), Violation> {
    if due.timers.len() > MAX_TEXT_BYTES {
        return Err(Violation::Frame(format!("the names of its due timers exceed {MAX_TEXT_BYTES} bytes")));
    }
    instance.due_timers = Some(Box::new(due));
    Ok(())
}

/// Answers `elapse` for an instance that cannot advance otherwise. Returns whether it did.
pub(crate) fn answer(track: &mut Track, instance: &mut Instance, reporter: &mut Reporter) -> bool {
    // The role sees such a stop first, so the journal must have it first.
    let may_answer = instance.stop != Arrival::Unrecorded && !instance.has_stopped();
    // A timeout must not end a call that the agent holds.
    let may_answer = may_answer && !(instance.has_due_timeout() && instance.matcher.hold_deadline().is_some());
    let Some(due) = instance.due_timers.take_if(|_| may_answer) else { return false };
    let DueTimers { timers, seen, is_optional } = *due;
    let is_full = is_optional && (track.len() > MAX_OPTIONAL_EVENTS || track.bytes() > MAX_OPTIONAL_BYTES);
    let firing = if instance.outbox.has_unseen_replay(seen) {
        Firing::Declined
    } else if track.recorded().is_some()
        || is_full
        || !instance.actions.is_empty()
        || track.was_ended()
        || track.is_retired()
    {
        instance.shown.has_unrecorded_timer |= is_full;
        Firing::Unrecorded
    } else {
        reporter.record(track, Event::Elapsed(Box::new(Elapsed { timers: timers.clone() })));
        reporter.mark_choice();
        Firing::Recorded
    };
    instance.outbox.write(ToWorker::Elapsed { timers, firing });
    true
}

/// Repeats a recorded firing. The SDK waits until the role has set the timers, and skips those that it no longer sets.
pub(crate) fn repeat(instance: &mut Instance, timers: &str) {
    instance.outbox.write(ToWorker::Elapsed { timers: timers.to_owned(), firing: Firing::Replayed });
}
