//! Ends a session, for any reason. Only logs of deployment-file sessions (up to 0.8.0) use this.

use rekindle_protocol::history::{Base, History};

use crate::deployment::effect::Effect;
use crate::deployment::events::SessionEventKind;
use crate::deployment::reasons::StopReason;
use crate::deployment::recovery::Ending;
use crate::deployment::rules::context::RuleContext;
use crate::deployment::rules::{directives, garbage_collection};
use crate::deployment::session::{Phase, Session};
use crate::deployment::steps::Steps;
use crate::reply::Outcome;

/// Ends the session, and drops what only a live one needs.
pub(super) fn end(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    outcome: Outcome,
    reason: Option<StopReason>,
    effects: &mut Vec<Effect>,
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
pub(super) fn fail(ctx: &RuleContext<'_>, session: &mut Session, reason: StopReason, effects: &mut Vec<Effect>) {
    end(ctx, session, Outcome::Failed, Some(reason), effects);
}
