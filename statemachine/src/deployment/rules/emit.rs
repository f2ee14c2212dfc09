//! Records an output that a worker emits. Only logs of deployment-file sessions (up to 0.8.0) use this.

use crate::cluster::features::Feature;
use crate::deployment::rules::context::{Process, RuleContext, require_current};
use crate::deployment::session::Session;
use crate::reply::{Rejection, Reply};

/// Handles [`AgentReport::EmitOutput`](crate::command::AgentReport::EmitOutput).
pub(crate) fn emit_output(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    (number, stands_from): (u64, u64),
    data: &[u8],
) -> Result<Reply, Rejection> {
    require_current(ctx, session, process)?;
    let role = &mut session.roles[process.role.index()];
    role.outputs.push(number, stands_from, data)?;
    // The stable line may be there already. The directive that restarts a role must stay as it was sent.
    if ctx.meta.has_feature(Feature::OutputRetention) && !role.restarting {
        role.outputs.release_until(role.progress.stable(), ctx.meta.level);
    }
    Ok(Reply::Done)
}
