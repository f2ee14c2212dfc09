//! Chooses the versions in which a session starts, if its client names one or a canary draws it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::ids::SessionId;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::attached::Service;
use rekindle_model::revision::{Revision, RevisionId};
use rekindle_model::session::binding::Choice;
use rekindle_state::tables::Apps;

const SHOWN_BYTES: usize = 128;

/// The choice for a client's start of the app or workflow `name`. `None` if it starts in the current versions.
///
/// `asked` has a version for the app under the empty key, and for any other service under one of its roles.
pub fn for_start(
    apps: &Apps,
    (name, id): (&str, &SessionId),
    asked: &BTreeMap<String, String>,
    services: impl FnOnce() -> Vec<Arc<Service>>,
) -> Result<Option<Box<Choice>>, Refusal> {
    let (app, _) = apps.split_name(name);
    let canaries: Vec<_> = apps.rollout(app).iter().flat_map(|rollout| rollout.canaries()).collect();
    let Some((current, latest)) = apps.latest(app).filter(|_| !(asked.is_empty() && canaries.is_empty())) else {
        return Ok(None);
    };
    let mut services = services();
    services.extend(apps.rollout(app).map_or_default(|rollout| rollout.expected_services(app, &services)));
    let usual = Choice { revision: current, versions: BTreeMap::new() };
    let mut choice = usual.clone();
    for (version, _) in canaries.into_iter().filter(|(version, canary)| lot(id, &version.name) < canary.share) {
        if version.roles.iter().any(|role| !latest.spec.leads_with(role)) {
            let is_its = |service: &Arc<Service>| service.app == app && service.version == version.name;
            if services.iter().any(|service| is_its(service) && service.roles == version.roles) {
                choice.versions.extend(version.roles.iter().map(|role| (role.clone(), version.name.clone())));
            }
        } else if let Some(revision) = revision_of(apps, app, &version.name, &services)
            && apps.resolve_in(revision, name).is_some_and(|(_, spec)| spec.is_served_by(&services))
        {
            choice.revision = revision;
        }
    }
    for (role, version) in asked {
        let unknown = || unavailable(app, version, "is not known");
        let roles: BTreeSet<String> = Some(role.clone()).filter(|role| !role.is_empty()).into_iter().collect();
        let known = apps.rollout(app).and_then(|rollout| rollout.find(version, &roles));
        let is_leading = role.is_empty() || latest.spec.leads_with(role);
        if known.is_some_and(|known| known.is_withdrawn) && !(is_leading && latest.version() == *version) {
            return Err(unavailable(app, version, "is withdrawn"));
        }
        if is_leading {
            choice.revision = revision_of(apps, app, version, &services).ok_or_else(unknown)?;
            apps.resolve_in(choice.revision, name).ok_or_else(|| unavailable(app, version, "lacks this workflow"))?;
        } else {
            let roles = known.ok_or_else(unknown)?.roles.iter().chain([role]);
            choice.versions.extend(roles.map(|role| (role.clone(), version.clone())));
        }
    }
    Ok((choice != usual || !asked.is_empty()).then(|| Box::new(choice)))
}

/// The revision in which the sessions of an app's version start: its newest, and if possible one that these services can run.
pub fn revision_of(apps: &Apps, app: &str, version: &str, services: &[Arc<Service>]) -> Option<RevisionId> {
    let is_latest = |id: RevisionId| apps.latest(app).is_some_and(|(latest, _)| latest == id);
    let is_served = |revision: &Revision| revision.spec.protocols().all(|spec| spec.is_served_by(services));
    let is_led = |revision: &Revision| services.iter().any(|service| service.leads(&revision.spec));
    let own =
        apps.revisions_of(app).filter(|(_, revision)| !revision.spec.is_from_run() && revision.version() == version);
    own.max_by_key(|(id, revision)| (is_latest(*id), is_served(revision), is_led(revision))).map(|(id, _)| id)
}

/// A number below 100. It depends on the version, so that each canary gets other sessions.
fn lot(id: &SessionId, version: &str) -> u32 {
    let hash = blake3::Hasher::new().update(version.as_bytes()).update(b"\0").update(id.0.as_bytes()).finalize();
    u32::from_le_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default()) % 100
}

fn unavailable(app: &str, version: &str, problem: &str) -> Refusal {
    let version = excerpt(version, SHOWN_BYTES);
    Refusal::Invalid(format!(
        "version `{version}` of app `{app}` {problem}\nhint: `rekindle app workers {app}` lists the versions"
    ))
}
