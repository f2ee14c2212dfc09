//! Handles an agent's report that a worker failed.

use rekindle_model::ids::EntryTime;
use rekindle_model::printable::truncate_front;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::FailureKind;

use crate::command::FailureCause;
use crate::directive::DirectiveChange;
use crate::reasons::StopReason;
use crate::recovery::{FailedRole, Scope};
use crate::rules::budget::{self, Verdict};
use crate::rules::context::{Process, Report, RuleContext, reconcile, require_current};
use crate::rules::recovery_start::{self, Failure};
use crate::rules::{crash_loop, pause, placement, session_end, transfer, version};
use crate::session::Session;
use crate::spec::Rules;

/// A failure as the agent observed it.
pub(crate) struct ObservedFailure<'a> {
    pub(crate) kind: FailureKind,
    pub(crate) cause: &'a FailureCause,
    pub(crate) detected: EntryTime,
    pub(crate) stderr_tail: &'a str,
}

/// Handles [`AgentReport::ReportFailure`](crate::command::AgentReport::ReportFailure).
pub(crate) fn report_failure(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    report: Report<'_>,
    seen: &ObservedFailure<'_>,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    let process = report.process;
    let (role, _) = require_current(ctx, session, process)?;
    let name = ctx.image.role_name(process.role);
    if role.done {
        return Err(Rejection::invalid(format!("role `{name}` is done")));
    }
    let cause = seen.cause.bounded();
    if role.destination().is_some() {
        fail_at_destination(ctx, session, process, seen, effects);
        return Ok(EntryReply::Done);
    }
    if let FailureCause::CannotRun { message } = &cause
        && budget::ends_sessions(session.spec.budget)
    {
        let reason = StopReason::CannotRun { role: name.to_owned(), message: message.clone() };
        session_end::fail(ctx, session, reason, effects);
        return Ok(EntryReply::Done);
    }
    let counted = session.open_recovery().is_some_and(|open| open.opening.counts(process.role, process.incarnation));
    if counted {
        return Ok(EntryReply::Done);
    }
    let (reported, is_all) = done_by(ctx, session, report, &cause)?;
    // Kind `worker` loses only the process; every other kind also loses the agent's record of the events.
    let history = if seen.kind == FailureKind::Worker {
        reported
    } else {
        recovery_start::history_after(&session.roles[process.role.index()], seen.kind, session.spec.retention)
    };
    let mut failed = FailedRole { role: process.role, kind: seen.kind, cause, incarnation: process.incarnation };
    let Some(scope) = answer(ctx, session, &mut failed, history.position()) else {
        let reason = budget::exhausted(&session.spec, name, &failed, session.failures.len());
        session_end::fail(ctx, session, reason, effects);
        return Ok(EntryReply::Done);
    };
    if !is_all {
        failed.kind = failed.kind.max(FailureKind::Supervisor);
    }
    let history = if failed.kind == seen.kind {
        history
    } else {
        recovery_start::history_after(&session.roles[process.role.index()], failed.kind, session.spec.retention)
    };
    let stderr_tail = truncate_front(seen.stderr_tail);
    let failure = Failure { failed, history: Some(history), stderr_tail };
    recovery_start::open(ctx, session, vec![failure], scope, seen.detected, effects);
    Ok(EntryReply::Done)
}

/// A role that fails during a transfer has done nothing new, and restarts from its source disk. The budget does not count that.
fn fail_at_destination(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    seen: &ObservedFailure<'_>,
    effects: &mut Vec<DirectiveChange>,
) {
    let (kind, cause) = (seen.kind.min(FailureKind::Supervisor), seen.cause.bounded());
    let failed = FailedRole { role: process.role, kind, cause, incarnation: process.incarnation };
    transfer::note_failure(session, &failed, ctx.meta.time);
    let history = Some(session.roles[process.role.index()].progress.recorded.clone());
    let failure = Failure { failed, history, stderr_tail: truncate_front(seen.stderr_tail) };
    recovery_start::open(ctx, session, vec![failure], Scope::Minimal, seen.detected, effects);
}

/// The failed role's history, and whether it is complete. If a role cannot run and its reported history is rejected,
/// the agent has no other to report, so the log's own record is used, as if the rest were lost with the agent.
fn done_by(
    ctx: &RuleContext<'_>,
    session: &Session,
    Report { process, history }: Report<'_>,
    cause: &FailureCause,
) -> Result<(History, bool), Rejection> {
    match reconcile(ctx, session, process.role, history) {
        Err(_) if matches!(cause, FailureCause::CannotRun { .. }) && session.spec.rules == Rules::Current => {
            Ok((session.roles[process.role.index()].progress.recorded.clone(), false))
        }
        done => Ok((done?, true)),
    }
}

/// Handles a lost checkpoint: the role resumes from an earlier one, or the session pauses. The budget does not count
/// this, since it is not the worker's fault and the checkpoints are finite.
fn drop_lost_checkpoint(ctx: &RuleContext<'_>, session: &mut Session, id: RoleId, position: u64, message: &str) {
    let role = &mut session.roles[id.index()];
    if position > role.progress.stable() {
        role.progress.checkpoints.remove(&position);
        return;
    }
    let (role, message) = (ctx.image.role_name(id).to_owned(), message.to_owned());
    pause::pause(ctx, session, StopReason::LastCheckpointLost { role, position, message });
}

/// Chooses the scope of the recovery, and pauses the session if it cannot recover. `None` if that ends a session from
/// before pauses existed.
fn answer(ctx: &RuleContext<'_>, session: &mut Session, failed: &mut FailedRole, position: u64) -> Option<Scope> {
    if let FailureCause::CheckpointLost { position, message } = &failed.cause {
        drop_lost_checkpoint(ctx, session, failed.role, *position, message);
        return Some(Scope::Minimal);
    }
    // A code change is not the worker's fault either, and fails it only once per change.
    if session.paused.is_some() || version::has_changed(failed) {
        return Some(Scope::Minimal);
    }
    let (limit, now) = (session.spec.budget, ctx.meta.time);
    let name = ctx.image.role_name(failed.role);
    if limit.backoff.is_some() && failed.kind != FailureKind::Worker {
        // Its messages are lost, both at the source and in transit. That is not the worker's fault, so it may run here
        // again.
        let Session { spec, revision, roles, .. } = session;
        let role = &mut roles[failed.role.index()];
        if let Some(former) = role.placement.former.take() {
            placement::await_release(ctx, spec, role, former, *revision);
        }
        if !role.placement.pending_releases.is_empty() {
            role.agent = None;
        }
        return Some(Scope::Minimal);
    }
    if let Some(backoff) = limit.backoff {
        let before = session.roles[failed.role.index()].restarts.crash_loop.as_ref().map(|crash_loop| crash_loop.time);
        let certain = crash_loop::note(&mut session.roles[failed.role.index()], backoff, &failed.cause, position, now);
        if let FailureCause::CannotRun { message } = &failed.cause {
            pause::pause(ctx, session, StopReason::CannotRun { role: name.to_owned(), message: message.clone() });
            return Some(Scope::Minimal);
        }
        if certain {
            let failure = Box::new(failed.cause.describe(session.spec.rules));
            pause::pause(ctx, session, StopReason::RepeatedViolation { role: name.to_owned(), failure });
            return Some(Scope::Minimal);
        }
        if failed.cause == FailureCause::SupervisorLost && !budget::forbids_restarts(limit) {
            // It was killed with its keeper, which is not the worker's fault.
            return Some(Scope::Minimal);
        }
        crash_loop::suspect_host(ctx, session, failed, position);
        if !budget::forbids_restarts(limit) && budget::has_common_cause(limit, &session.failures, before, now) {
            return Some(budget::scope(limit, &mut session.failures, now));
        }
    }
    match budget::charge(limit, &mut session.failures, now) {
        Verdict::Within(scope) => Some(scope),
        Verdict::Exhausted(_) if budget::ends_sessions(limit) => None,
        Verdict::Exhausted(count) => {
            let why = budget::exhausted(&session.spec, name, failed, count);
            pause::pause(ctx, session, why);
            Some(Scope::Minimal)
        }
    }
}
