//! Implements the endpoint with which the web UI looks up a session by its exact id.

use axum::extract::Query;
use rekindle_console::sessions::views::Summary;
use rekindle_proto::v1::found_session::Kind;
use rekindle_rpc::ClientError;
use serde::Deserialize;
use serde_json::json;
use tonic::Code::{InvalidArgument, NotFound, PermissionDenied};

use crate::UserClient;
use crate::responses::{WebResult, json};

#[derive(Deserialize)]
pub(super) struct IdQuery {
    id: String,
}

/// The session with this id. An id that is unknown or outside the token's prefix finds nothing.
pub(super) async fn find(UserClient(client): UserClient, Query(IdQuery { id }): Query<IdQuery>) -> WebResult {
    let kind = match client.find_session(&id, false).await {
        Err(ClientError::Refused { code: NotFound | InvalidArgument | PermissionDenied, .. }) => None,
        found => found?.kind,
    };
    let app = if let Some(Kind::App(session)) = &kind { Some(Summary::of(session)) } else { None };
    json(&json!({"app": app}))
}
