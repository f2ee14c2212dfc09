//! Extractors that reject a request with an [`ApiError`].

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use futures::StreamExt;
use rekindle_console::apps::payload::syntax_error;
use rekindle_proto::status::{FORBIDDEN, UNAUTHENTICATED};
use rekindle_rpc::Client;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use super::error::ApiError;
use crate::{Site, UserClient};

/// A payload of 256 MiB in base64, and the rest of its request.
const MAX_BODY_BYTES: usize = 344 << 20;
const SMALL_BODY_BYTES: usize = 6 << 20;
const BODY_TIMEOUT: Duration = Duration::from_mins(5);

/// A client with the request's own token. Cross-site requests are rejected as they are for the web UI.
pub(super) struct Caller(pub(super) Client);

impl FromRequestParts<Arc<Site>> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<Site>) -> Result<Self, ApiError> {
        let status = match UserClient::from_request_parts(parts, site).await {
            Ok(UserClient(client)) => return Ok(Caller(client)),
            Err(refusal) => refusal.status(),
        };
        Err(if status == StatusCode::UNAUTHORIZED {
            ApiError::new(status, UNAUTHENTICATED, "the Authorization header must be `Bearer TOKEN`")
        } else {
            let message =
                "the request comes from another site or user, or uses a host name on a cluster without a secret";
            ApiError::new(status, FORBIDDEN, message)
        })
    }
}

/// The variable segments of the path.
pub(super) struct Segments<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Segments<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let path = Path::<T>::from_request_parts(parts, state).await;
        path.map(|Path(segments)| Segments(segments)).map_err(|error| ApiError::invalid(&error.body_text()))
    }
}

/// The query string.
pub(super) struct Parameters<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Parameters<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let query = Query::<T>::from_request_parts(parts, state).await;
        query.map(|Query(values)| Parameters(values)).map_err(|error| ApiError::invalid(&error.body_text()))
    }
}

/// A JSON object, whatever the request's content type is. No body counts as `{}`.
pub(super) struct Body<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let late =
            |_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "INVALID", "the body did not arrive within 5 minutes");
        let bytes = tokio::time::timeout(BODY_TIMEOUT, read_body(request)).await.map_err(late)??;
        let json: &[u8] = if bytes.is_empty() { b"{}" } else { bytes.trim_ascii_start() };
        // serde would also read a struct from an array.
        if !json.starts_with(b"{") {
            return Err(ApiError::invalid("the body must be a JSON object"));
        }
        serde_json::from_slice(json).map(Body).map_err(|error| {
            ApiError::invalid(&format!("invalid body: {}", syntax_error(&String::from_utf8_lossy(json), &error)))
        })
    }
}

/// Reads a request body. The cluster checks the token only afterwards, so the number of concurrent large bodies is limited.
async fn read_body(request: Request) -> Result<Vec<u8>, ApiError> {
    static LARGE_BODIES: Semaphore = Semaphore::const_new(2);
    let (mut chunks, mut bytes, mut turn) = (request.into_body().into_data_stream(), Vec::new(), None);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| ApiError::invalid(&format!("cannot read the body: {error}")))?;
        if bytes.len() + chunk.len() > MAX_BODY_BYTES {
            let message = "the body exceeds 344 MiB; a payload has at most 256 MiB";
            return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "LIMIT", message));
        }
        if bytes.len() > SMALL_BODY_BYTES && turn.is_none() {
            turn = Some(LARGE_BODIES.acquire().await);
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}
