//! Copies of sessions for trial replays outside the cluster: a snapshot, with what a restored session does not inherit.

use std::collections::BTreeSet;

use rekindle_proto::payload::Format;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::directive::Assignment;
use rekindle_statemachine::apps::saved::Saved;
use rekindle_statemachine::apps::summary::Status;
use rekindle_statemachine::ids::{Epoch, Generation, SessionId};
use serde::{Deserialize, Serialize};

use super::lookup::{self, Found};
use super::{rewinds, snapshots};
use crate::runtime::threads::run_blocking;
use crate::services::cluster::ClusterService;

/// [`Circumstances`], then [`Saved`]. The versions below 128 are those of snapshots.
pub(super) const EXPORT: Format = Format::file("export of an app session", 128);

/// The fields are those of [`Assignment`].
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Circumstances {
    generation: Generation,
    epoch: Epoch,
    children: BTreeSet<(RoleId, String)>,
    follows_eviction: bool,
    stop: Option<String>,
}

pub(crate) async fn take(cluster: &ClusterService, id: &SessionId) -> Result<v1::AppSnapshot, RequestError> {
    let encode = |(circumstances, mut saved): (Circumstances, Saved)| async move {
        snapshots::load_blobs(cluster, id, &mut saved).await?;
        Ok(snapshots::seal(run_blocking(|| EXPORT.encode(&(circumstances, &saved))), saved))
    };
    snapshots::with_retries(|| read(cluster, id), encode).await
}

async fn read(cluster: &ClusterService, id: &SessionId) -> Result<(Circumstances, Saved), RequestError> {
    cluster.consensus.read_barrier().await?;
    let found = lookup::find(cluster, id, None).await?;
    if let Found::Unfinished(session, revision) = &found {
        return Ok(run_blocking(|| {
            let Assignment { generation, epoch, children, follows_eviction, notices, .. } = (&**session).into();
            let circumstances = Circumstances { generation, epoch, children, follows_eviction, stop: notices.stop };
            (circumstances, Saved::copy(session, &revision.spec))
        }));
    }
    let summary = found.summary();
    let circumstances = Circumstances {
        generation: summary.generation,
        epoch: Epoch(1),
        children: BTreeSet::new(),
        follows_eviction: false,
        stop: (summary.status != Status::Completed).then_some(summary.reason),
    };
    Ok((circumstances, rewinds::journals(cluster, &found).await?))
}
