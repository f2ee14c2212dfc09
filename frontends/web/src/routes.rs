//! Routes the web UI's own endpoints, which show the cluster, find and show a session, and cordon or drain an agent. Responses have the
//! same JSON as CLI commands with `-o json`.

use std::sync::Arc;

use axum::Router;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::routing::{get, post};
use rekindle_console::views::cluster::Status;
use rekindle_model::cluster::leases::Duty;
use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::v1;
use serde::Deserialize;

use crate::responses::{WebError, WebResult, json};
use crate::{Site, UserClient, search, session};

pub(super) fn routes() -> Router<Arc<Site>> {
    Router::new()
        .route("/cluster", get(cluster))
        .route("/agents/{agent}/{duty}", post(assign))
        .route("/app-session", get(session::show))
        .route("/find", get(search::find))
}

async fn cluster(UserClient(client): UserClient) -> WebResult {
    match Status::fetch(&client, false).await {
        Ok(status) => json(&status),
        Err(error) => json(&Status::without_leader(&client, &error).await.ok_or(error)?),
    }
}

/// An action on an agent.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Assignment {
    Cordon,
    Uncordon,
    Drain,
}

async fn assign(
    UserClient(client): UserClient,
    Path((agent, assignment)): Path<(String, Assignment)>,
) -> Result<StatusCode, WebError> {
    let duty = match assignment {
        Assignment::Cordon => Duty::Cordoned,
        Assignment::Uncordon => Duty::Open,
        Assignment::Drain => Duty::Draining,
    };
    client.cordon_agent(v1::CordonAgentRequest { agent, duty: duty.to_wire(), ..Default::default() }).await?;
    Ok(StatusCode::NO_CONTENT)
}
