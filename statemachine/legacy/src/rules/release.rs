//! Ensures that no role runs twice: an agent that may have a process of a role releases it before another agent gets the role.
//!
//! A handover of the role's messages implies the release. If the handover fails or is not needed, a directive tells the
//! old agent to confirm the release to the cluster. If it does not, its lease ends.

use rekindle_model::ids::{AgentId, Generation};
use rekindle_model::reply::reasons::InvalidReason;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{FailureKind, Retention};

use crate::command::FailureCause;
use crate::directive::DirectiveChange;
use crate::reasons::FailureReason;
use crate::recovery::{FailedRole, Scope};
use crate::rules::context::{RuleContext, require_live, require_named};
use crate::rules::crash_loop::mark_unsuitable;
use crate::rules::placement;
use crate::rules::recovery_start::{self, Failure};
use crate::session::Session;

/// Handles [`AgentReport::ConfirmRelease`](crate::command::AgentReport::ConfirmRelease).
pub(crate) fn confirm_release(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    (named, id): (Generation, RoleId),
    (agent, revision): (&AgentId, u64),
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    require_named(session, named)?;
    require_live(session)?;
    let unknown = Rejection::UnknownRole { session: session.id.clone(), role: id.0 };
    let role = session.roles.get_mut(id.index()).ok_or(unknown)?;
    // The agent may have been given the role again since it sent this confirmation.
    if role.placement.pending_releases.get(agent).is_some_and(|last| revision > *last) {
        role.placement.pending_releases.remove(agent);
        placement::place_waiting(ctx, session, effects);
    }
    Ok(EntryReply::Done)
}

/// Those of an agent's roles with a pending acknowledgement that other agents can take.
pub(crate) fn relievable(ctx: &RuleContext<'_>, session: &Session, pending: &[RoleId], agent: &AgentId) -> Vec<RoleId> {
    // Roles whose data is on a disk cannot move.
    let stays = session.spec.retention == Retention::Durable || session.paused.is_some();
    let can_leave = |id: &RoleId| {
        let runs_there = session.role(*id).is_some_and(|role| role.agent.as_ref() == Some(agent) && !role.done);
        runs_there && placement::can_go_elsewhere(ctx, &session.spec, &session.roles, *id)
    };
    pending.iter().copied().filter(|id| !stays && can_leave(id)).collect()
}

/// Handles [`Command::RelieveAgent`](crate::Command::RelieveAgent), for these roles.
pub(crate) fn relieve(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    roles: &[RoleId],
    agent: &AgentId,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    let now = ctx.meta.time;
    let Some(first) = roles.first() else {
        return Err(Rejection::Invalid(InvalidReason::NothingPending { agent: agent.to_string() }));
    };
    debug_assert!(session.role(*first).is_some());
    let mut failures = Vec::new();
    for id in roles {
        let Session { spec, revision, roles, .. } = session;
        let role = &mut roles[id.index()];
        mark_unsuitable(role, agent.clone(), FailureReason::Late, now);
        role.agent = None;
        let kind = match role.placement.former.take() {
            None => {
                role.placement.former = Some(agent.clone());
                FailureKind::Worker
            }
            // The handover from the former agent may not have happened yet.
            Some(former) => {
                placement::await_release(ctx, spec, role, former, *revision);
                placement::await_release(ctx, spec, role, agent.clone(), *revision);
                FailureKind::Supervisor
            }
        };
        let history = recovery_start::history_after(role, kind, spec.retention);
        let failed = FailedRole { role: *id, kind, cause: FailureCause::Late, incarnation: role.incarnation };
        failures.push(Failure { failed, history: Some(history), stderr_tail: String::new() });
    }
    recovery_start::open(ctx, session, failures, Scope::Minimal, now, effects);
    Ok(EntryReply::Done)
}
