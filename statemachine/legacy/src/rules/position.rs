//! Handles the position that a role reports once a recovery has stopped it.

use rekindle_model::ids::RecoveryNumber;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;

use crate::directive::DirectiveChange;
use crate::recovery::Gathering;
use crate::rules::context::{Report, RuleContext, reconcile, require_current};
use crate::rules::decision;
use crate::session::{Phase, Session};

/// Handles [`AgentReport::ReportPosition`](crate::command::AgentReport::ReportPosition). A duplicate, or a report after
/// the decision, changes nothing.
pub(crate) fn report_position(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    report: Report<'_>,
    number: RecoveryNumber,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    let id = report.process.role;
    require_current(ctx, session, report.process)?;
    let open = session.open_recovery().filter(|open| open.opening.number == number);
    let open = open.ok_or(Rejection::StaleRecovery { named: number })?;
    if !open.opening.frozen.contains(&id) {
        let name = ctx.image.role_name(id);
        return Err(Rejection::invalid(format!("recovery {number} did not ask role `{name}`")));
    }
    if !awaits(session, id) {
        return Ok(EntryReply::Done);
    }
    let history = reconcile(ctx, session, id, report.history)?;
    take_position(ctx, session, id, history, effects);
    Ok(EntryReply::Done)
}

/// Whether the open recovery waits for the position of this role.
fn awaits(session: &Session, role: RoleId) -> bool {
    matches!(&session.phase, Phase::Gathering(open) if open.awaited().any(|awaited| awaited == role))
}

/// Records a role's position if the open recovery awaits it. The last position triggers the decision.
pub(super) fn take_position(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    role: RoleId,
    history: History,
    effects: &mut Vec<DirectiveChange>,
) {
    if !awaits(session, role) {
        return;
    }
    if let Phase::Gathering(open) = &mut session.phase {
        open.positions.insert(role, history);
        if open.awaited().next().is_none() {
            let Gathering { opening, positions } = open.as_mut();
            let open = Gathering { opening: opening.clone(), positions: std::mem::take(positions) };
            decision::decide(ctx, session, open, effects);
        }
    }
}
