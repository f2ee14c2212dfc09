//! Handles a role's acknowledgement of a recovery decision or of the launch. The last acknowledgement resumes the session.

use rekindle_model::ids::RecoveryNumber;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::image::RoleId;

use crate::directive::DirectiveChange;
use crate::events::SessionEventKind;
use crate::recovery::{Acknowledged, Ending, Restoring, Stage};
use crate::rules::context::{Process, RuleContext, require_current};
use crate::rules::{directives, garbage_collection, transfer};
use crate::session::{Phase, Role, Session};

/// Handles [`AgentReport::AcknowledgeRestore`](crate::command::AgentReport::AcknowledgeRestore).
///
/// Only the latest directive counts, because an earlier one may lack the location of some roles. A role that
/// acknowledged an earlier one has still reached its position, so the next recovery does not count it as failed.
pub(crate) fn acknowledge(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    number: RecoveryNumber,
    revision: Option<u64>,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    let (role, _) = require_current(ctx, session, process)?;
    let placed = role.agent.is_some();
    let current = session.revision;
    let stale = Rejection::StaleRecovery { named: number };
    let Phase::Restoring(open) = &mut session.phase else {
        return if has_resumed(session, number) { Ok(EntryReply::Done) } else { Err(stale) };
    };
    if open.opening.number != number || !placed {
        return Err(stale);
    }
    let acknowledged = match revision {
        None => Acknowledged::Unnamed,
        Some(named) if named == current => Acknowledged::Order(named),
        Some(named) => return Err(Rejection::StaleOrder { current, named }),
    };
    open.acknowledged.insert(process.role, acknowledged);
    let has_moved = transfer::commit(ctx, &mut session.roles[process.role.index()]);
    if session.paused.is_none() && is_complete(open, &session.roles, current) {
        resume(ctx, session, effects);
    } else if has_moved {
        // The directives no longer name the source.
        directives::order_everyone(session, effects);
    }
    Ok(EntryReply::Done)
}

/// Whether this recovery has already resumed the session, which makes the acknowledgement a duplicate.
fn has_resumed(session: &Session, number: RecoveryNumber) -> bool {
    let last = session.recoveries().next_back();
    last.is_some_and(|last| last.opening.number == number && last.stage == Stage::Resumed)
}

fn is_complete(open: &Restoring, roles: &[Role], revision: u64) -> bool {
    let there = |(id, role): (RoleId, &Role)| role.is_done_without_agent() || open.has_acknowledged(id, revision);
    (0u16..).map(RoleId).zip(roles).all(there)
}

fn resume(ctx: &RuleContext<'_>, session: &mut Session, effects: &mut Vec<DirectiveChange>) {
    let (time, by) = (ctx.meta.time, ctx.meta.proposer);
    if let Phase::Restoring(open) = std::mem::replace(&mut session.phase, Phase::Running) {
        let Restoring { opening, decision, .. } = *open;
        let number = opening.number;
        session.close_recovery(opening, Ending::Resumed { decision, time, by });
        session.record_event(time, SessionEventKind::Resumed { recovery: number });
    }
    for role in &mut session.roles {
        role.restarting = false;
        (role.placement.former, role.restarts.delay_ms) = (None, 0);
    }
    directives::order_everyone(session, effects);
    if session.spec.max_rollback.is_some() {
        // The recovery revealed all positions, and roles may be waiting for each other's checkpoints.
        garbage_collection::forget(ctx, session, effects);
    }
    garbage_collection::forget_if_awaited(ctx, session, effects);
}
