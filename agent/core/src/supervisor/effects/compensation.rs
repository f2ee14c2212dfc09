//! Runs the compensations of the steps that a rollback has undone, such as the refund of a charge: one at a time, newest first, and before
//! any role starts again. If a step's outcome is unknown, it is first *settled*: looked up, or repeated under its idempotency key.
//!
//! Each settlement and compensation runs in a worker instance of its own, which does not call the role's function.

use bytes::Bytes;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::{Call, Consent, Displaced};
use rekindle_model::interactions::ledger::{Decision, Doubt, LeftoverId, Standing};
use rekindle_model::journal::{Attempt, StepOutcome, Verdict};
use rekindle_model::report::Release;
use rekindle_model::rollback::Change;
use rekindle_model::values::payload::{Payload, truncated};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{FromWorker, Restart, RestartKind, Settle, ToWorker};

use super::{discrepancies, losses};
use crate::interactions::CallLog;
use crate::interactions::steps::grades::{Grade, Graded};
use crate::interactions::steps::verdicts;
use crate::interactions::stopping::compensations;
use crate::journal::{Env, Recorder, Reporter, Track, Violation};
use crate::supervisor::role::{Compensation, backoff};
use crate::supervisor::{Duty, Failure, Lifecycle, NEVER, Role, Slot, Stores};

/// A step whose attempts have ended has had its chances, so settling it takes at most this many more attempts.
const DOUBT_ATTEMPTS: u32 = 3;
/// The time that each of them gets beyond the step's own timeout.
const DOUBT_TIMEOUT_MS: u64 = 30_000;

/// Which instances may start.
#[derive(Debug)]
pub(crate) enum Gate {
    Open,
    Closed,
    /// Only an instance that settles or compensates this step of the role may start.
    Only(RoleId, Box<Compensation>),
}

pub(crate) fn is_pending(calls: &CallLog) -> bool {
    let index = calls.index();
    let has_undecided = !(index.pending.is_empty() && index.unsettled.is_empty() && index.detached.is_empty());
    !index.undoing.is_empty() || has_undecided
}

pub(crate) fn is_pending_for(role: RoleId, calls: &CallLog) -> bool {
    let index = calls.index();
    index.undoing.iter().any(|id| id.0 == role) || index.pending.contains(&role)
}

/// Whether a leftover with a compensation is still running. It is newer than those that have ended.
fn awaits_outcome(slots: &[Slot], calls: &CallLog) -> bool {
    let is_running = |role: RoleId| slots[role.index()].role.as_ref().is_some_and(|it| it.instance.is_rolled_back);
    calls.index().unsettled.iter().any(|id| is_running(id.0))
}

fn next_to_settle(calls: &CallLog) -> Option<(&LeftoverId, &Displaced)> {
    calls.index().unsettled.iter().find_map(|id| Some((id, calls.state.leftover(id).filter(|it| it.needs_settling())?)))
}

fn next_to_undo(calls: &CallLog) -> Option<(&LeftoverId, &Displaced, &StepOutcome)> {
    let id = calls.index().undoing.last()?;
    let step = calls.state.leftover(id)?;
    Some((id, step, step.success()?))
}

pub(crate) fn gate(slots: &[Slot], calls: &CallLog) -> Gate {
    if calls.pause.is_some() || calls.awaits_release() || awaits_outcome(slots, calls) {
        return Gate::Closed;
    }
    let only = |(role, id): &LeftoverId, duty, call: &Call| {
        Gate::Only(
            *role,
            Box::new(Compensation {
                key: id.clone(),
                duty,
                execution: call.execution.clone(),
                running: None,
                deadline: None,
                raised: None,
            }),
        )
    };
    let first_key = |step: &Displaced| step.call.origin.clone().unwrap_or_else(|| step.key.clone());
    if let Some((id, step)) = next_to_settle(calls) {
        let attempt = step.open.as_ref().and_then(|key| key.rsplit_once('/')?.1.parse().ok());
        let attempt = attempt.or(step.call.doubted_attempt()).unwrap_or(1);
        let intent = step.call.intent().unwrap_or_default().to_owned();
        let settle = Settle { key: first_key(step), name: step.call.name.clone(), attempt, intent };
        return only(id, Duty::Settle(settle), &step.call);
    }
    let Some((id, step, outcome)) = next_to_undo(calls) else { return Gate::Open };
    // A late success is newer than any leftover.
    if !calls.held.is_empty() {
        return Gate::Closed;
    }
    // A stopping session may have begun to compensate it under another idempotency key.
    let begun = calls.state.leftovers().map(|(.., it)| it).find(|it| it.call.compensates() == Some(outcome.order));
    let mut outcome = outcome.clone();
    if step.standing != Standing::Unsorted {
        let key = if begun.is_some() { step.key.clone() } else { first_key(step) };
        outcome.attempt.key = format!("{key}/{}", outcome.attempt.number);
    }
    only(id, Duty::Undo(outcome), &begun.unwrap_or(step).call)
}

/// Decides which leftovers are compensated, once all are settled, and makes room for the next compensation.
pub(crate) fn advance(slots: &mut [Slot], env: &Env, stores: &mut Stores) {
    if let Some((role, key)) =
        next_to_settle(&stores.calls).map(|it| it.0.clone()).filter(|_| Mutant::NotSettled.is_injected())
    {
        stores.calls.change(Change::Forget { role, key }, &mut stores.reporter);
    }
    end_overdue(slots, env, stores);
    if stores.calls.pause.is_some() || stores.calls.awaits_release() || awaits_outcome(slots, &stores.calls) {
        return;
    }
    if next_to_settle(&stores.calls).is_none() {
        if !stores.calls.index().pending.is_empty() || stores.calls.state.awaits_renewal() {
            let withdrawn = stores.calls.withdraw_by(Decision::Pivot, env, &mut stores.reporter);
            losses::note_callbacks(&withdrawn, true, env, stores);
            stores.reporter.mark_choice();
        }
        discrepancies::accept_decided(env, stores);
    }
    let mut restarts = std::mem::take(&mut stores.calls.stale_tokens);
    restarts
        .retain(|id| env.stop.is_none() && slots[id.index()].role.as_ref().is_some_and(|role| !role.has_returned()));
    restarts.extend(stores.calls.index().undoing.iter().map(|id| id.0));
    restarts.extend(next_to_settle(&stores.calls).map(|(id, _)| id.0));
    for id in restarts {
        // A role has one instance at a time.
        if let Some(role) =
            slots[id.index()].role.as_mut().filter(|it| it.lifecycle == Lifecycle::Running && it.compensation.is_none())
        {
            role.restart =
                Some(Restart::new(RestartKind::Rollback, "it has not repeated calls that a rollback had kept"));
            role.instance.held = false;
            role.restart_at(env.now);
        }
    }
    if next_to_settle(&stores.calls).is_some() {
        return;
    }
    let Some((id, step, outcome)) = next_to_undo(&stores.calls) else {
        (stores.calls.is_accepting, stores.calls.is_concluding) = (false, false);
        return;
    };
    let (name, call) = (env.network.role_name(id.0), step.call.describe());
    if !outcome.value.describes_undo() && step.call.doubt.is_some() {
        // It was settled after the decision to undo it.
        stores.calls.decide(Decision::Accept(vec![id.clone()]), env, &mut stores.reporter);
        return advance(slots, env, stores);
    }
    let reason = if !outcome.value.describes_undo() {
        format!(
            "role `{name}` was rolled back across {call}, whose compensation could not be saved\n\
             hint: undo the step yourself, then resume the session; the session's log says why it was not saved"
        )
    } else if env.stop.is_none() && step.consent != Consent::Given && discrepancies::holds_token(step, &stores.calls) {
        format!(
            "role `{name}` was rolled back across {call}\nhint: {}; then resume the session",
            discrepancies::TOKEN_HINT
        )
    } else {
        return;
    };
    discrepancies::pause(reason, vec![id.clone()], stores);
}

/// Handles a frame from an instance that settles or compensates a step.
pub(crate) fn accept(
    role: &mut Role,
    track: &Track,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
    (header, data): (FromWorker, Bytes),
) -> Option<Failure> {
    note_in_timeline(role.compensation.as_deref_mut()?, track, &mut reporter.timeline, &header, env.real_time());
    let Compensation { key, duty, execution, raised, .. } = role.compensation.as_deref().cloned()?;
    match header {
        FromWorker::Done { compensations: true, .. } => {
            role.instance.outbox.write(ToWorker::Cancel { reason: "the role was rolled back".to_owned() });
        }
        FromWorker::Compensable { orders, more } => compensations::accept(&mut role.instance, orders, !more),
        FromWorker::Step { request, timeout_ms, .. } => {
            // The deadline comes before the worker gives up a run that has timed out, which a second run must not overtake.
            let may_time_out = timeout_ms.is_some() && matches!(duty, Duty::Settle(_));
            let is_doubted = is_doubt(track.role, &key, calls);
            let is_idempotent =
                calls.state.leftover(&(track.role, key.clone())).is_some_and(|it| it.call.is_idempotent());
            if let Some(own) = role.compensation.as_mut().filter(|_| is_doubted || may_time_out) {
                own.deadline = Some(EntryTime(timeout_ms.unwrap_or(0).saturating_add(env.now.0 + DOUBT_TIMEOUT_MS)));
                own.raised = is_doubted.then(|| doubt_rerun((track.role, key), env, reporter, calls)).flatten();
            }
            let run = ToWorker::Run {
                request,
                unknown: matches!(duty, Duty::Settle(_)),
                lookup: matches!(duty, Duty::Settle(_)) && !is_idempotent,
                timed_out: false,
                reruns: 0,
                execution,
                key: None,
                assigned: None,
                supplied: None,
                tenure: None,
                early: None,
                remaining_ms: None,
                heartbeat: None,
            };
            role.instance.outbox.write_after(reporter.flush(), run, Bytes::new());
        }
        FromWorker::Complete { outcome, error, content_type, failure, unkeyed, .. } => {
            if unkeyed {
                calls.note_unkeyed(track.role, &key, true, env, reporter);
            }
            let failure = failure.map(|miss| Graded::of(&miss, env.rules.grades));
            let verdict = verdicts::of_settlement((outcome, failure));
            let has_succeeded =
                calls.state.leftover(&(track.role, key.clone())).is_some_and(|it| it.success().is_some());
            let error = truncated(error.unwrap_or_default());
            if let Some(number) =
                raised.filter(|_| failure.is_some_and(|miss| miss.grade != Grade::Lost && !miss.is_final_refusal()))
            {
                calls.reassess((track.role, key.clone()), Doubt::Raised(number), env, reporter);
            }
            match (duty, verdict) {
                (Duty::Undo(outcome), Verdict::Ok) => {
                    if let Some(step) = calls.state.leftover(&(track.role, key.clone())) {
                        calls.retract_stream(track.role, step, env, reporter);
                    }
                    calls.change(Change::Forget { role: track.role, key }, reporter);
                    reporter.log(track.role, "info", format!("step `{}` was compensated", outcome.attempt.name), env);
                }
                // The worker of the original attempt has reported a late success meanwhile.
                (Duty::Settle(_), _) if has_succeeded => {}
                (Duty::Settle(Settle { name, attempt: number, .. }), Verdict::Ok | Verdict::Error) => {
                    let value = Payload { content_type: content_type.unwrap_or_default(), data };
                    if let Err(refusal) = value.check("the outcome of a step") {
                        return Some(Failure::Violation(refusal.into()));
                    }
                    let finding = if verdict == Verdict::Ok { "has taken effect" } else { "has had no effect" };
                    reporter.log(track.role, "info", format!("step `{name}` was interrupted, and {finding}"), env);
                    calls.settle_unclear((track.role, &key), env, reporter);
                    if verdict == Verdict::Ok {
                        let (attempt, order) =
                            (Attempt { key: format!("{key}/{number}"), name, number }, calls.next_order());
                        calls.complete(
                            track.role,
                            &key,
                            StepOutcome { attempt, verdict, value, error, order, time: env.real_time() },
                            reporter,
                        );
                    } else {
                        if is_doubt(track.role, &key, calls) {
                            calls.refuted.insert((track.role, key.clone()));
                        }
                        calls.change(Change::Forget { role: track.role, key }, reporter);
                    }
                }
                _ => return Some(Failure::of(error)),
            }
            reporter.mark_choice();
            end(role, track, env);
        }
        FromWorker::Done { .. } if role.lifecycle == Lifecycle::Running => {
            return Some(Failure::Violation(Violation::Frame("its worker did not adopt the step".to_owned())));
        }
        FromWorker::Log { level, text, .. } if role.lifecycle == Lifecycle::Running => {
            reporter.log_for_worker(track.role, &level, text, env);
        }
        _ => {}
    }
    None
}

/// Settling runs an idempotent step again, which may act and never report. Returns its last attempt if it had only raised errors so far.
fn doubt_rerun(id: LeftoverId, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) -> Option<u32> {
    let call = &calls.state.leftover(&id)?.call;
    let Doubt::Raised(number) = call.doubt.filter(|_| call.is_idempotent())? else { return None };
    calls.reassess(id, Doubt::Unknown(number), env, reporter);
    Some(number)
}

/// Whether the leftover is in doubt because of attempts that have ended.
fn is_doubt(role: RoleId, id: &str, calls: &CallLog) -> bool {
    calls.state.leftover(&(role, id.to_owned())).is_some_and(|it| it.is_in_doubt() && it.open.is_none())
}

/// When the role's instance has had enough time to settle a step.
pub(crate) fn deadline(role: &Role) -> Option<EntryTime> {
    role.compensation.as_ref()?.deadline.filter(|_| role.lifecycle == Lifecycle::Running || role.performs_duty())
}

fn end_overdue(slots: &mut [Slot], env: &Env, stores: &mut Stores) {
    for Slot { track, role, .. } in slots {
        if let Some(role) = role.as_mut().filter(|role| deadline(role).is_some_and(|at| at <= env.now)) {
            // No retry follows, because it could overtake the run that is still in flight.
            role.failed_compensations = env.spec.max_restarts;
            role.instance.is_abandoned = true;
            fail(role, track, env, stores, "it did not finish in time");
        }
    }
}

fn end(role: &mut Role, track: &Track, env: &Env) {
    role.failed_compensations = 0;
    role.restart_at(if track.is_retired() { NEVER } else { env.now });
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
            // Under the step's own key, a settlement would look like a call of the next execution.
            let (key, name) = match compensation.duty {
                Duty::Settle(_) => (format!("undo/settle/{key}"), format!("settle {name}")),
                Duty::Undo(_) => (key.clone(), name.clone()),
            };
            let attempt = Attempt { key: truncated(key), name: truncated(name), number: *attempt };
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

/// Schedules the retry of a failed instance. Once the retries are exhausted, a compensation pauses the session, and a step that could not
/// be settled stays in doubt.
pub(crate) fn fail(role: &mut Role, track: &Track, env: &Env, stores: &mut Stores, error: &str) -> Option<Release> {
    let Compensation { key, duty, .. } = role.compensation.as_deref().cloned()?;
    let (verb, step) = match &duty {
        Duty::Settle(it) => ("settle", &it.name),
        Duty::Undo(it) => ("compensate", &it.attempt.name),
    };
    let cause = format!("role `{}` could not {verb} step `{step}`: {error}", env.network.role_name(track.role));
    stores.reporter.log(track.role, "error", cause.clone(), env);
    let has_retries = role.failed_compensations < env.spec.max_restarts;
    role.failed_compensations = role.failed_compensations.saturating_add(1);
    role.restart_at(backoff(role.failed_compensations, env.now).max(role.retry_at));
    let is_exhausted = is_doubt(track.role, &key, &stores.calls) && role.failed_compensations >= DOUBT_ATTEMPTS;
    match duty {
        _ if has_retries && !is_exhausted => None,
        Duty::Undo(_) => {
            stores.reporter.diagnose(
                &cause,
                crate::journal::Cause::Compensation { role: env.network.role_name(track.role).to_owned() },
            );
            Some(Release::Paused { reason: truncated(cause), retry: None })
        }
        Duty::Settle(_) => {
            stores.calls.decide(Decision::Doubt((track.role, key)), env, &mut stores.reporter);
            end(role, track, env);
            None
        }
    }
}
