//! Lists apps with their revisions, schedules and queues.

use rekindle_model::cluster::access::Access;
use rekindle_model::revision::{App, Revision};
use rekindle_proto::v1;
use rekindle_state::tables::index::Index;

use crate::leader::rollouts::{releases, standings};
use crate::leader::workers::status;
use crate::services::schedules::listing::Describer;
use crate::state::replica::Replica;

pub(crate) fn apps(replica: &Replica, access: &Access) -> v1::ListAppsReply {
    let (hub, services) = (replica.notifications(), replica.notifications().services());
    let (machine, now) = (replica.machine(), replica.now());
    let (apps, index) = (machine.state().apps(), machine.index());
    let info = |(name, app): (&String, &App)| {
        let mut own: Vec<_> = apps.revisions_of(name).collect();
        own.retain(|(id, revision)| {
            app.latest == Some(*id)
                || index.sessions_of(*id) > 0
                || services.iter().any(|service| service.leads(&revision.spec))
        });
        own.sort_by_key(|(id, _)| app.latest == Some(*id));
        let in_use = own.iter().map(|(_, revision)| revision.version().into_owned()).collect();
        let workers = status::workers(hub, name, &own.iter().map(|(_, revision)| *revision).collect::<Vec<_>>());
        let revisions = own.into_iter().map(|(id, revision)| v1::AppRevision {
            version: revision.spec.attached.as_ref().map_or_default(|attached| attached.version.clone()),
            absent_roles: status::absent_roles(&revision.spec, &services),
            stranded: hub.rollouts.stranded().values().filter(|stranded| stranded.tried_at.1 == id).count() as u64,
            number: revision.number,
            deployed_ms: revision.deployed.0,
            sessions: index.sessions_of(id),
            protocol: revision.spec.workflow("").map_or_default(|own| own.network.name.clone()),
            roles: revision.spec.workflow("").iter().flat_map(|own| &own.roles).map(|it| it.name.clone()).collect(),
            workflows: revision.spec.workflows.values().map(|workflow| workflow.0.name()).collect(),
        });
        let next = index.queue(name).and_then(|queue| apps.session(*queue.first()?));
        v1::AppInfo {
            name: name.clone(),
            revisions: revisions.collect(),
            workers,
            versions: standings::versions(apps, name, &services, &in_use),
            releases: releases::of_newest_version(&machine, name, &services),
            active: index.active(name),
            queued: index.queue(name).map_or(0, |queue| queue.len() as u64),
            schedules: Describer::new(&machine, access, now).declared(name),
            client_schedules: app.schedules.client_rows() as u64,
            sessions: index.statuses(name).map(|(status, count)| (status.name().to_owned(), count)).collect(),
            workflows: apps.latest(name).map_or_default(|(_, latest)| workflows(latest, index)),
            limits: super::limits::of_app(&machine, name),
            deleted: app.latest.is_none(),
            max_concurrent: app.max_concurrent.unwrap_or(0),
            queued_since_ms: next.map_or(0, |session| session.lifecycle.not_before.0),
        }
    };
    v1::ListAppsReply { apps: apps.apps().filter(|(name, _)| access.manages(name)).map(info).collect() }
}

fn workflows(revision: &Revision, index: &Index) -> Vec<v1::AppWorkflow> {
    let names = revision.spec.workflows.keys().map(String::as_str).filter(|name| !name.is_empty());
    let specs = std::iter::once("").chain(names).filter_map(|name| revision.spec.workflow(name));
    let described = specs.map(|spec| v1::AppWorkflow {
        name: spec.name(),
        sessions: index
            .workflow_statuses(&spec.app, &spec.workflow)
            .map(|(it, count)| (it.name().to_owned(), count))
            .collect(),
        max_concurrent: spec.max_concurrent,
        max_concurrent_per_key: spec.max_concurrent_per_key,
    });
    described.collect()
}
