//! Reads the sessions of deployment files.

use rekindle_proto::convert::{outputs, saved, view};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::apps::history::{Kind, snapshot_key};
use rekindle_statemachine::command::{ExternalMessage, Rejection};
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::{StateMachine, View};

use super::describe;
use crate::services::cluster::ClusterService;
use crate::services::cluster::history::unreadable;

/// Maximum number of an external role's messages in one reply.
const MAX_SIGNALS_PER_REPLY: usize = 16;

/// The current state, or, for a session that has moved to the history, a state that holds only that session.
pub(crate) fn view_with(service: &ClusterService, session: &str) -> Result<View, RequestError> {
    let (id, history) = (SessionId(session.to_owned()), service.consensus.history());
    let (view, finished) = service.replica.with_state(|state, _| {
        (state.view(), if state.session(&id).is_none() { history.find(state.apps(), &id) } else { Ok(None) })
    });
    let finished = finished.map_err(unreadable)?;
    if !finished.is_some_and(|finished| matches!(finished.kind, Kind::Deployment { .. })) {
        return Ok(view);
    }
    match history.get(&snapshot_key(&id)).map_err(unreadable)? {
        Some(snapshot) => Ok(StateMachine::restore(&snapshot).map_err(unreadable)?.view()),
        // The record has expired since the state was read.
        None => Ok(view),
    }
}

pub(crate) async fn get(service: &ClusterService, request: v1::GetSessionRequest) -> Result<v1::Session, RequestError> {
    service.before_reading(request.stale).await?;
    let (generation, mut session) = {
        let state = view_with(service, &request.session)?;
        let (session, image) = state.session_with_protocol(&SessionId(request.session.clone()))?;
        (session.generation, view::session(&state, session, image))
    };
    // Even after a session has ended, its agents remember the last events of its roles.
    if !request.stale && (session.ended_at_ms == 0 || request.events > 0) {
        describe::ask_agents(&service.hub, &request.session, generation, request.events, &mut session).await;
    }
    Ok(session)
}

pub(crate) async fn saved(
    service: &ClusterService,
    request: v1::GetSavedSessionRequest,
) -> Result<v1::SavedSession, RequestError> {
    service.before_reading(false).await?;
    let state = service.replica.view();
    let id = SessionId(request.session);
    let (session, image) = state.session_with_protocol(&id)?;
    if session.has_ended() {
        return Err(Rejection::SessionEnded(id).into());
    }
    Ok(saved::saved_session(session, image, service.identity()))
}

pub(crate) async fn signals(
    service: &ClusterService,
    request: v1::ListSayingsRequest,
) -> Result<v1::ListSayingsReply, RequestError> {
    // A lagging replica may still hold an answer that has been withdrawn.
    service.before_reading(false).await?;
    let state = service.replica.view();
    let (session, image) = state.session_with_protocol(&SessionId(request.session))?;
    let role = image.role(&request.role).filter(|_| session.generation.0 == request.generation);
    let role = role.and_then(|role| session.role(role));
    let skipped_questions = role.map_or(0, rekindle_statemachine::session::Role::skipped_questions);
    let sayings = role.into_iter().flat_map(|role| role.signals(request.after));
    let saying = |saying: &ExternalMessage| v1::Saying {
        to: image.role_name(saying.to).to_owned(),
        label: saying.label.clone(),
        payload: String::from_utf8_lossy(&saying.payload).into_owned(),
    };
    Ok(v1::ListSayingsReply { sayings: sayings.take(MAX_SIGNALS_PER_REPLY).map(saying).collect(), skipped_questions })
}

pub(crate) async fn query(
    service: &ClusterService,
    request: v1::QueryRoleRequest,
) -> Result<v1::QueryRoleReply, RequestError> {
    service.before_reading(false).await?;
    let (agent, role, generation) = {
        let state = service.replica.view();
        let id = SessionId(request.session.clone());
        let (session, image) = state.session_with_protocol(&id)?;
        outputs::runner(session, image, &request.role)?
    };
    let published_by = Some(u32::from(role.0));
    let describe =
        v1::Describe { session: request.session, generation: generation.0, published_by, ..Default::default() };
    let said = service.hub.ask(&agent, describe).await.ok_or_else(|| RequestError::Unfit {
        reason: "SILENT_AGENT",
        message: format!("agent `{agent}`, which runs the role, does not answer"),
    })?;
    let published = said.into_iter().find(|now| now.role == u32::from(role.0)).and_then(|now| now.published);
    Ok(v1::QueryRoleReply { published })
}
