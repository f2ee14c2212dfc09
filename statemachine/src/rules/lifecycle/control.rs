//! Applies a client's command to cancel, terminate, pause, resume, upgrade or delete a session.

use rekindle_model::command::Action;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::interactions::ledger::Choices;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::unknown_app;
use rekindle_model::session::lifecycle::{CANCELLED_BY_CLIENT, Status};
use rekindle_model::values::payload::truncated;
use rekindle_state::tables::unfinished_in;

use super::scheduling::{cancel, finish, lift_pause};
use super::{holds, reshaping};
use crate::rules::context::{ApplyContext, unfinished};
use crate::rules::flow::remnants;
use crate::rules::supervision::journals::retract;
use crate::rules::supervision::late_answers;

pub(crate) fn control(
    context: &mut ApplyContext<'_>,
    id: &SessionId,
    action: Action,
    reason: &str,
) -> Result<Reply, Refusal> {
    let reason = |default: &str| truncated(if reason.is_empty() { default } else { reason }.to_owned());
    if action == Action::Delete && context.state.history.in_state(id).is_some() {
        context.state.history.delete(id, context.effects);
        return Ok(Reply::Done);
    }
    let session = unfinished_in(context.state, id)?;
    let generation = session.generation;
    if matches!(action, Action::Cancel | Action::Resume | Action::ResumeWithRollback | Action::ResumeWithChanges) {
        remnants::check_vacated(context, session)?;
    }
    match action {
        Action::Delete => return Err(Refusal::Unfinished(id.clone())),
        Action::Terminate => {
            remnants::leave(context, generation);
            finish(context, generation, Status::Terminated, reason("terminated by a client"), None);
        }
        Action::Cancel => cancel(context, generation, reason(CANCELLED_BY_CLIENT)),
        Action::Pause => holds::pause(context, generation, reason("paused by a client"))?,
        Action::Resume | Action::ResumeWithRollback | Action::ResumeWithChanges
            if session.lifecycle.pause.is_none() =>
        {
            holds::check_released(session)?;
            if !session.lifecycle.is_halted() {
                return Err(Refusal::NotPaused(id.clone()));
            }
            holds::follow_resume(context, generation);
        }
        Action::Resume | Action::ResumeWithRollback | Action::ResumeWithChanges => {
            let session = unfinished(context, id)?;
            let network = session.network(context.state.spec_of(session));
            super::untaken::find_kept((session, network), &[], &[], context.level)?;
            late_answers::decide(context, id, (&Choices::default(), &[]), &[])?;
            context.change(generation, |session, _, effects| {
                if action == Action::ResumeWithRollback {
                    session.rollbacks_mut().accepts_divergence = true;
                }
                if let Some(rollbacks) = session.past.ledger_mut().filter(|_| action == Action::ResumeWithChanges) {
                    rollbacks.accept_disputes();
                }
                if let Some(retry) = lift_pause(session).and_then(|pause| pause.retry) {
                    retract(session, retry.role, &retry.steps);
                }
                session.lifecycle.resume();
                session.notify(effects);
            })?;
            holds::follow_resume(context, generation);
        }
        Action::Upgrade => return upgrade(context, generation),
    }
    Ok(Reply::Done)
}

/// Upgrades a session whose families have the app's default sizes. For any other session, the leader proposes `Reshape`.
fn upgrade(context: &mut ApplyContext<'_>, generation: Generation) -> Result<Reply, Refusal> {
    let session = context.state.session(generation).ok_or(Refusal::Stale)?;
    let spec = context.state.spec_of(session);
    let (revision, latest) = context.state.latest(&spec.app).ok_or_else(|| unknown_app(&spec.app))?;
    let network = latest.spec.successor(session)?.network.clone();
    reshaping::request(context, generation, revision, &network)
}
