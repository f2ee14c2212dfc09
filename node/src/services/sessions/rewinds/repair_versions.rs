//! Tells the client of a repair on which revision and service version the repaired step runs again, and whether newer ones exist.

use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::Session;
use rekindle_proto::v1;
use rekindle_protocol::network::declared_name;

use crate::leader::handle::ClusterHandle;

/// Whether another service than the leading one has a newer version than the session is bound to.
pub(super) fn has_newer_service(cluster: &ClusterHandle, session: &Session, spec: &RevisionSpec) -> bool {
    session.binding.versions.keys().any(|role| newer_version(cluster, session, spec, role).is_some())
}

/// The newest version that has workers for a role outside the leading service, if the session is bound to an older one.
fn newer_version(cluster: &ClusterHandle, session: &Session, spec: &RevisionSpec, role: &str) -> Option<String> {
    let bound = session.binding.version_of(spec, role).filter(|_| spec.version_of(role).is_none())?;
    let (services, unbound) = (cluster.replica.notifications().services(), session.binding.without_versions());
    let machine = cluster.replica.machine();
    let rollout = machine.state().apps().rollout(&spec.app)?;
    let able = services.iter().filter(|it| it.app == spec.app && unbound.admits(it, spec, role));
    let newest = able.max_by_key(|it| rollout.rank(&it.version, &it.roles))?;
    (rollout.rank(&newest.version, &newest.roles) > rollout.rank(bound, &newest.roles)).then(|| newest.version.clone())
}

/// A reply that names the code on which this role continues. With `upgrades`, the session leaves the versions to which it is bound.
pub(super) fn reply(
    cluster: &ClusterHandle,
    session: &Session,
    (id, spec): (RevisionId, &RevisionSpec),
    (role, upgrades): (&str, bool),
) -> v1::AppRewindReply {
    let role = declared_name(role);
    let mut version = session.binding.version_of(spec, role).map(str::to_owned);
    let mut newer = newer_version(cluster, session, spec, role);
    let services = cluster.replica.notifications().services();
    // A session also leaves a version that has no workers.
    if upgrades || !services.iter().any(|it| it.app == spec.app && session.binding.admits(it, spec, role)) {
        version = newer.take().or(version);
    }
    let machine = cluster.replica.machine();
    let Some(revision) = machine.state().apps().revision(id) else { return v1::AppRewindReply::default() };
    v1::AppRewindReply {
        revision: revision.number,
        version: version.unwrap_or_default(),
        newer_version: newer.unwrap_or_default(),
        latest_revision: machine.state().apps().latest(&spec.app).map_or(revision.number, |(_, it)| it.number),
        ..Default::default()
    }
}
