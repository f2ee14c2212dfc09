//! Ends a session, for any reason.

use rekindle_model::reply::Outcome;
use rekindle_protocol::history::{Base, History};

use crate::directive::DirectiveChange;
use crate::events::SessionEventKind;
use crate::reasons::StopReason;
use crate::recovery::Ending;
use crate::rules::context::RuleContext;
use crate::rules::{directives, garbage_collection};
use crate::session::{Phase, Session};
use crate::steps::Steps;

/// Ends the session, and drops what only a live one needs.
pub(super) fn end(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    outcome: Outcome,
    reason: Option<StopReason>,
    effects: &mut Vec<DirectiveChange>,
) {
    if outcome != Outcome::Completed {
        garbage_collection::release_last_outputs(ctx, session);
    }
    let time = ctx.meta.time;
    let over = Phase::Ended { outcome, reason: reason.clone(), time };
    match std::mem::replace(&mut session.phase, over) {
        Phase::Gathering(open) => session.close_recovery(open.opening, Ending::Abandoned { decision: None }),
        Phase::Restoring(open) => {
            session.close_recovery(open.opening, Ending::Abandoned { decision: Some(open.decision) });
        }
        Phase::Running | Phase::Ended { .. } => {}
    }
    session.record_event(time, SessionEventKind::Ended { outcome, reason });
    directives::order_everyone(session, effects);
    session.table = None;
    session.paused = None;
    session.failures.clear();
    for role in &mut session.roles {
        role.restarting = false;
        role.progress.checkpoints.clear();
        role.progress.recorded = History::default();
        role.progress.reached = Base { position: role.progress.known(), ..Base::default() };
        role.progress.floors.clear();
        (role.hold, role.waits) = (None, None);
        role.placement.home = None;
        (role.placement.former, role.restarts.delay_ms, role.restarts.crash_loop) = (None, 0, None);
        role.restarts.unsuitable.clear();
        role.placement.pending_releases.clear();
        role.placement.moving = None;
        role.signals.clear();
        role.steps = Steps::default();
        role.outputs.end(outcome == Outcome::Completed, ctx.meta.level);
        role.questions = <_>::default();
        role.save_every = None;
    }
}

/// Ends the session as failed.
pub(super) fn fail(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    reason: StopReason,
    effects: &mut Vec<DirectiveChange>,
) {
    end(ctx, session, Outcome::Failed, Some(reason), effects);
}
