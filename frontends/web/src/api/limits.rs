//! Implements the HTTP endpoints that set and list the overrides of an app's limits.

use axum::Json;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use rekindle_console::sessions::views;
use rekindle_proto::v1;
use serde::Deserialize;
use serde_json::json;

use super::body::Body;
use super::error::Reply;
use super::extract::{Caller, Segments};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Values {
    key: Option<String>,
    rate: Option<String>,
    concurrent: Option<u32>,
    burst: Option<u32>,
}

pub(super) async fn set(
    Caller(client): Caller,
    Segments((app, name)): Segments<(String, String)>,
    Body(Values { key, rate, concurrent, burst }): Body<Values>,
) -> Reply {
    client.set_limit(v1::SetLimitRequest { app, name, key, rate, concurrent, burst }).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(super) async fn list(Caller(client): Caller, Segments(app): Segments<String>) -> Reply {
    let overrides: Vec<_> = client.limit_overrides(&app).await?.iter().map(views::limit_override).collect();
    Ok(Json(json!({ "overrides": overrides })).into_response())
}
