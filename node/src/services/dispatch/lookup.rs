//! Handles the `Cluster` service's requests to find or list sessions: app sessions, and deployment-file sessions that releases up to 0.8.0
//! stored.

use rekindle_proto::convert::{apps as convert, view};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::v1::found_session::Kind;
use rekindle_statemachine::access::Access;
use rekindle_statemachine::ids::SessionId;

use crate::services::apps::sessions::{lookup, search, waiting};
use crate::services::cluster::ClusterService;

pub(super) fn find(
    cluster: &ClusterService,
    access: &Access,
    id: &SessionId,
) -> Result<v1::FoundSession, RequestError> {
    let mut session = convert::summary(lookup::summary(cluster, id)?);
    waiting::describe(&cluster.replica, access, &mut session);
    Ok(v1::FoundSession { generation: session.generation, kind: Some(Kind::App(Box::new(session))) })
}

/// Without a request for `apps`, it lists the stored deployment sessions, whose blobs the agents have to keep.
pub(super) async fn list(
    cluster: &ClusterService,
    access: Access,
    apps: Option<v1::AppListRequest>,
) -> Result<v1::ListSessionsReply, RequestError> {
    let (state, revision) = cluster.replica.with_state(|state, applied| (state.view(), applied));
    let mut reply = v1::ListSessionsReply { revision, ..Default::default() };
    if apps.is_none() {
        reply.sessions = state.sessions().filter(|session| access.covers(&session.id.0)).map(view::summary).collect();
    }
    if let Some(request) = apps {
        reply.apps = Some(search::sessions(cluster, access, request).await?);
    }
    Ok(reply)
}
