//! Records that a role is blocked by something outside its control, so that operators can see it. A role that its host cannot start may
//! move to another agent.

use rekindle_model::cluster::features::Feature;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::recovery::policy::FailureKind;

use crate::command::{FailureCause, Hold, Warning};
use crate::directive::DirectiveChange;
use crate::events::SessionEventKind;
use crate::recovery::{FailedRole, Scope};
use crate::rules::context::{Process, RuleContext, require_current};
use crate::rules::recovery_start::{self, Failure};
use crate::rules::{crash_loop, directives, garbage_collection};
use crate::session::{Phase, Session};

/// Handles [`AgentReport::Warn`](crate::command::AgentReport::Warn).
pub(crate) fn warn(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    warning: &Warning,
) -> Result<EntryReply, Rejection> {
    require_current(ctx, session, process)?;
    let warning = warning.bounded();
    session.record_event(ctx.meta.time, SessionEventKind::Warned { role: process.role, warning });
    Ok(EntryReply::Done)
}

/// Handles [`AgentReport::ReportHold`](crate::command::AgentReport::ReportHold).
pub(crate) fn report_hold(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    hold: Option<&Hold>,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    require_current(ctx, session, process)?;
    let (id, now) = (process.role, ctx.meta.time);
    let hold = hold.map(Hold::bounded);
    session.set_hold(now, id, hold.clone());
    if hold.as_ref().is_some_and(Hold::is_at_limit) {
        garbage_collection::forget_if_awaited(ctx, session, effects);
        // The agent's last directive may be from before the level was raised.
        if ctx.meta.has_feature(Feature::LimitRelief) && session.phase == Phase::Running {
            directives::order_everyone(session, effects);
        }
    }
    if let Some(Hold::CannotStart { message }) = hold {
        let cause = FailureCause::CannotRun { message };
        let incarnation = process.incarnation;
        let mut failed = FailedRole { role: id, kind: FailureKind::Worker, cause, incarnation };
        if crash_loop::leave_host(ctx, session, &mut failed) {
            let history =
                recovery_start::history_after(&session.roles[id.index()], failed.kind, session.spec.retention);
            let failure = Failure { failed, history: Some(history), stderr_tail: String::new() };
            recovery_start::open(ctx, session, vec![failure], Scope::Minimal, now, effects);
        }
    }
    Ok(EntryReply::Done)
}
