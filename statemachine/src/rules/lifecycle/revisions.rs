//! Deploys an app's revisions, applies releases that choose the one for new sessions, and deletes apps and unused revisions.
//!
//! An uploaded revision becomes the latest at once, unless its app has a canary. The previous one is kept for a rollback. An attached
//! revision waits until the leader promotes it, and outlasts its sessions.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::effect::Effect;
use rekindle_model::limits;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::rollout::{Rollout, VersionRelease};
use rekindle_model::revision::{App, Revision, RevisionId, RevisionSpec, unknown_app};
use rekindle_state::tables::Apps;

use super::schedule_states;
use crate::rules::context::ApplyContext;

pub(crate) fn deploy(context: &mut ApplyContext<'_>, spec: &Arc<RevisionSpec>) -> Result<Reply, Refusal> {
    spec.check()?;
    let latest = context.state.app(&spec.app).and_then(|app| app.latest);
    let mut candidates =
        context.state.revisions_of(&spec.app).filter(|(id, _)| spec.is_attached() || latest == Some(*id));
    let known = candidates.find(|(_, known)| known.spec == *spec).map(|(id, known)| (id, known.number));
    drop(candidates);
    if let Some((id, number)) = known {
        if latest.is_none() {
            make_latest(context, id, spec);
        }
        return Ok(Reply::Deployed { revision: number, created: false });
    }
    schedule_states::check_deploy(context.state, spec)?;
    if context.state.revisions.len() >= limits::REVISIONS
        && let Some(oldest) = idle_versions(context, None).first().copied().or_else(|| idle_upload(context))
    {
        context.state.revisions.remove(&oldest);
    }
    if context.state.revisions.len() >= limits::REVISIONS {
        return Err(Refusal::Limit(format!(
            "the cluster holds {} revisions, which is the limit; delete an app, or let sessions of old revisions finish",
            limits::REVISIONS
        )));
    }
    let mut app = context.state.app(&spec.app).cloned().unwrap_or_default();
    app.deployed += 1;
    let (id, number) = (RevisionId(context.entry), app.deployed);
    context.state.apps.insert(spec.app.clone(), app);
    context.state.revisions.insert(id, Revision { number, deployed: context.now, spec: Arc::clone(spec) });
    if spec.is_attached() && latest.is_some() {
        // Edits of a script must not displace the versions of a service.
        let mut idle = idle_versions(context, Some(&spec.app));
        idle.retain(|old| context.state.revision(*old).is_some_and(|old| old.spec.is_from_run() == spec.is_from_run()));
        for old in idle.iter().rev().skip(limits::IDLE_VERSIONS) {
            context.state.revisions.remove(old);
        }
        context.effects.push(Effect::RevisionsChanged);
    } else if latest.is_some() && is_held_back(context.state, spec) {
        context.effects.push(Effect::RevisionsChanged);
        collect_uploads(context, &spec.app);
    } else {
        make_latest(context, id, spec);
    }
    Ok(Reply::Deployed { revision: number, created: true })
}

/// Whether a canary keeps uploaded code from becoming the latest.
fn is_held_back(apps: &Apps, spec: &RevisionSpec) -> bool {
    let canary = apps.rollout(&spec.app).and_then(|rollout| rollout.canary(&BTreeSet::new()));
    canary.is_some_and(|(_, canary)| canary.current != spec.version)
}

pub(crate) fn release(context: &mut ApplyContext<'_>, release: &VersionRelease) -> Result<Reply, Refusal> {
    let (current, _) = context.state.latest(&release.app).ok_or_else(|| unknown_app(&release.app))?;
    let id = release.latest.unwrap_or(current);
    let revision = context.state.revision(id).filter(|revision| revision.spec.app == release.app);
    let spec = Arc::clone(&revision.ok_or(Refusal::Stale)?.spec);
    store_rollout(context, &release.app, &release.rollout)?;
    if id == current {
        collect_uploads(context, &release.app);
    } else {
        make_latest(context, id, &spec);
    }
    Ok(Reply::Done)
}

pub(crate) fn promote(context: &mut ApplyContext<'_>, id: RevisionId) -> Result<Reply, Refusal> {
    let spec = Arc::clone(&context.state.revision(id).ok_or(Refusal::Stale)?.spec);
    if !context.state.promotable(&spec.app).any(|(candidate, _)| candidate == id) {
        return Err(Refusal::Stale);
    }
    make_latest(context, id, &spec);
    Ok(Reply::Done)
}

pub(crate) fn store_rollout(context: &mut ApplyContext<'_>, app: &str, rollout: &Rollout) -> Result<Reply, Refusal> {
    let state = &mut *context.state;
    if state.rollouts.len() >= limits::REVISIONS && state.rollout(app).is_none() {
        let unused = state.rollouts.iter().map(|(name, _)| name).find(|name| state.app(name).is_none()).cloned();
        state.rollouts.remove(&unused.ok_or(Refusal::Stale)?);
    }
    state.rollouts.insert(app.to_owned(), rollout.clone());
    context.effects.push(Effect::RevisionsChanged);
    Ok(Reply::Done)
}

/// The attached revisions, of one app or of all, that are neither the latest nor in use. Oldest first.
fn idle_versions(context: &ApplyContext<'_>, app: Option<&str>) -> Vec<RevisionId> {
    let is_idle = |(id, Revision { spec, .. }): &(RevisionId, &Revision)| {
        spec.is_attached()
            && app.is_none_or(|app| app == spec.app)
            && context.index.sessions_of(*id) == 0
            && context.state.latest(&spec.app).is_none_or(|(latest, _)| latest != *id)
    };
    context.state.revisions().filter(is_idle).map(|(id, _)| id).collect()
}

/// The oldest upload that is kept only for a rollback.
fn idle_upload(context: &ApplyContext<'_>) -> Option<RevisionId> {
    let named = context.state.revisions().filter(|(_, it)| !it.spec.is_attached() && !it.spec.version.is_empty());
    named.map(|(id, _)| id).find(|id| context.index.sessions_of(*id) == 0 && !context.state.takes_sessions(*id))
}

fn make_latest(context: &mut ApplyContext<'_>, id: RevisionId, spec: &RevisionSpec) {
    let previous = context.state.latest(&spec.app);
    let before = context.state.app(&spec.app).cloned().unwrap_or_default();
    let previous = (previous.map(|(_, latest)| &*latest.spec), &before.schedules);
    let schedules = schedule_states::follow_release(previous, spec, context.now, context.level);
    let app = App { latest: Some(id), deployed: before.deployed, max_concurrent: spec.max_concurrent, schedules };
    context.state.apps.insert(spec.app.clone(), app);
    context.effects.push(Effect::RevisionsChanged);
    if let Some(old) = before.latest {
        collect(context, old);
    }
    collect_uploads(context, &spec.app);
}

/// Deletes the uploaded revisions of an app that have been kept for a release, and no longer are.
fn collect_uploads(context: &mut ApplyContext<'_>, app: &str) {
    let named = context.state.revisions_of(app).filter(|(_, revision)| !revision.spec.version.is_empty());
    for id in named.map(|(id, _)| id).collect::<Vec<_>>() {
        collect(context, id);
    }
}

/// Whether an operator may still release an uploaded revision: it is the newest of a canary, or the one to which a rollback returns.
fn is_kept(apps: &Apps, app: &str, id: RevisionId) -> bool {
    let Some((_, latest)) = apps.latest(app) else { return false };
    let others = || {
        let named = apps.revisions_of(app).filter(|(_, revision)| !revision.spec.version.is_empty());
        named.filter(|(_, revision)| revision.version() != latest.version())
    };
    let is_withdrawn = |version: &str| apps.rollout(app).is_some_and(|it| it.is_withdrawn(version, &BTreeSet::new()));
    let canary = others().filter(|(id, _)| apps.takes_sessions(*id)).last();
    let previous =
        others().filter(|(id, _)| !apps.takes_sessions(*id)).max_by_key(|(_, it)| !is_withdrawn(&it.spec.version));
    [canary, previous].into_iter().flatten().any(|(kept, _)| kept == id)
}

pub(crate) fn delete_app(context: &mut ApplyContext<'_>, name: &str) -> Result<Reply, Refusal> {
    let app = context.state.apps.get_mut(&name.to_owned()).ok_or_else(|| unknown_app(name))?;
    let latest = app.latest.take().ok_or_else(|| unknown_app(name))?;
    app.schedules = <_>::default();
    context.effects.push(Effect::RevisionsChanged);
    collect(context, latest);
    collect_uploads(context, name);
    for version in idle_versions(context, Some(name)) {
        collect(context, version);
    }
    Ok(Reply::Done)
}

/// Deletes a revision that is neither the latest nor in use, and a deleted app with its last revision.
pub(crate) fn collect(context: &mut ApplyContext<'_>, id: RevisionId) {
    let Some(revision) = context.state.revision(id).filter(|_| context.index.sessions_of(id) == 0) else { return };
    let name = revision.spec.app.clone();
    let latest = context.state.app(&name).and_then(|app| app.latest);
    if latest == Some(id) || (latest.is_some() && revision.spec.is_attached()) {
        return;
    }
    // Agents end the processes of a kept revision too.
    context.effects.push(Effect::RevisionsChanged);
    if is_kept(context.state, &name, id) {
        return;
    }
    context.state.revisions.remove(&id);
    if latest.is_none() && context.state.revisions.values().all(|other| other.spec.app != name) {
        context.state.apps.remove(&name);
        context.state.rollouts.remove(&name);
        context.state.flow.remove_overrides(&name);
    }
}
