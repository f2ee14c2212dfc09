//! The errors that a client call can return.

use rekindle_model::ids::RequestId;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The cluster rejected the request. This outcome is final.
    #[error("{message}")]
    Refused {
        /// gRPC code.
        code: tonic::Code,
        /// The machine-readable reason code, in upper case.
        reason: String,
        /// The human-readable message, which may have several lines.
        message: String,
    },
    /// No leader could be reached in time. Nothing was changed.
    #[error(
        "no leader reachable within {within_ms} ms ({last}): check the endpoints, and that a majority of the nodes \
         is running"
    )]
    NoLeader {
        /// How long the client tried.
        within_ms: u64,
        /// The last error from each endpoint.
        last: String,
    },
    /// The request was sent, but no reply arrived. It may have been applied.
    #[error(
        "the outcome of request {request} is not known ({last}): retry with the same request id, or check the \
         cluster's state"
    )]
    OutcomeUnknown {
        /// The request id with which it can safely be retried.
        request: RequestId,
        /// The last error.
        last: String,
    },
    /// An endpoint is not a valid `host:port`.
    #[error("`{endpoint}` is not a valid endpoint: write host:port")]
    BadEndpoint {
        /// The invalid endpoint.
        endpoint: String,
    },
    /// The list of endpoints is empty.
    #[error("no endpoint given: name at least one node as host:port")]
    NoEndpoint,
}

impl ClientError {}
