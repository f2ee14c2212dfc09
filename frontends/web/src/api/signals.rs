//! Implements the HTTP endpoints that send a signal or a request to a session, and read the values that it has published.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use rekindle_console::apps::random_id;
use rekindle_console::sessions::views;
use rekindle_proto::v1;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::body::PayloadBody;
use super::error::{ApiError, Reply};
use super::extract::{Caller, Parameters, Segments};
use super::sessions::{DEFAULT_WAIT_MS, IDEMPOTENCY_KEY};

const DEFAULT_QUERY_WAIT_MS: u64 = 5_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Signal<'a> {
    name: String,
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
    payload_content_type: Option<String>,
    question: Option<u64>,
    role: Option<String>,
}

fn send_request(body: &PayloadBody, id: String, headers: &HeaderMap) -> Result<v1::AppSendRequest, ApiError> {
    let signal: Signal<'_> = body.parse()?;
    let key = headers.get(IDEMPOTENCY_KEY).map(|key| str::from_utf8(key.as_bytes())).transpose();
    let key = key.map_err(|_| ApiError::invalid("the Idempotency-Key header must be UTF-8"))?;
    Ok(v1::AppSendRequest {
        request_id: Vec::new(),
        id,
        name: signal.name,
        payload: body.payload(signal.payload, signal.payload_content_type)?,
        question: signal.question.unwrap_or(0),
        role: signal.role.unwrap_or_default(),
        idempotency_key: key.unwrap_or_default().to_owned(),
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Wait {
    wait_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Query {
    role: Option<String>,
    wait_ms: Option<u64>,
}

pub(super) async fn send(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    headers: HeaderMap,
    body: PayloadBody,
) -> Reply {
    let reply = client.send_to_app_session(send_request(&body, id, &headers)?).await?;
    Ok(Json(json!({"buffered": reply.buffered})).into_response())
}

pub(super) async fn request(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    Parameters(wait): Parameters<Wait>,
    headers: HeaderMap,
    body: PayloadBody,
) -> Reply {
    let mut request = send_request(&body, id, &headers)?;
    if request.idempotency_key.is_empty() {
        request.idempotency_key = random_id();
    }
    let (key, limit) =
        (request.idempotency_key.clone(), Duration::from_millis(wait.wait_ms.unwrap_or(DEFAULT_WAIT_MS)));
    Ok(match tokio::time::timeout(limit, client.ask_app_session(request)).await {
        Ok(reply) => Json(views::reply(&reply?)).into_response(),
        Err(_) => (StatusCode::ACCEPTED, Json(json!({"idempotency_key": key}))).into_response(),
    })
}

pub(super) async fn query(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    Parameters(query): Parameters<Query>,
) -> Reply {
    let (role, wait_ms) = (query.role.unwrap_or_default(), query.wait_ms.unwrap_or(DEFAULT_QUERY_WAIT_MS));
    let reply = client.query_app_session(v1::AppQueryRequest { id, role, wait_ms }).await?;
    Ok(Json(views::query(&reply)).into_response())
}
