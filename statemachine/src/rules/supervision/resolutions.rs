//! Applies `session resolve`: marks orphaned steps, whose effects Rekindle could not undo, as handled by an operator, in an unfinished
//! session or in the history.

use rekindle_model::command::Resolve;
use rekindle_model::interactions::resolutions::take;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::rollback::{AffectedStep, Resolution};
use rekindle_model::session::summary::Summary;
use rekindle_state::history::decode;

use crate::rules::context::ApplyContext;

pub(crate) fn resolve(context: &mut ApplyContext<'_>, request: &Resolve) -> Result<Reply, Refusal> {
    let Resolve { id, generation, steps, who, reason, summary } = request;
    let changed = || Refusal::Invalid(format!("session `{id}` has changed meanwhile\nhint: repeat the command"));
    let time = context.now;
    let resolution =
        |step: &AffectedStep| Resolution { step: step.clone(), time, who: who.clone(), reason: reason.clone() };
    if let Some(stored) = summary {
        let finished =
            context.state.history.in_state(id).filter(|it| it.generation == *generation).ok_or_else(changed)?;
        let mut summary: Summary = decode(stored).map_err(|_| changed())?;
        summary.orphans = summary.orphans.saturating_sub(steps.len() as u64);
        summary.resolutions.extend(steps.iter().map(resolution));
        context.state.history.replace_summary(finished, (&summary, stored.len() as u64), context.effects);
        return Ok(Reply::Done);
    }
    let session = context.state.loaded(*generation).ok_or_else(changed)?;
    let open = session.peek_rollbacks().map_or_default(|it| it.open_steps());
    let mut open: Vec<&AffectedStep> = open.iter().collect();
    if !steps.iter().all(|step| take(&mut open, step)) {
        return Err(changed());
    }
    context.change(*generation, |session, _, _| {
        session.rollbacks_mut().resolutions.extend(steps.iter().map(resolution));
    })?;
    Ok(Reply::Done)
}
