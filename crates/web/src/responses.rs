//! Answers as JSON, and what goes wrong as a status with a reason.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use rekindle_client::exit::Failure;
use rekindle_proto::convert::closed::EnumError;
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

/// JSON that is written already.
pub(super) fn text(json: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], json).into_response()
}

impl WebError {
    /// The request is not one of the page.
    pub(super) fn refused(why: &'static str) -> Self {
        WebError { status: StatusCode::FORBIDDEN, failure: Failure::new(&anyhow::Error::msg(why)) }
    }

    /// What is shown cannot be a token.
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

impl From<EnumError> for WebError {
    fn from(error: EnumError) -> Self {
        anyhow::Error::new(error).into()
    }
}

impl IntoResponse for WebError {
    fn into_response(self) -> Response {
        // A failure is a few texts, which are always JSON.
        let said = serde_json::to_string(&self.failure).unwrap_or_default();
        (self.status, [(header::CONTENT_TYPE, "application/json")], said).into_response()
    }
}
