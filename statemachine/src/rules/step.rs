//! A worker does something outside that cannot be taken back: it asks before, and says what came of it.

use crate::command::{Rejection, Reply, Step};
use crate::features::Feature;
use crate::rules::context::{Process, RuleContext, being_replaced, require_current, require_live, require_named};
use crate::session::{Phase, Session};
use crate::steps::StepRequest;

/// Handles [`AgentReport::BeginStep`](crate::command::AgentReport::BeginStep).
pub(crate) fn begin(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    (key, number): (&str, u64),
    position: u64,
) -> Result<Reply, Rejection> {
    let (role, _) = require_current(ctx, session, process)?;
    if position < role.progress.stable() {
        // It comes again, long after it was answered: whoever asked has gone on.
        return Ok(Reply::Step(Step::Unknown));
    }
    // Nobody would do it.
    if matches!(&session.phase, Phase::Gathering(open) if open.opening.has_failed(process.role)) {
        return Err(being_replaced(process, ctx.image.role_name(process.role), "has failed"));
    }
    let asked = StepRequest { incarnation: process.incarnation, number };
    let steps = &mut session.roles[process.role.index()].steps;
    let step = steps.begin(key, asked, position)?;
    if ctx.meta.has_feature(Feature::OpenStepsExpire) {
        steps.note_position(key, position);
    }
    Ok(Reply::Step(step))
}

/// Handles [`AgentReport::EndStep`](crate::command::AgentReport::EndStep). What a process has done counts also if it was replaced since,
/// unless the next one has asked already.
pub(crate) fn end(
    session: &mut Session,
    process: Process,
    key: &str,
    result: &[u8],
    position: u64,
) -> Result<Reply, Rejection> {
    require_named(session, process.generation)?;
    require_live(session)?;
    let (id, role) = (session.id.clone(), process.role);
    let known = session.roles.get_mut(role.index()).ok_or(Rejection::UnknownRole { session: id, role: role.0 })?;
    let position = (known.incarnation == process.incarnation).then_some(position);
    known.steps.end(key, process.incarnation, result, position)?;
    Ok(Reply::Done)
}
