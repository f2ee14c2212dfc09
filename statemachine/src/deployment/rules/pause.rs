//! Pauses a session that needs an operator's decision. Nothing is discarded: its recovery is opened and decided as usual, but the restarted
//! roles do not start until the operator resumes the session. Only logs of deployment-file sessions (up to 0.8.0) use this.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::FailureKind;

use crate::cluster::features::Feature;
use crate::deployment::command::{FailureCause, ResumeFrom};
use crate::deployment::effect::Effect;
use crate::deployment::events::SessionEventKind;
use crate::deployment::reasons::StopReason;
use crate::deployment::recovery::{FailedRole, Scope};
use crate::deployment::rules::context::{RuleContext, require_live, require_named};
use crate::deployment::rules::directives;
use crate::deployment::rules::recovery_start::{self, Failure};
use crate::deployment::session::{Pause, Phase, Session};
use crate::ids::Generation;
use crate::printable::excerpt;
use crate::reply::{Rejection, Reply};

const MAX_REASON_CHARS: usize = 1_000;

/// Pauses the session: later decisions wait for an operator.
pub(super) fn pause(ctx: &RuleContext<'_>, session: &mut Session, reason: StopReason) {
    if session.paused.is_none() {
        session.record_event(ctx.meta.time, SessionEventKind::Paused { reason: reason.clone() });
        session.paused = Some(Pause { reason, since: ctx.meta.time });
    }
}

/// Handles [`Command::PauseSession`](crate::command::Command::PauseSession). The workers keep running but do no event, so resuming
/// repeats nothing.
pub(crate) fn by_operator(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    reason: &str,
    effects: &mut Vec<Effect>,
) -> Result<Reply, Rejection> {
    require_live(session)?;
    if session.paused.is_some() {
        return Ok(Reply::Done);
    }
    let text = if reason.is_empty() { "paused by an operator".to_owned() } else { excerpt(reason, MAX_REASON_CHARS) };
    let is_marked = ctx.meta.has_feature(Feature::Extensions);
    pause(ctx, session, if is_marked { StopReason::Operator { text } } else { StopReason::Text { text } });
    match session.phase {
        Phase::Running => recovery_start::open(ctx, session, Vec::new(), Scope::Minimal, ctx.meta.time, effects),
        Phase::Restoring(_) => directives::order_everyone(session, effects),
        // The directive that follows the decision carries the pause.
        Phase::Gathering(_) | Phase::Ended { .. } => {}
    }
    Ok(Reply::Done)
}

/// Handles [`Command::ResumeSession`](crate::command::Command::ResumeSession).
pub(crate) fn resume(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    named: Generation,
    from: ResumeFrom,
    effects: &mut Vec<Effect>,
) -> Result<Reply, Rejection> {
    require_named(session, named)?;
    require_live(session)?;
    if let ResumeFrom::StableOf(role) = from
        && session.role(role).is_none()
    {
        return Err(Rejection::UnknownRole { session: session.id.clone(), role: role.0 });
    }
    if session.paused.take().is_none() {
        return Err(Rejection::NotPaused(session.id.clone()));
    }
    session.failures.clear();
    for role in &mut session.roles {
        (role.restarts.crash_loop, role.restarts.delay_ms) = (None, 0);
        role.restarts.unsuitable.clear();
    }
    let now = ctx.meta.time;
    session.record_event(now, SessionEventKind::Continued { from });
    match (from, &session.phase) {
        (ResumeFrom::Stable, _) => recovery_start::open(ctx, session, Vec::new(), Scope::All, now, effects),
        (ResumeFrom::StableOf(role), _) => {
            let failure = without_its_states(session, role);
            recovery_start::open(ctx, session, vec![failure], Scope::Minimal, now, effects);
        }
        // The session continues once the last position has arrived.
        (ResumeFrom::Line, Phase::Gathering(_)) => {}
        (ResumeFrom::Line, _) => directives::order_everyone(session, effects),
    }
    Ok(Reply::Done)
}

/// Discards a role's checkpoints after the stable line, since one of them may be what makes it fail.
fn without_its_states(session: &mut Session, id: RoleId) -> Failure {
    let role = &mut session.roles[id.index()];
    let stable = role.progress.stable();
    role.progress.checkpoints.retain(|&position, _| position <= stable);
    let (cause, incarnation) = (FailureCause::Restarted, role.incarnation);
    // A restarting or finished role is at its recorded position; any other must be asked.
    let history = (role.restarting || role.done).then(|| role.progress.recorded.clone());
    let failed = FailedRole { role: id, kind: FailureKind::Worker, cause, incarnation };
    Failure { failed, history, stderr_tail: String::new() }
}
