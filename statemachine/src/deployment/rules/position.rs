//! Handles the position that a role reports once a recovery has stopped it. Only logs of deployment-file sessions (up to 0.8.0) use this.

use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;

use crate::deployment::effect::Effect;
use crate::deployment::recovery::Gathering;
use crate::deployment::rules::context::{Report, RuleContext, reconcile, require_current};
use crate::deployment::rules::decision;
use crate::deployment::session::{Phase, Session};
use crate::ids::RecoveryNumber;
use crate::reply::{Rejection, Reply};

/// Handles [`AgentReport::ReportPosition`](crate::command::AgentReport::ReportPosition). A duplicate, or a report after
/// the decision, changes nothing.
pub(crate) fn report_position(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    report: Report<'_>,
    number: RecoveryNumber,
    effects: &mut Vec<Effect>,
) -> Result<Reply, Rejection> {
    let id = report.process.role;
    require_current(ctx, session, report.process)?;
    let open = session.open_recovery().filter(|open| open.opening.number == number);
    let open = open.ok_or(Rejection::StaleRecovery { named: number })?;
    if !open.opening.frozen.contains(&id) {
        let name = ctx.image.role_name(id);
        return Err(Rejection::invalid(format!("recovery {number} did not ask role `{name}`")));
    }
    if !awaits(session, id) {
        return Ok(Reply::Done);
    }
    let history = reconcile(ctx, session, id, report.history)?;
    take_position(ctx, session, id, history, effects);
    Ok(Reply::Done)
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
    effects: &mut Vec<Effect>,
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
