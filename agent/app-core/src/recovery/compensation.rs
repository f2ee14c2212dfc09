//! Compensates the steps that a rollback has displaced: one at a time, newest first, and before any role starts again.
//!
//! Each runs in an instance of its own, which adopts the step's outcome and does not call the role's function.

use bytes::Bytes;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::journal::{Attempt, Release, Verdict};
use rekindle_statemachine::apps::payload::truncated;
use rekindle_statemachine::apps::rollback::Change;
use rekindle_statemachine::apps::rollback::effects::Displaced;
use rekindle_statemachine::ids::EntryTime;
use rekindle_wire::frames::{FromWorker, ToWorker};

use super::role::{Compensation, backoff};
use super::{Failure, Lifecycle, NEVER, Role, Slot};
use crate::interactions::CallLog;
use crate::journal::{Env, Recorder, Reporter, Track};

/// Which instances may start.
#[derive(Debug)]
pub(crate) enum Gate {
    Open,
    Closed,
    /// Only an instance that compensates this outcome of the role may start.
    Only(RoleId, Box<Compensation>),
}

fn displaced(calls: &CallLog) -> impl Iterator<Item = (RoleId, &String, &Displaced)> {
    let roles = calls.state.effects.iter();
    roles.flat_map(|(role, effects)| effects.displaced.iter().map(|(key, step)| (*role, key, step)))
}

pub(crate) fn is_pending(calls: &CallLog) -> bool {
    displaced(calls).any(|(.., step)| step.to_compensate().is_some())
}

pub(crate) fn is_pending_for(role: RoleId, calls: &CallLog) -> bool {
    displaced(calls).any(|(its, _, step)| its == role && step.to_compensate().is_some())
}

pub(crate) fn gate(slots: &[Slot], calls: &CallLog) -> Gate {
    // A step that is still running may need a compensation, and is newer than those that have ended.
    let still_runs = |(role, _, step): (RoleId, &String, &Displaced)| {
        let instance = slots[role.index()].role.as_ref().map(|role| &role.instance);
        step.call.has_compensation && step.open.is_some() && instance.is_some_and(|it| it.is_rolled_back)
    };
    if calls.pause.is_some() || calls.awaits_upgrade() || displaced(calls).any(still_runs) {
        return Gate::Closed;
    }
    let due = displaced(calls).filter_map(|(role, key, step)| Some((role, key, step, step.to_compensate()?)));
    let Some((role, key, step, outcome)) = due.max_by_key(|(.., outcome)| outcome.order) else { return Gate::Open };
    // A stopping session may have begun to compensate it under another idempotency key.
    let begun = displaced(calls).map(|(.., it)| it).find(|it| it.call.compensates == Some(outcome.order));
    let execution = begun.unwrap_or(step).call.execution.clone();
    Gate::Only(role, Box::new(Compensation { key: key.clone(), outcome: outcome.clone(), execution, running: None }))
}

/// Pauses the session if the next compensation was not saved, so that no new instance can run it.
pub(crate) fn check(slots: &[Slot], env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
    if let Gate::Only(role, next) = gate(slots, calls)
        && !next.outcome.value.describes_undo()
    {
        let (name, step) = (env.network.role_name(role), &next.outcome.attempt.name);
        calls.pause = Some(format!(
            "role `{name}` was rolled back across step `{step}`, whose compensation could not be saved\n\
             hint: undo the step yourself, then resume the session; the session's log says why it was not saved"
        ));
        calls.change(Change::Blocked { role, key: next.key }, reporter);
    }
}

/// Handles a frame from an instance that runs a compensation.
pub(crate) fn accept(
    role: &mut Role,
    track: &Track,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
    header: FromWorker,
) -> Option<Failure> {
    note_in_timeline(role.compensation.as_deref_mut()?, track, &mut reporter.timeline, &header, env.now);
    let Compensation { key, outcome, execution, .. } = role.compensation.as_deref().cloned()?;
    match header {
        FromWorker::Done { compensations: true, .. } => {
            role.instance.outbox.write(ToWorker::Cancel { reason: "the role was rolled back".to_owned() });
        }
        FromWorker::Step { request, .. } => {
            let run = ToWorker::Run { request, unknown: false, timed_out: false, execution };
            role.instance.outbox.write_after(reporter.flush(), run, Bytes::new());
        }
        FromWorker::Complete { outcome: Verdict::Ok, .. } => {
            calls.change(Change::Forget { role: track.role, key }, reporter);
            reporter.mark_choice();
            reporter.stream(track.role, &outcome.attempt.key, 0, None, env);
            reporter.log(track.role, "info", format!("step `{}` was compensated", outcome.attempt.name), env);
            role.failed_compensations = 0;
            role.restart_at(if track.base().down { NEVER } else { env.now });
        }
        FromWorker::Complete { error, .. } => {
            return Some(Failure::Exception { error: error.unwrap_or_default(), traceback: String::new() });
        }
        FromWorker::Done { .. } if role.lifecycle == Lifecycle::Running => {
            return Some(Failure::Violation("its worker did not adopt the step".to_owned()));
        }
        FromWorker::Log { level, text, .. } if role.lifecycle == Lifecycle::Running => {
            reporter.log_for_worker(track.role, &level, text, env);
        }
        _ => {}
    }
    None
}

fn note_in_timeline(
    compensation: &mut Compensation,
    track: &Track,
    timeline: &mut Recorder,
    header: &FromWorker,
    now: EntryTime,
) {
    match header {
        FromWorker::Step { key, name, attempt, preview, .. } => {
            let attempt = Attempt { key: truncated(key.clone()), name: truncated(name.clone()), number: *attempt };
            compensation.running = Some(timeline.compensation_started(track, attempt, preview.as_deref(), now));
        }
        FromWorker::Complete { outcome, error, .. } => {
            if let Some(running) = compensation.running.take() {
                timeline.compensation_ended(track, running, (*outcome, error.as_deref()), now);
            }
        }
        _ => {}
    }
}

/// Schedules the retry of a failed compensation. Returns a pause once the retries are exhausted.
pub(crate) fn fail(role: &mut Role, id: RoleId, env: &Env, reporter: &mut Reporter, error: &str) -> Option<Release> {
    let step = role.compensation.as_ref().map(|it| it.outcome.attempt.name.clone()).unwrap_or_default();
    let cause = format!("role `{}` could not compensate step `{step}`: {error}", env.network.role_name(id));
    reporter.log(id, "error", cause.clone(), env);
    role.failed_compensations += 1;
    role.restart_at(backoff(role.failed_compensations, env.now));
    let pause = || Release::Paused { reason: truncated(cause), retry: None };
    (role.failed_compensations > env.spec.max_restarts).then(pause)
}
