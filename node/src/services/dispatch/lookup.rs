//! Handles the `Cluster` service's requests to find or list sessions: app sessions, and deployment-file sessions that releases up to 0.8.0
//! stored.

use rekindle_legacy::session::{Phase, Session};
use rekindle_model::cluster::access::Access;
use rekindle_model::ids::SessionId;
use rekindle_model::reply::Outcome;
use rekindle_proto::convert::apps as convert;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::v1::found_session::Kind;

use crate::leader::handle::ClusterHandle;
use crate::leader::queries::{lookup, search, waiting};

pub(super) fn find(cluster: &ClusterHandle, access: &Access, id: &SessionId) -> Result<v1::FoundSession, RequestError> {
    let mut session = convert::summary(lookup::summary(cluster, id)?);
    waiting::describe(&cluster.replica, access, &mut session);
    Ok(v1::FoundSession { generation: session.generation, kind: Some(Kind::App(Box::new(session))) })
}

/// Without a request for `apps`, it lists the stored deployment sessions, whose blobs the agents have to keep.
pub(super) async fn list(
    cluster: &ClusterHandle,
    access: Access,
    apps: Option<v1::AppListRequest>,
) -> Result<v1::ListSessionsReply, RequestError> {
    let (machine, revision) = cluster.replica.with_machine(|machine, applied| (machine.state().clone(), applied));
    let mut reply = v1::ListSessionsReply { revision, ..Default::default() };
    if apps.is_none() {
        reply.sessions = machine
            .deployments
            .sessions()
            .filter(|session| access.covers(&session.id.0))
            .map(deployment_summary)
            .collect();
    }
    if let Some(request) = apps {
        reply.apps = Some(search::sessions(cluster, access, request).await?);
    }
    Ok(reply)
}

/// A deployment session that a release up to 0.8.0 stored. An unfinished one waits for its import.
fn deployment_summary(session: &Session) -> v1::SessionSummary {
    let phase = match &session.phase {
        Phase::Ended { outcome: Outcome::Completed, .. } => v1::SessionPhase::Completed,
        Phase::Ended { outcome: Outcome::Failed, .. } => v1::SessionPhase::Failed,
        Phase::Ended { outcome: Outcome::Cancelled, .. } => v1::SessionPhase::Cancelled,
        Phase::Gathering(_) | Phase::Restoring(_) | Phase::Running => v1::SessionPhase::Paused,
    };
    v1::SessionSummary { session: session.id.0.clone(), phase: phase.into(), generation: session.generation.0 }
}
