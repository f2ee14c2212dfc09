//! Signals, requests, callbacks and published values.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use rekindle_console::apps::{random_id, views};
use rekindle_proto::v1;
use rekindle_statemachine::apps::payload::JSON;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::error::{ApiError, Reply};
use super::extract::{Body, Caller, Parameters, Segments};
use super::sessions::{DEFAULT_WAIT_MS, IDEMPOTENCY_KEY, decode};
use crate::Site;

const DEFAULT_QUERY_WAIT_MS: u64 = 5_000;
/// The limit is small, because a callback's body is read before its token is checked.
const MAX_CALLBACK_BYTES: usize = 1 << 20;
const CALLBACK_BODY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Signal {
    name: String,
    payload: Option<Box<RawValue>>,
    payload_content_type: Option<String>,
    question: Option<u64>,
    role: Option<String>,
}

impl Signal {
    fn into_request(self, id: String, headers: &HeaderMap) -> Result<v1::AppSendRequest, ApiError> {
        let key = headers.get(IDEMPOTENCY_KEY).map(|key| str::from_utf8(key.as_bytes())).transpose();
        let key = key.map_err(|_| ApiError::invalid("the Idempotency-Key header must be UTF-8"))?;
        Ok(v1::AppSendRequest {
            request_id: Vec::new(),
            id,
            name: self.name,
            payload: decode(self.payload.as_deref(), self.payload_content_type)?,
            question: self.question.unwrap_or(0),
            role: self.role.unwrap_or_default(),
            idempotency_key: key.unwrap_or_default().to_owned(),
        })
    }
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
    Body(signal): Body<Signal>,
) -> Reply {
    let reply = client.send_to_app_session(signal.into_request(id, &headers)?).await?;
    Ok(Json(json!({"buffered": reply.buffered})).into_response())
}

pub(super) async fn request(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    Parameters(wait): Parameters<Wait>,
    headers: HeaderMap,
    Body(signal): Body<Signal>,
) -> Reply {
    let mut request = signal.into_request(id, &headers)?;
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

/// The URL is the credential, so the request may come from any site and user.
pub(super) async fn callback(
    State(site): State<Arc<Site>>,
    Segments((id, token)): Segments<(String, String)>,
    request: Request,
) -> Reply {
    let declared = request.headers().get(header::CONTENT_TYPE);
    let claims_json = declared.is_some_and(|kind| kind.as_bytes().starts_with(JSON.as_bytes()));
    let body = axum::body::to_bytes(request.into_body(), MAX_CALLBACK_BYTES);
    let late = |_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "INVALID", "the body did not arrive within 30 seconds");
    let large = |_| ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "LIMIT", "the body is incomplete or exceeds 1 MiB");
    let body = tokio::time::timeout(CALLBACK_BODY_TIMEOUT, body).await.map_err(late)?.map_err(large)?;
    // The sender cannot choose the content type, because an SDK's native formats can name classes to instantiate.
    let payload = match (serde_json::from_slice::<&RawValue>(&body), str::from_utf8(&body)) {
        _ if body.is_empty() => None,
        (Ok(json), _) => decode(Some(json), None)?,
        (Err(error), _) if claims_json => return Err(ApiError::invalid(&format!("invalid body: {error}"))),
        (_, Ok(text)) => Some(v1::Payload { content_type: JSON.to_owned(), data: json!(text).to_string().into() }),
        (_, Err(_)) => Some(v1::Payload { content_type: "application/octet-stream".to_owned(), data: body.clone() }),
    };
    site.callbacks.use_app_callback(v1::AppCallbackRequest { request_id: Vec::new(), id, token, payload }).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
