//! Changes which attached workers may run a session.

use rekindle_model::command::Rebind;
use rekindle_model::effect::Effect;
use rekindle_model::ids::Generation;
use rekindle_model::reply::{Refusal, Reply};

use crate::rules::context::ApplyContext;

pub(crate) fn rebind(context: &mut ApplyContext<'_>, rebind: &Rebind) -> Result<Reply, Refusal> {
    let session = context.state.session(rebind.session).ok_or(Refusal::Stale)?;
    let is_as_tried = rebind.tried_at.is_none_or(|epoch| epoch == session.placement.epoch && session.host().is_none());
    if !is_as_tried || session.binding != rebind.from {
        return Err(Refusal::Stale);
    }
    context.change_head(rebind.session, |session, _, effects| {
        session.binding.clone_from(&rebind.to);
        effects.extend(session.host().map(|host| Effect::Direct { host: host.clone(), session: rebind.session }));
    })?;
    Ok(Reply::Done)
}

/// Lets a session that an operator has upgraded continue in the current version of every service.
pub(crate) fn release_versions(context: &mut ApplyContext<'_>, generation: Generation) -> Result<Reply, Refusal> {
    let session = context.state.session(generation).ok_or(Refusal::Stale)?;
    if session.host().is_none() && session.reshape.is_none() && session.binding.has_versions() {
        context.change_head(generation, |session, _, _| session.binding = session.binding.without_versions())?;
    }
    Ok(Reply::Done)
}
