//! Finds the steps that succeeded but whose results the role never received because a concurrent call was abandoned, such as the finished
//! branches of a task group that has timed out.
//!
//! No SDK can see whether a result was used. The journal shows which answer has ended the block, and which calls were open beside it.

use std::collections::BTreeSet;

use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::{Kind, split_id};
use rekindle_model::journal::{BACKOFF_KEY, Event, Verdict};
use rekindle_model::session::lifecycle::Status;

use crate::interactions::CallLog;
use crate::journal::Track;

/// An answer, as far as it matters for the block in which it arrives.
#[derive(Clone, Copy, Debug)]
enum Answer<'a> {
    /// The step or child with this key has had its effect.
    Effect(&'a str),
    /// A stop or a timer of the role's language, which can end any block.
    Interruption,
    /// A step or child has failed. If the role has reacted with the abandonment, any block may have ended with it.
    Failure,
    /// A timer, signal, message or read. It can win a race against the blocks that had not ended when it was requested at this position.
    Rival(u64),
}

/// The keys of the successes since this position, at which an abandoned call was made, whose blocks may have failed or were cancelled.
///
/// The winner of a race is not among them, because its own success is the answer that has led to the abandonment. With
/// `interrupted`, the SDK has seen another cause, so the last answer has won nothing.
pub(crate) fn lost_successes(
    track: &Track,
    calls: &CallLog,
    abandoned: &BTreeSet<String>,
    (since, interrupted): (u64, bool),
) -> Vec<String> {
    let mut retried = BTreeSet::new();
    let mut lost = Vec::new();
    // The earliest position from which the successes before the current event are lost.
    let mut from: Option<u64> = None;
    let mut is_last = true;
    for (position, event) in track.passed_since(since).rev() {
        let Some(answer) = answer(track, calls, event, abandoned, &mut retried) else { continue };
        if is_last && interrupted {
            from = Some(since);
        }
        match answer {
            Answer::Effect(key) if from.is_some_and(|from| from <= position) => lost.push(key.to_owned()),
            Answer::Interruption => from = Some(since),
            Answer::Failure if is_last => from = Some(since),
            Answer::Effect(_) => {}
            // In TypeScript, the losers of a race are abandoned only when the role ends.
            Answer::Failure | Answer::Rival(_) => {
                let requested = if let Answer::Rival(at) = answer { Some(at) } else { request_of(track, calls, event) };
                from = from.into_iter().chain(requested).min();
            }
        }
        is_last = false;
    }
    lost
}

/// The keys of the listed successes since this position. A replay cannot tell where the recorded run has abandoned its call.
pub(crate) fn listed_successes(track: &Track, calls: &CallLog, since: u64) -> Vec<String> {
    let later = track.numbered_from(since.max(track.base().position));
    let keys = later.filter_map(|(_, event)| success(event));
    keys.filter(|key| calls.call(track.role, key).is_some_and(|it| it.is_unreceived)).map(str::to_owned).collect()
}

fn success(event: &Event) -> Option<&str> {
    match event {
        Event::Step(outcome) if outcome.verdict == Verdict::Ok => Some(outcome.attempt.step()),
        Event::Fired(timer) if timer.outcome.as_ref().is_some_and(|it| it.status == Status::Completed) => {
            Some(split_id(&timer.key).1)
        }
        _ => None,
    }
}

/// `None` if the role's code does not see the event. `retried` collects the steps that have later attempts.
fn answer<'a>(
    track: &Track,
    calls: &CallLog,
    event: &'a Event,
    abandoned: &BTreeSet<String>,
    retried: &mut BTreeSet<&'a str>,
) -> Option<Answer<'a>> {
    if let Some(outcome) = event.outcome() {
        let key = outcome.attempt.step();
        if !retried.insert(key) || abandoned.contains(key) {
            return None;
        }
    }
    let rival = || Answer::Rival(request_of(track, calls, event).unwrap_or(track.progress.position));
    if let Some(key) = success(event) {
        let is_effect = calls.call(track.role, key).is_some_and(Call::is_effect);
        return (!abandoned.contains(key)).then(|| if is_effect { Answer::Effect(key) } else { rival() });
    }
    match event {
        Event::Step(_) => Some(Answer::Failure),
        Event::Stopped(_) | Event::Elapsed(_) => Some(Answer::Interruption),
        Event::Fired(timer) => match &timer.outcome {
            Some(child) if child.status == Status::Queued || abandoned.contains(split_id(&timer.key).1) => None,
            Some(_) => Some(Answer::Failure),
            None => (!timer.key.ends_with(BACKOFF_KEY)).then(rival),
        },
        Event::Signal(_) | Event::Received { .. } => Some(rival()),
        Event::Sent { .. }
        | Event::Output
        | Event::Cancelled
        | Event::Taken(_)
        | Event::Shown
        | Event::Withdrawn(_) => None,
    }
}

/// The position at which the role has made the request that this event answers, if the ledger has it.
fn request_of(track: &Track, calls: &CallLog, event: &Event) -> Option<u64> {
    match event {
        Event::Step(outcome) => calls.call(track.role, outcome.attempt.step()).map(|call| call.position),
        Event::Fired(timer) => calls.call(track.role, split_id(&timer.key).1).map(|call| call.position),
        Event::Signal(signal) => {
            let waits = calls.state.calls_of(track.role).filter(|(_, it)| it.kind() == Kind::Wait);
            let suffix = format!("/signal/{}", signal.name());
            let own = waits.filter(|(key, _)| key.rsplit_once('/').is_some_and(|(group, _)| group.ends_with(&suffix)));
            own.map(|(_, call)| call.position).max()
        }
        _ => None,
    }
}
