//! Restarts or moves roles on request, as recoveries without a failure. The agent releases the role at a position where no work is
//! repeated.

use rekindle_model::ids::{AgentId, Generation};
use rekindle_model::reply::reasons::{Immovable, InvalidReason};
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{FailureKind, Mode};

use crate::command::FailureCause;
use crate::directive::DirectiveChange;
use crate::index::AgentGroup;
use crate::recovery::{FailedRole, Scope};
use crate::rules::context::{Report, RuleContext, reconcile, require_current, require_live, require_named};
use crate::rules::recovery_start::{self, Failure};
use crate::rules::{directives, placement};
use crate::session::{PendingMove, Phase, Session};
use crate::spec::Rules;

/// Handles [`Command::RestartRole`](crate::Command::RestartRole). A second request does not wait for a
/// suitable position, and restarts the role at once.
pub(crate) fn restart_role(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    named: Generation,
    id: RoleId,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    require_named(session, named)?;
    require_live(session)?;
    let role = session.role(id).ok_or_else(|| Rejection::UnknownRole { session: session.id.clone(), role: id.0 })?;
    if role.done {
        return Err(Rejection::invalid(format!("role `{}` is done", ctx.image.role_name(id))));
    }
    let can_wait = session.spec.rules == Rules::Current
        && session.spec.roles.get(id.index()).is_some_and(|spec| spec.mode != Mode::Restart);
    if let Some(agent) = role.agent.clone().filter(|_| can_wait && !role.placement.has_pending_move()) {
        session.roles[id.index()].placement.moving = Some(PendingMove::restart_on(agent));
        // Otherwise the directive that ends the recovery carries the request.
        if session.phase == Phase::Running {
            directives::order_everyone(session, effects);
        }
        return Ok(EntryReply::Done);
    }
    require_quiet(session)?;
    let (cause, incarnation) = (FailureCause::Restarted, role.incarnation);
    let failed = FailedRole { role: id, kind: FailureKind::Worker, cause, incarnation };
    open(ctx, session, Failure { failed, history: None, stderr_tail: String::new() }, effects);
    Ok(EntryReply::Done)
}

/// Handles [`Command::MoveRole`](crate::Command::MoveRole). The agent releases the role at a suitable
/// position.
pub(crate) fn move_role(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    (named, id): (Generation, RoleId),
    to: Option<&AgentId>,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    require_named(session, named)?;
    require_live(session)?;
    let unknown = || Rejection::UnknownRole { session: session.id.clone(), role: id.0 };
    let role = session.role(id).ok_or_else(unknown)?;
    let name = ctx.image.role_name(id);
    let refused = |why| Err(Rejection::Invalid(InvalidReason::Immovable { role: name.to_owned(), why }));
    if role.done {
        return Err(Rejection::invalid(format!("role `{name}` is done")));
    }
    if role.agent.is_some() && role.agent.as_ref() == to {
        return Ok(EntryReply::Done);
    }
    if placement::is_tied_to_disk(ctx, &session.spec) {
        return refused(Immovable::OnDisk);
    }
    if let Some(why) = session.spec.why_immovable(id) {
        return refused(why);
    }
    match to {
        Some(to) if !placement::may_go_to(ctx, &session.spec, id, to) => {
            let (role, agent) = (name.to_owned(), to.to_string());
            return Err(Rejection::Invalid(InvalidReason::Destination { role, agent }));
        }
        None if !placement::can_go_elsewhere(ctx, &session.spec, &session.roles, id) => {
            return Err(Rejection::NoOtherAgent { role: name.to_owned() });
        }
        _ => {}
    }
    session.roles[id.index()].placement.moving = Some(PendingMove { to: to.cloned(), only_better: false });
    // Otherwise the directive that ends the recovery carries the request.
    if session.phase == Phase::Running {
        directives::order_everyone(session, effects);
    }
    Ok(EntryReply::Done)
}

/// Requests a move of the misplaced roles whose preferred agents have capacity. They move at a position where no work
/// is repeated.
pub(crate) fn move_to_preferred(ctx: &RuleContext<'_>, session: &mut Session, effects: &mut Vec<DirectiveChange>) {
    if session.phase != Phase::Running {
        return;
    }
    let Session { spec, roles, .. } = session;
    let mut any = false;
    for (id, role) in (0..)
        .map(RoleId)
        .zip(roles)
        .filter(|(_, role)| role.placement.misplaced && !role.done && !role.placement.has_pending_move())
    {
        let group = spec.placement.preferred(id).map(|label| AgentGroup::of(ctx.namespace, spec, Some(label.clone())));
        if group.is_some_and(|group| ctx.index.least_loaded(&group).next().is_some()) {
            role.placement.moving = Some(PendingMove { to: None, only_better: true });
            any = true;
        }
    }
    if any {
        directives::order_everyone(session, effects);
    }
}

/// Handles [`AgentReport::LeaveRole`](crate::command::AgentReport::LeaveRole). The agent that the role leaves keeps its
/// messages for the next agent, until the session resumes.
pub(crate) fn leave_role(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    report: Report<'_>,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    let id = report.process.role;
    let (role, _) = require_current(ctx, session, report.process)?;
    require_quiet(session)?;
    let name = ctx.image.role_name(id).to_owned();
    if role.done {
        return Err(Rejection::invalid(format!("role `{name}` is done")));
    }
    if role.placement.has_pending_restart() {
        let (kind, cause, incarnation) = (FailureKind::Worker, FailureCause::Restarted, role.incarnation);
        let history = reconcile(ctx, session, id, report.history)?;
        let failed = FailedRole { role: id, kind, cause, incarnation };
        open(ctx, session, Failure { failed, history: Some(history), stderr_tail: String::new() }, effects);
        return Ok(EntryReply::Done);
    }
    let to = role.placement.moving.as_ref().and_then(|moving| moving.to.clone());
    let can_go = match &to {
        Some(to) => placement::may_go_to(ctx, &session.spec, id, to),
        None => placement::can_go_elsewhere(ctx, &session.spec, &session.roles, id),
    };
    if placement::is_tied_to_disk(ctx, &session.spec) || !can_go {
        if session.roles[id.index()].placement.moving.take().is_none() {
            return Err(Rejection::NoOtherAgent { role: name });
        }
        // The destination is gone, so this directive cancels the move.
        directives::order_everyone(session, effects);
        return Ok(EntryReply::Done);
    }
    let history = reconcile(ctx, session, id, report.history)?;
    let (kind, cause, incarnation) = (FailureKind::Worker, FailureCause::Moved, report.process.incarnation);
    let role = &mut session.roles[id.index()];
    role.placement.former = role.agent.take();
    let failed = FailedRole { role: id, kind, cause, incarnation };
    open(ctx, session, Failure { failed, history: Some(history), stderr_tail: String::new() }, effects);
    Ok(EntryReply::Done)
}

fn require_quiet(session: &Session) -> Result<(), Rejection> {
    if session.phase == Phase::Running { Ok(()) } else { Err(Rejection::Recovering(session.id.clone())) }
}

fn open(ctx: &RuleContext<'_>, session: &mut Session, failure: Failure, effects: &mut Vec<DirectiveChange>) {
    recovery_start::open(ctx, session, vec![failure], Scope::Minimal, ctx.meta.time, effects);
}
