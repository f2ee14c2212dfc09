//! Adds to a new revision its recovery tables, which say which work a crash can undo, and serves those of a deployed revision to clients.

use rekindle_model::revision::{RevisionSpec, unknown_app};
use rekindle_proto::convert::recovery_table::of_revision;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;

use crate::leader::handle::ClusterHandle;
use crate::runtime::threads::run_blocking;

/// Adds the tables. Deploying the content of a revision without tables must still change nothing.
pub(crate) fn attach(cluster: &ClusterHandle, spec: RevisionSpec) -> RevisionSpec {
    let is_new =
        cluster.replica.machine().state().apps().latest(&spec.app).is_none_or(|(_, latest)| *latest.spec != spec);
    if is_new { run_blocking(|| spec.with_recovery_tables()) } else { spec }
}

pub(crate) fn read(
    cluster: &ClusterHandle,
    request: &v1::AppRecoveryTableRequest,
) -> Result<v1::AppRecoveryTable, RequestError> {
    let apps = cluster.replica.machine().state().apps().clone();
    let (app, number) = (&request.app, request.revision);
    let revision = if number == 0 || apps.app(app).is_none() {
        apps.latest(app).ok_or_else(|| unknown_app(app))?.1
    } else {
        let found = apps.revisions().find(|(_, revision)| revision.spec.app == *app && revision.number == number);
        let hint = "hint: an earlier revision is kept only while it has unfinished sessions";
        found.ok_or_else(|| RequestError::invalid(format!("app `{app}` has no revision {number}\n{hint}")))?.1
    };
    Ok(run_blocking(|| of_revision(&revision.spec, revision.number)))
}
