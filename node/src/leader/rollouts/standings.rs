//! Describes which versions of an app get its new sessions, for listings and for the logs of workers that get none.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::ids::EntryTime;
use rekindle_model::revision::attached::Service;
use rekindle_model::revision::rollout::{DEFAULT_VERSION, Rollout, share_roles};
use rekindle_proto::v1::{self, VersionState};
use rekindle_state::tables::Apps;

/// A rolling release is over by then.
const OVERLAP_WARNING_MS: u64 = 600_000;

/// The versions that have workers, uploaded code, unfinished sessions or a share. `in_use` are those with sessions.
pub(crate) fn versions(
    apps: &Apps,
    app: &str,
    services: &[Arc<Service>],
    in_use: &BTreeSet<String>,
) -> Vec<v1::AppVersion> {
    let Some((_, latest)) = apps.latest(app) else { return Vec::new() };
    let empty = Rollout::default();
    let rollout = apps.rollout(app).unwrap_or(&empty);
    let services: Vec<&Service> =
        services.iter().map(|it| &**it).filter(|it| it.app == app && it.run.is_none()).collect();
    let mut rows = Vec::<v1::AppVersion>::new();
    let mut add = |name: &str, version: &str, roles: &BTreeSet<String>, worker: Option<&Service>| {
        let is_leading = roles.iter().all(|role| latest.spec.leads_with(role));
        let best = services.iter().filter(|it| share_roles(&it.roles, roles)).max_by_key(|it| rollout.preference(it));
        let is_current =
            if is_leading { latest.version() == version } else { best.is_some_and(|it| it.version == version) };
        let canary = rollout.canary(roles);
        let own_share = canary.filter(|(its, _)| its.name == version).map(|(_, canary)| canary.share);
        let is_superseded = worker.is_some_and(|it| it.superseded.len() == it.machines.len());
        let (state, share) = match own_share {
            Some(share) => (VersionState::Canary, share),
            None if worker.is_some_and(|it| it.is_withdrawn) => (VersionState::Withdrawn, 0),
            None if is_current && !is_superseded => (VersionState::Current, 100 - canary.map_or(0, |(_, it)| it.share)),
            None if rollout.is_withdrawn(version, roles) => (VersionState::Withdrawn, 0),
            None => (VersionState::Inactive, 0),
        };
        let roles: Vec<String> = roles.iter().cloned().collect();
        let is_listed = |row: &v1::AppVersion| {
            row.roles == roles && (row.name == name || (worker.is_none() && row.label == version))
        };
        if !rows.iter().any(is_listed) {
            rows.push(v1::AppVersion {
                name: name.to_owned(),
                roles,
                state: state.into(),
                share,
                label: version.to_owned(),
            });
        }
    };
    for service in &services {
        add(service.name(), &service.version, &service.roles, Some(service));
    }
    for (version, _) in rollout.canaries() {
        add(&version.name, &version.name, &version.roles, None);
    }
    for (_, revision) in apps.revisions_of(app).filter(|(_, revision)| !revision.spec.is_from_run()) {
        let version = revision.version();
        if !revision.spec.is_attached() || version == latest.version() || in_use.contains(&*version) {
            add(&version, &version, &revision.spec.leading_roles(), None);
        }
    }
    rows.sort_by_key(|row| (row.roles.clone(), row.state));
    rows
}

/// Like [`restriction`], for code that has just been uploaded.
pub(crate) fn held_upload(apps: &Apps, app: &str, version: &str) -> Option<String> {
    apps.latest(app).filter(|(_, latest)| latest.spec.version != version)?;
    restriction(apps, &Service { app: app.to_owned(), version: version.to_owned(), ..Service::default() })
}

/// Tells a new worker that an operator's decision keeps new sessions from its version.
pub(crate) fn restriction(apps: &Apps, service: &Service) -> Option<String> {
    let app = &service.app;
    let rollout = apps.rollout(app)?;
    let name = service.name();
    let problem = match rollout.canary(&service.roles) {
        Some((version, _)) if version.name == service.version => return None,
        Some((version, canary)) if canary.current != service.version => format!("`{}` is a canary", version.name),
        _ if rollout.apply_to(service).is_withdrawn => "it is withdrawn".to_owned(),
        _ => return None,
    };
    Some(format!(
        "version `{name}` of app `{app}` gets no new sessions, because {problem}\nhint: `rekindle app release {app} {name}` releases it"
    ))
}

/// Warns of workers without a version that have been idle for long beside those of newer code.
pub(crate) fn overlap_warning(apps: &Apps, app: &str, services: &[Arc<Service>], now: EntryTime) -> Option<String> {
    let rollout = apps.rollout(app)?;
    let has_workers =
        |name: &str| services.iter().any(|it| it.app == app && it.version == DEFAULT_VERSION && it.name() == name);
    rollout.builds().iter().filter(|old| has_workers(&old.name)).find_map(|old| {
        let new =
            rollout.successors_of(old).find(|new| now.0.saturating_sub(new.registered.0) >= OVERLAP_WARNING_MS)?;
        Some(format!(
            "app `{app}`: the workers of `{}` get no sessions, because `{}` is newer\n\
             hint: stop them; if both are one release, for example for two architectures, give them the same `version`",
            old.name, new.name
        ))
    })
}
