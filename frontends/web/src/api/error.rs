//! Converts failures of the HTTP API, such as the cluster's refusals, to an HTTP status and a JSON body with a stable error code.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use rekindle_console::exit::bounded;
use rekindle_proto::status::{
    DISK_FULL, FOREIGN_REFUSAL, HISTORY_FULL, NO_BLOB_STORE, OUTCOME_UNKNOWN, OVERLOADED, RATE_LIMITED,
    VALUE_UNAVAILABLE,
};
use rekindle_rpc::ClientError;
use serde::Serialize;
use tonic::Code;

pub(super) type Reply = Result<Response, ApiError>;

#[derive(Serialize)]
pub(super) struct ApiError {
    #[serde(skip)]
    pub(super) status: StatusCode,
    code: String,
    pub(super) error: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, code: &str, message: &str) -> Self {
        ApiError { status, code: code.to_owned(), error: bounded(message) }
    }

    pub(super) fn invalid(message: &str) -> Self {
        ApiError::new(StatusCode::BAD_REQUEST, "INVALID", message)
    }

    pub(super) fn unknown_route() -> Self {
        ApiError::new(StatusCode::NOT_FOUND, "UNKNOWN_ROUTE", "no such route; /api/v1/openapi.json lists them")
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        let (status, code) = match &error {
            // The request as a whole exceeds the node's message size.
            ClientError::Refused { code: Code::OutOfRange, reason, .. } if reason == FOREIGN_REFUSAL => {
                (StatusCode::PAYLOAD_TOO_LARGE, "LIMIT")
            }
            ClientError::Refused { code, reason, .. } => (refusal_status(*code, reason), reason.as_str()),
            ClientError::NoLeader { .. } => (StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE"),
            ClientError::OutcomeUnknown { .. } => (StatusCode::GATEWAY_TIMEOUT, OUTCOME_UNKNOWN),
            ClientError::BadEndpoint { .. } | ClientError::NoEndpoint => {
                (StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL")
            }
        };
        ApiError::new(status, code, &error.to_string())
    }
}

fn refusal_status(code: Code, reason: &str) -> StatusCode {
    match (reason, code) {
        ("QUEUE_FULL" | RATE_LIMITED, _) => StatusCode::TOO_MANY_REQUESTS,
        (HISTORY_FULL | OVERLOADED | DISK_FULL | VALUE_UNAVAILABLE, _) => StatusCode::SERVICE_UNAVAILABLE,
        ("LIMIT" | NO_BLOB_STORE, _) => StatusCode::PAYLOAD_TOO_LARGE,
        (_, Code::Unauthenticated) => StatusCode::UNAUTHORIZED,
        (_, Code::PermissionDenied) => StatusCode::FORBIDDEN,
        (_, Code::NotFound) => StatusCode::NOT_FOUND,
        (_, Code::InvalidArgument) => StatusCode::BAD_REQUEST,
        (_, Code::Unimplemented) => StatusCode::NOT_IMPLEMENTED,
        _ => StatusCode::CONFLICT,
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.status;
        let mut response = (status, Json(self)).into_response();
        if [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT]
            .contains(&status)
        {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        } else if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}
