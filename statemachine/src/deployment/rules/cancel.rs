//! Cancels a session. Only logs of deployment-file sessions (up to 0.8.0) use this.

use crate::deployment::effect::Effect;
use crate::deployment::rules::context::{RuleContext, require_live, require_named};
use crate::deployment::rules::session_end;
use crate::deployment::session::{Phase, Session};
use crate::ids::Generation;
use crate::reply::{Outcome, Rejection, Reply};

/// Handles [`Command::CancelSession`](crate::command::Command::CancelSession).
pub(crate) fn cancel(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    named: Generation,
    effects: &mut Vec<Effect>,
) -> Result<Reply, Rejection> {
    require_named(session, named)?;
    if matches!(session.phase, Phase::Ended { outcome: Outcome::Cancelled, .. }) {
        return Ok(Reply::Done);
    }
    require_live(session)?;
    session_end::end(ctx, session, Outcome::Cancelled, None, effects);
    Ok(Reply::Done)
}
