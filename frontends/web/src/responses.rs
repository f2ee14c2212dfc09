//! JSON responses for the web UI, and the mapping from errors to HTTP statuses.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use rekindle_console::exit::Failure;
use rekindle_rpc::ClientError;
use serde::Serialize;

/// The result of a request handler.
pub(super) type WebResult = Result<Response, WebError>;

/// An error response.
pub(super) struct WebError {
    status: StatusCode,
    failure: Failure,
}

/// A value as JSON.
pub(super) fn json(value: &impl Serialize) -> WebResult {
    Ok(text(serde_json::to_string(value).map_err(anyhow::Error::from)?))
}

/// A response from text that is already JSON.
pub(super) fn text(json: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], json).into_response()
}

impl WebError {
    /// A 403 response, for a request from another site, host name or user.
    pub(super) fn refused(why: &'static str) -> Self {
        WebError { status: StatusCode::FORBIDDEN, failure: Failure::new(&anyhow::Error::msg(why)) }
    }

    /// A 401 response, for a malformed token.
    pub(super) fn no_token() -> Self {
        let error = anyhow::anyhow!("malformed token: a token is a name, a dot, and 64 digits");
        WebError { status: StatusCode::UNAUTHORIZED, failure: Failure::new(&error) }
    }
}

impl From<anyhow::Error> for WebError {
    fn from(error: anyhow::Error) -> Self {
        let status = match error.chain().find_map(|cause| cause.downcast_ref::<ClientError>()) {
            Some(ClientError::Refused { code, .. }) => match code {
                tonic::Code::Unauthenticated => StatusCode::UNAUTHORIZED,
                tonic::Code::PermissionDenied => StatusCode::FORBIDDEN,
                tonic::Code::NotFound => StatusCode::NOT_FOUND,
                tonic::Code::InvalidArgument => StatusCode::BAD_REQUEST,
                tonic::Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
                _ => StatusCode::CONFLICT,
            },
            Some(ClientError::NoLeader { .. }) => StatusCode::SERVICE_UNAVAILABLE,
            Some(ClientError::OutcomeUnknown { .. }) => StatusCode::GATEWAY_TIMEOUT,
            Some(ClientError::BadEndpoint { .. } | ClientError::NoEndpoint) | None => StatusCode::INTERNAL_SERVER_ERROR,
        };
        WebError { status, failure: Failure::new(&error) }
    }
}

impl From<ClientError> for WebError {
    fn from(error: ClientError) -> Self {
        anyhow::Error::new(error).into()
    }
}

impl IntoResponse for WebError {
    fn into_response(self) -> Response {
        // A `Failure` holds only strings and numbers, so it always serializes.
        let said = serde_json::to_string(&self.failure).unwrap_or_default();
        (self.status, [(header::CONTENT_TYPE, "application/json")], said).into_response()
    }
}
