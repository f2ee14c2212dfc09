//! Finds and lists the sessions of both kinds, which share one space of ids.

use rekindle_proto::convert::{apps as convert, view};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::v1::found_session::Kind;
use rekindle_statemachine::access::Access;
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::session::Session;

use crate::services::apps::sessions::{lookup, search};
use crate::services::cluster::ClusterService;
use crate::services::deployment::sessions::view_with;

/// Whether the id is that of an app's session, finished or not.
pub(super) fn is_of_app(cluster: &ClusterService, id: &SessionId) -> bool {
    let state = cluster.replica.state();
    let apps = state.apps();
    // After a read error, the lookup of either kind reports it.
    let finished = || cluster.consensus.history().find(apps, id).ok().flatten();
    apps.find(id).is_some() || finished().is_some_and(|it| it.kind.is_of_app())
}

pub(super) fn find(cluster: &ClusterService, id: &SessionId) -> Result<v1::FoundSession, RequestError> {
    if is_of_app(cluster, id) {
        let summary = lookup::summary(cluster, id)?;
        return Ok(v1::FoundSession {
            generation: summary.generation.0,
            kind: Some(Kind::App(Box::new(convert::summary(summary)))),
        });
    }
    let state = view_with(cluster, &id.0)?;
    let (session, image) = state.session_with_protocol(id)?;
    let kind = Some(Kind::Deployment(view::summary(&state, session, image)));
    Ok(v1::FoundSession { generation: session.generation.0, kind })
}

pub(super) async fn list(
    cluster: &ClusterService,
    access: Access,
    apps: Option<v1::AppListRequest>,
) -> Result<v1::ListSessionsReply, RequestError> {
    let (state, revision) = cluster.replica.with_state(|state, applied| (state.view(), applied));
    let mut reply = v1::ListSessionsReply { revision, ..Default::default() };
    if !apps.as_ref().is_some_and(v1::AppListRequest::is_only_for_apps) {
        let summary = |session: &Session| Some(view::summary(&state, session, state.protocol(&session.protocol)?));
        reply.sessions = state.sessions().filter(|session| access.covers(&session.id.0)).filter_map(summary).collect();
    }
    if let Some(request) = apps {
        reply.apps = Some(search::sessions(cluster, access, request).await?);
    }
    Ok(reply)
}
