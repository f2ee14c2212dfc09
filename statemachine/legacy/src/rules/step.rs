//! Handles a worker's request to run a step, an irreversible side effect, and its later report of the result.

use rekindle_model::cluster::features::Feature;
use rekindle_model::reply::{EntryReply, Rejection, Step};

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
) -> Result<EntryReply, Rejection> {
    let (role, _) = require_current(ctx, session, process)?;
    if position < role.progress.stable() {
        // A late duplicate: the worker got its reply long ago and has moved on.
        return Ok(EntryReply::Step(Step::Unknown));
    }
    // The process has failed, so nothing would run the step.
    if matches!(&session.phase, Phase::Gathering(open) if open.opening.has_failed(process.role)) {
        return Err(being_replaced(process, ctx.image.role_name(process.role), "has failed"));
    }
    let asked = StepRequest { incarnation: process.incarnation, number };
    let steps = &mut session.roles[process.role.index()].steps;
    let step = steps.begin(key, asked, position)?;
    if ctx.meta.has_feature(Feature::OpenStepsExpire) {
        steps.note_position(key, position);
    }
    Ok(EntryReply::Step(step))
}

/// Handles [`AgentReport::EndStep`](crate::command::AgentReport::EndStep). A result counts even if the process has been
/// replaced, unless its successor has already asked for the step.
pub(crate) fn end(
    session: &mut Session,
    process: Process,
    key: &str,
    result: &[u8],
    position: u64,
) -> Result<EntryReply, Rejection> {
    require_named(session, process.generation)?;
    require_live(session)?;
    let (id, role) = (session.id.clone(), process.role);
    let known = session.roles.get_mut(role.index()).ok_or(Rejection::UnknownRole { session: id, role: role.0 })?;
    let position = (known.incarnation == process.incarnation).then_some(position);
    known.steps.end(key, process.incarnation, result, position)?;
    Ok(EntryReply::Done)
}
