//! Deploys and deletes revisions.

use std::sync::Arc;

use crate::apps::model::revision::unknown_app;
use crate::apps::model::{App, AppEffect, LastTick, Revision, RevisionId, RevisionSpec, Schedule, limits};
use crate::apps::rules::context::ApplyContext;
use crate::reply::{AppReply, Refusal};

pub(crate) fn deploy(context: &mut ApplyContext<'_>, spec: &Arc<RevisionSpec>) -> Result<AppReply, Refusal> {
    spec.check()?;
    let previous = context.state.latest(&spec.app);
    if let Some((_, latest)) = previous.filter(|(_, latest)| latest.spec == *spec) {
        return Ok(AppReply::Deployed { revision: latest.number, created: false });
    }
    if context.state.revisions.len() >= limits::REVISIONS {
        return Err(Refusal::Limit(format!(
            "the cluster holds {} revisions, which is the limit; delete an app, or let sessions of old revisions finish",
            limits::REVISIONS
        )));
    }
    let before = context.state.app(&spec.app).cloned().unwrap_or_default();
    // A schedule whose times change starts counting now, so that it does not catch up on ticks from before the change.
    let last_tick = |schedule: &Schedule| {
        let is_same = |old: &Schedule| {
            (&old.name, &old.cron, &old.timezone) == (&schedule.name, &schedule.cron, &schedule.timezone)
        };
        let kept = previous.is_some_and(|(_, latest)| latest.spec.schedules.iter().any(is_same));
        let last = before.ticks.get(&schedule.name).filter(|last| kept || last.is_paused()).copied();
        (schedule.name.clone(), last.unwrap_or(LastTick { at: context.now, session: None }))
    };
    let ticks = spec.schedules.iter().map(last_tick).collect();
    let (id, number) = (RevisionId(context.entry), before.deployed + 1);
    let app = App { latest: Some(id), deployed: number, max_concurrent: spec.max_concurrent, ticks };
    context.state.apps.insert(spec.app.clone(), app);
    context.state.revisions.insert(id, Revision { number, deployed: context.now, spec: Arc::clone(spec) });
    context.effects.push(AppEffect::RevisionsChanged);
    if let Some(old) = before.latest {
        collect(context, old);
    }
    Ok(AppReply::Deployed { revision: number, created: true })
}

pub(crate) fn delete_app(context: &mut ApplyContext<'_>, name: &str) -> Result<AppReply, Refusal> {
    let app = context.state.apps.get_mut(&name.to_owned()).ok_or_else(|| unknown_app(name))?;
    let latest = app.latest.take().ok_or_else(|| unknown_app(name))?;
    app.ticks.clear();
    context.effects.push(AppEffect::RevisionsChanged);
    collect(context, latest);
    Ok(AppReply::Done)
}

/// Deletes a revision that is neither the latest nor in use, and a deleted app with its last revision.
pub(crate) fn collect(context: &mut ApplyContext<'_>, id: RevisionId) {
    let Some(revision) = context.state.revision(id).filter(|_| context.index.sessions_of(id) == 0) else { return };
    let name = revision.spec.app.clone();
    let latest = context.state.app(&name).and_then(|app| app.latest);
    if latest == Some(id) {
        return;
    }
    context.state.revisions.remove(&id);
    context.effects.push(AppEffect::RevisionsChanged);
    if latest.is_none() && context.state.revisions.values().all(|other| other.spec.app != name) {
        context.state.apps.remove(&name);
    }
}
