//! Cancels a session.

use rekindle_model::ids::Generation;
use rekindle_model::reply::{EntryReply, Outcome, Rejection};

use crate::directive::DirectiveChange;
use crate::rules::context::{RuleContext, require_live, require_named};
use crate::rules::session_end;
use crate::session::{Phase, Session};

/// Handles [`Command::CancelSession`](crate::Command::CancelSession).
pub(crate) fn cancel(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    named: Generation,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    require_named(session, named)?;
    if matches!(session.phase, Phase::Ended { outcome: Outcome::Cancelled, .. }) {
        return Ok(EntryReply::Done);
    }
    require_live(session)?;
    session_end::end(ctx, session, Outcome::Cancelled, None, effects);
    Ok(EntryReply::Done)
}
