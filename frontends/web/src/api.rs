//! Defines the routes of the HTTP API under `/api/v1`, and the handlers that list, inspect and delete apps. `api/openapi.json` describes
//! it.

mod body;
mod callbacks;
mod erasures;
mod error;
mod events;
mod extract;
mod limits;
mod rewinds;
mod schedules;
mod sessions;
mod signals;

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use rekindle_console::apps::recovery_table;
use rekindle_console::sessions::views;
use serde::Deserialize;
use serde_json::json;

use self::error::{ApiError, Reply};
use self::extract::{Caller, Parameters, Segments};
use crate::Site;
use crate::responses::text;

const OPENAPI: &str = include_str!("api/openapi.json");

pub(super) fn routes() -> Router<Arc<Site>> {
    Router::new()
        .route("/openapi.json", get(|| async { text(OPENAPI.to_owned()) }))
        .route("/apps", get(list_apps))
        .route("/apps/{app}", delete(delete_app))
        .route("/apps/{app}/limits", get(limits::list))
        .route("/apps/{app}/limits/{limit}", post(limits::set))
        .route("/apps/{app}/recovery-table", get(show_recovery_table))
        .route("/apps/{app}/schemas", get(show_schemas))
        .route("/apps/{app}/sessions", post(sessions::start))
        .route("/apps/{app}/schedules", get(schedules::list))
        .route("/apps/{app}/schedules/{schedule}", get(schedules::show).put(schedules::set).delete(schedules::delete))
        .route("/apps/{app}/schedules/{schedule}/{action}", post(schedules::control))
        .route("/erasures", post(erasures::erase))
        .route("/sessions", get(sessions::list))
        .route("/sessions/{id}", get(sessions::show).delete(sessions::delete))
        .route("/sessions/{id}/result", get(sessions::result))
        .route("/sessions/{id}/timeline", get(sessions::timeline))
        .route("/sessions/{id}/tree", get(sessions::tree))
        .route("/sessions/{id}/signal", post(sessions::signal))
        .route("/sessions/{id}/rewind", post(rewinds::rewind))
        .route("/sessions/{id}/repair", post(rewinds::repair))
        .route("/sessions/{id}/resolve", post(rewinds::resolve))
        .route("/sessions/{id}/fork", post(rewinds::fork))
        .route("/sessions/{id}/send", post(signals::send))
        .route("/sessions/{id}/request", post(signals::request))
        .route("/sessions/{id}/query", get(signals::query))
        .route("/callbacks/{id}/{token}", get(callbacks::show).post(callbacks::deliver))
        .route("/sessions/{id}/outputs", get(events::outputs))
        .route("/sessions/{id}/stream", get(events::stream))
        .route("/sessions/{id}/logs", get(events::logs))
        .route("/sessions/{id}/{action}", post(sessions::control))
        .method_not_allowed_fallback(|| async {
            ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED", "this route has no such method")
        })
        .fallback(|| async { ApiError::unknown_route() })
}

async fn list_apps(Caller(client): Caller) -> Reply {
    let apps: Vec<_> = client.list_apps().await?.iter().map(views::app).collect();
    Ok(Json(json!({ "apps": apps })).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TableQuery {
    #[serde(default)]
    revision: u64,
}

async fn show_recovery_table(
    Caller(client): Caller,
    Segments(app): Segments<String>,
    Parameters(query): Parameters<TableQuery>,
) -> Reply {
    Ok(Json(recovery_table::json(&client.recovery_table(&app, query.revision).await?)).into_response())
}

async fn delete_app(Caller(client): Caller, Segments(app): Segments<String>) -> Reply {
    client.delete_app(&app).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn show_schemas(Caller(client): Caller, Segments(app): Segments<String>) -> Reply {
    let schemas = client.app_schemas(&app).await?;
    Ok(text(if schemas.is_empty() { "{}".to_owned() } else { schemas }))
}
