//! Extracts the caller's token, the path segments and the query from an HTTP API request, or rejects it with an [`ApiError`].

use std::sync::Arc;

use axum::extract::{FromRequestParts, Path, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use rekindle_proto::status::{FORBIDDEN, UNAUTHENTICATED};
use rekindle_rpc::Client;
use serde::de::DeserializeOwned;

use super::error::ApiError;
use crate::{Site, UserClient};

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
            let message = "the request comes from another site or user, or uses a host name on a cluster without a secret\n\
                 hint: to admit other users or a proxy, start the cluster with --secret-file";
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
