//! Handles a worker that has performed its last event and exited.

use rekindle_model::reply::{EntryReply, Outcome, Rejection};

use crate::command::FailureCause;
use crate::directive::DirectiveChange;
use crate::events::SessionEventKind;
use crate::rules::context::{Report, RuleContext, being_replaced, reconcile, require_current};
use crate::rules::{deadlock, garbage_collection, position, session_end};
use crate::session::{Phase, Session};

/// Handles [`AgentReport::FinishRole`](crate::command::AgentReport::FinishRole).
pub(crate) fn finish(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    report: Report<'_>,
    fault: Option<&FailureCause>,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    let id = report.process.role;
    let (role, machine) = require_current(ctx, session, report.process)?;
    if role.done {
        return Ok(EntryReply::Done);
    }
    let name = ctx.image.role_name(id);
    if matches!(&session.phase, Phase::Gathering(open) if open.opening.has_failed(id)) {
        return Err(being_replaced(report.process, name, "has failed"));
    }
    let history = reconcile(ctx, session, id, report.history)?;
    let last = history.state(machine).ok().and_then(|state| machine.state(state));
    if last.is_none_or(|state| !state.is_final()) {
        return Err(Rejection::invalid(format!("role `{name}` is not in a final state")));
    }
    let reached = history.position();
    let role = &mut session.roles[id.index()];
    role.done = true;
    role.progress.proven = reached;
    role.progress.record(machine, history.clone());
    (role.restarts.crash_loop, role.hold, role.waits, role.placement.moving) = (None, None, None, None);
    session.record_event(ctx.meta.time, SessionEventKind::RoleDone { role: id, position: reached });
    if let Some(fault) = fault {
        session.record_event(ctx.meta.time, SessionEventKind::UncleanExit { role: id, fault: fault.bounded() });
    }
    if session.roles.iter().all(|role| role.done) {
        session_end::end(ctx, session, Outcome::Completed, None, effects);
    } else {
        position::take_position(ctx, session, id, history, effects);
        garbage_collection::forget_if_awaited(ctx, session, effects);
        deadlock::detect_after_finish(ctx, session, id, effects);
    }
    Ok(EntryReply::Done)
}
