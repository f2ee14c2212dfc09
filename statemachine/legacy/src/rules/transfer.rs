//! Moves a role under retention `durable` from the disk of one agent to that of another.
//!
//! The source disk stays the role's home until the destination acknowledges the restore, which it does only after it has synced the
//! role's events and messages. That entry commits the transfer. Any recovery that opens earlier aborts it, and the role restarts
//! from the source disk. The source deletes its copy only when the session runs with the role elsewhere.
//!
//! An abort loses what only the destination has received. Senders resend that, and report no checkpoint or end during a transfer, so
//! the log never relies on it.
//!
//! Invariant: a session has at most one transfer, because a role leaves only while its session runs.

use rekindle_model::ids::{AgentId, EntryTime};
use rekindle_protocol::image::RoleId;

use crate::command::FailureCause;
use crate::limits;
use crate::recovery::FailedRole;
use crate::rules::context::RuleContext;
use crate::rules::{crash_loop, placement};
use crate::session::{Home, Role, Session};

/// The destination has acknowledged a role. Returns whether that commits a transfer.
pub(super) fn commit(ctx: &RuleContext<'_>, role: &mut Role) -> bool {
    let Some(destination) = role.destination().and_then(|agent| ctx.agents.get(agent)) else { return false };
    role.placement.home = Some(Home { agent: destination.id.clone(), store: destination.store });
    role.placement.former = None;
    true
}

/// Takes the role of the session's transfer away from its destination, if it has one. The caller opens a recovery next.
///
/// `lost` is an agent whose process or lease has ended.
pub(super) fn abort(ctx: &RuleContext<'_>, session: &mut Session, lost: Option<&AgentId>) {
    let Session { spec, revision, roles, .. } = session;
    let Some(role) = roles.iter_mut().find(|role| role.placement.is_in_transfer()) else { return };
    let Some(destination) = role.agent.take() else {
        // No destination is chosen yet, so only the loss of the source matters: the role fails there like any other.
        if role.placement.former.as_ref() == lost {
            role.agent = role.placement.former.take();
        }
        return;
    };
    role.placement.former = None;
    if Some(&destination) != lost {
        placement::await_release(ctx, spec, role, destination, *revision);
    }
}

/// A role has failed at its destination. After repeated failures it avoids that agent, so that a drain does not retry
/// forever.
pub(super) fn note_failure(session: &mut Session, failed: &FailedRole, now: EntryTime) {
    let is_repeated = has_failed_lately(session, failed.role, now);
    let why = failed.cause.describe(session.spec.rules);
    let role = &mut session.roles[failed.role.index()];
    if let Some(destination) = role.destination().filter(|_| is_repeated).cloned() {
        crash_loop::mark_unsuitable(role, destination, why, now);
    }
}

/// Looks at the recovery before the open one too, however old it is: each attempt may take longer than [`limits::AVOID_AGENT_MS`].
fn has_failed_lately(session: &Session, role: RoleId, now: EntryTime) -> bool {
    let openings = session.recoveries().rev().map(|recovery| recovery.opening).enumerate();
    let recent =
        openings.filter(|(age, opening)| *age <= 1 || now.0.saturating_sub(opening.opened.0) < limits::AVOID_AGENT_MS);
    recent
        .flat_map(|(_, opening)| &opening.failed)
        .any(|failed| failed.role == role && !matches!(failed.cause, FailureCause::Moved | FailureCause::Unfinished))
}
