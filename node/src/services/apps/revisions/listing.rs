//! Lists apps with their revisions, schedules and queues.

use rekindle_proto::convert::apps as convert;
use rekindle_proto::v1;
use rekindle_statemachine::access::Access;
use rekindle_statemachine::apps::revision::{App, Schedule};
use rekindle_statemachine::apps::summary::Summary;

use crate::services::apps::schedules::{Times, blocker};
use crate::state::replica::Replica;

pub(crate) fn apps(replica: &Replica, access: &Access) -> v1::ListAppsReply {
    let (state, now) = (replica.state(), replica.now());
    let (apps, index) = (state.apps(), state.app_index());
    let info = |(name, app): (&String, &App)| {
        let own = apps.revisions().filter(|(_, revision)| revision.spec.app == *name);
        let revisions = own.map(|(id, revision)| v1::AppRevision {
            number: revision.number,
            deployed_ms: revision.deployed.0,
            sessions: index.sessions_of(id),
            protocol: revision.spec.workflow("").map(|own| own.network.name.clone()).unwrap_or_default(),
            roles: revision.spec.workflow("").iter().flat_map(|own| &own.roles).map(|it| it.name.clone()).collect(),
            workflows: revision.spec.workflows.values().map(|workflow| workflow.0.name()).collect(),
        });
        let schedule = |schedule: &Schedule| {
            let last = app.ticks.get(&schedule.name).filter(|last| !last.is_paused());
            let next = last.and_then(|last| Times::parse(schedule).ok()?.next(last.at, now));
            let blocked_by = blocker(apps, app, schedule).and_then(|session| {
                let revision = apps.revision(session.revision)?.seen_by(session)?;
                let is_visible = access.covers_app_session(&revision.spec.name(), &session.id.0);
                is_visible.then(|| convert::summary(Summary::of(session, &revision)))
            });
            let Schedule { name, cron, timezone, .. } = schedule.clone();
            v1::AppSchedule {
                name,
                cron,
                timezone,
                next_ms: next.unwrap_or_default().0,
                paused: last.is_none(),
                blocked_by,
            }
        };
        let next = index.queue(name).and_then(|queue| apps.session(*queue.first()?));
        v1::AppInfo {
            name: name.clone(),
            revisions: revisions.collect(),
            active: index.active(name),
            queued: index.queue(name).map_or(0, |queue| queue.len() as u64),
            schedules: apps.latest(name).iter().flat_map(|(_, latest)| &latest.spec.schedules).map(schedule).collect(),
            sessions: index.statuses(name).map(|(status, count)| (status.name().to_owned(), count)).collect(),
            deleted: app.latest.is_none(),
            max_concurrent: app.max_concurrent.unwrap_or(0),
            queued_since_ms: next.map_or(0, |session| session.lifecycle.not_before.0),
        }
    };
    v1::ListAppsReply { apps: apps.apps().filter(|(name, _)| access.manages(name)).map(info).collect() }
}
