//! Records an output that a worker emits.

use rekindle_model::cluster::features::Feature;
use rekindle_model::reply::{EntryReply, Rejection};

use crate::rules::context::{Process, RuleContext, require_current};
use crate::session::Session;

/// Handles [`AgentReport::EmitOutput`](crate::command::AgentReport::EmitOutput).
pub(crate) fn emit_output(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    (number, stands_from): (u64, u64),
    data: &[u8],
) -> Result<EntryReply, Rejection> {
    require_current(ctx, session, process)?;
    let role = &mut session.roles[process.role.index()];
    role.outputs.push(number, stands_from, data)?;
    // The stable line may be there already. The directive that restarts a role must stay as it was sent.
    if ctx.meta.has_feature(Feature::OutputRetention) && !role.restarting {
        role.outputs.release_until(role.progress.stable(), ctx.meta.level);
    }
    Ok(EntryReply::Done)
}
