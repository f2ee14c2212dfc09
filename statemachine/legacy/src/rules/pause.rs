//! Pauses a session that needs an operator's decision. Nothing is discarded: its recovery is opened and decided as usual, but the restarted
//! roles do not start until the operator resumes the session.

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::Generation;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::FailureKind;

use crate::command::{FailureCause, ResumeFrom};
use crate::directive::DirectiveChange;
use crate::events::SessionEventKind;
use crate::reasons::StopReason;
use crate::recovery::{FailedRole, Scope};
use crate::rules::context::{RuleContext, require_live, require_named};
use crate::rules::directives;
use crate::rules::recovery_start::{self, Failure};
use crate::session::{Pause, Phase, Session};

const MAX_REASON_CHARS: usize = 1_000;

/// Pauses the session: later decisions wait for an operator.
pub(super) fn pause(ctx: &RuleContext<'_>, session: &mut Session, reason: StopReason) {
    if session.paused.is_none() {
        session.record_event(ctx.meta.time, SessionEventKind::Paused { reason: reason.clone() });
        session.paused = Some(Pause { reason, since: ctx.meta.time });
    }
}

/// Handles [`Command::PauseSession`](crate::Command::PauseSession). The workers keep running but do no event, so resuming
/// repeats nothing.
pub(crate) fn by_operator(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    reason: &str,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    require_live(session)?;
    if session.paused.is_some() {
        return Ok(EntryReply::Done);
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
    Ok(EntryReply::Done)
}

/// Handles [`Command::ResumeSession`](crate::Command::ResumeSession).
pub(crate) fn resume(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    named: Generation,
    from: ResumeFrom,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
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
    Ok(EntryReply::Done)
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
