//! Changes which attached workers may run a session.

use crate::apps::model::{AppEffect, Rebind};
use crate::apps::rules::context::ApplyContext;
use crate::ids::Generation;
use crate::reply::{AppReply, Refusal};

pub(crate) fn rebind(context: &mut ApplyContext<'_>, rebind: &Rebind) -> Result<AppReply, Refusal> {
    let session = context.state.session(rebind.session).ok_or(Refusal::Stale)?;
    let is_as_tried = rebind.tried_at.is_none_or(|epoch| epoch == session.placement.epoch && session.host().is_none());
    if !is_as_tried || session.binding != rebind.from {
        return Err(Refusal::Stale);
    }
    context.change_head(rebind.session, |session, _, effects| {
        session.binding.clone_from(&rebind.to);
        effects.extend(session.host().map(|host| AppEffect::Direct { host: host.clone(), session: rebind.session }));
    })?;
    Ok(AppReply::Done)
}

/// Lets a session that an operator has upgraded continue in the current version of every service.
pub(crate) fn release_versions(context: &mut ApplyContext<'_>, generation: Generation) -> Result<AppReply, Refusal> {
    let session = context.state.session(generation).ok_or(Refusal::Stale)?;
    if session.host().is_none() && session.reshape.is_none() && session.binding.has_versions() {
        context.change_head(generation, |session, _, _| session.binding = session.binding.without_versions())?;
    }
    Ok(AppReply::Done)
}
