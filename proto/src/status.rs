//! Converts request errors to and from gRPC statuses with `google.rpc` details.
//!
//! Invariants
//! * every error carries `google.rpc.ErrorInfo` of domain [`DOMAIN`]; a status without it comes from the transport;
//! * every retryable error carries `google.rpc.RetryInfo`.

use std::collections::HashMap;
use std::time::Duration;

use rekindle_model::ids::NodeId;
use rekindle_model::printable;
use rekindle_model::reply::{Refusal, Rejection};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// Domain of our `google.rpc.ErrorInfo`.
pub const DOMAIN: &str = "rekindle";
/// Reason: the cluster requires authentication, and the request has no valid credential.
pub const UNAUTHENTICATED: &str = "UNAUTHENTICATED";
/// Reason: the token does not permit the request.
pub const FORBIDDEN: &str = "FORBIDDEN";
/// Reason: this node is not the leader.
pub const NOT_LEADER: &str = "NOT_LEADER";
/// Reason: the request may or may not have been carried out.
pub const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";
/// Reason: the node's disk is full.
pub const DISK_FULL: &str = "DISK_FULL";
/// Reason: the node is overloaded.
pub const OVERLOADED: &str = "OVERLOADED";
/// Reason: the token has exceeded its rate limit.
pub const RATE_LIMITED: &str = "RATE_LIMITED";
/// Reason: a watch asks for events that have been compacted.
pub const COMPACTED: &str = "COMPACTED";
/// Reason: the history of finished sessions has reached its budget.
pub const HISTORY_FULL: &str = "HISTORY_FULL";
/// Reason: a value is too large for the log, and the agents have no blob store.
pub const NO_BLOB_STORE: &str = "NO_BLOB_STORE";
/// Reason: the blob store cannot take or return a large value.
pub const VALUE_UNAVAILABLE: &str = "VALUE_UNAVAILABLE";
/// Reason: only the session's tombstone is left.
pub const SESSION_ERASED: &str = "SESSION_ERASED";
/// Reason: the id of a start belongs to a session with another input.
pub const INPUT_MISMATCH: &str = "INPUT_MISMATCH";

/// Maximum length of the message of a rejected request.
const MAX_MESSAGE_CHARS: usize = 1_000;
const LEADER_ID: &str = "leader_id";
const LEADER_ENDPOINT: &str = "leader_endpoint";
/// About one heartbeat: an election takes a few of them.
const NOT_LEADER_RETRY_DELAY: Duration = Duration::from_millis(25);
const FULL_RETRY_DELAY: Duration = Duration::from_secs(1);
const OVERLOADED_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Where the leader is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node id.
    pub id: NodeId,
    /// `host:port`.
    pub endpoint: String,
}

/// Why a node did not carry out a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Committed to the log and rejected by the state machine; final.
    #[error("{0}")]
    Rejected(#[from] Rejection),
    /// Not well-formed, so never proposed; final.
    #[error("{message}")]
    Invalid {
        /// The error code, in upper case.
        reason: &'static str,
        /// A human-readable description.
        message: String,
    },
    /// A precondition does not hold, so never proposed; final.
    #[error("{message}")]
    Unfit {
        /// The error code, in upper case.
        reason: &'static str,
        /// A human-readable description.
        message: String,
    },
    /// The request has no valid credential; final.
    #[error("{message}")]
    Unauthenticated {
        /// A human-readable description.
        message: String,
    },
    /// The client is authenticated but lacks permission; final.
    #[error("{message}")]
    Forbidden {
        /// A human-readable description.
        message: String,
    },
    /// Not proposed: this node is not the leader.
    #[error("this node does not lead the cluster: {}", hint(.leader.as_ref()))]
    NotLeader {
        /// The leader, if known.
        leader: Option<LeaderHint>,
    },
    /// The request may still take effect. A retry is safe only with the same request id.
    #[error("the outcome is not known: {message}; retry with the same request id")]
    OutcomeUnknown {
        /// A human-readable description.
        message: String,
    },
    /// Not proposed: the node's disk is full.
    #[error("the disk of this node is nearly full: {free} bytes are free, and it accepts writes again at {needed}")]
    DiskFull {
        /// Bytes that are free.
        free: u64,
        /// Bytes that must be free.
        needed: u64,
    },
    /// Not proposed: a queue is full.
    #[error("this node is busy: {what}")]
    Overloaded {
        /// The name of the queue.
        what: String,
    },
    /// Not processed: the token has exceeded its rate limit.
    #[error(
        "token `{token}` makes more than {per_second} requests a second\nhint: --token-rate of the nodes allows more"
    )]
    RateLimited {
        /// The token's name.
        token: String,
        /// The allowed requests per second.
        per_second: u32,
    },
}

fn hint(leader: Option<&LeaderHint>) -> String {
    leader.map_or_else(
        || "no leader is known; an election may be in progress".to_owned(),
        |leader| format!("node {} leads, at {}", leader.id, leader.endpoint),
    )
}

impl RequestError {
    /// The error for a malformed request.
    pub fn invalid(message: impl Into<String>) -> Self {
        RequestError::Invalid { reason: "INVALID", message: message.into() }
    }

    /// The gRPC code.
    pub fn code(&self) -> Code {
        match self {
            RequestError::Rejected(rejection) => rejection_code(rejection).0,
            RequestError::Invalid { .. } => Code::InvalidArgument,
            RequestError::Unfit { .. } => Code::FailedPrecondition,
            RequestError::Unauthenticated { .. } => Code::Unauthenticated,
            RequestError::Forbidden { .. } => Code::PermissionDenied,
            RequestError::NotLeader { .. } | RequestError::Overloaded { .. } => Code::Unavailable,
            RequestError::OutcomeUnknown { .. } => Code::Aborted,
            RequestError::DiskFull { .. } | RequestError::RateLimited { .. } => Code::ResourceExhausted,
        }
    }

    /// The reason for `google.rpc.ErrorInfo`, in capitals.
    pub fn reason(&self) -> &'static str {
        match self {
            RequestError::Rejected(rejection) => rejection_code(rejection).1,
            RequestError::Invalid { reason, .. } | RequestError::Unfit { reason, .. } => reason,
            RequestError::Unauthenticated { .. } => UNAUTHENTICATED,
            RequestError::Forbidden { .. } => FORBIDDEN,
            RequestError::NotLeader { .. } => NOT_LEADER,
            RequestError::OutcomeUnknown { .. } => OUTCOME_UNKNOWN,
            RequestError::DiskFull { .. } => DISK_FULL,
            RequestError::Overloaded { .. } => OVERLOADED,
            RequestError::RateLimited { .. } => RATE_LIMITED,
        }
    }

    fn retry_after(&self) -> Option<Duration> {
        match self {
            RequestError::Rejected(Rejection::Refused(Refusal::QueueFull(_)))
            | RequestError::Unfit { reason: HISTORY_FULL, .. } => Some(FULL_RETRY_DELAY),
            RequestError::Rejected(_)
            | RequestError::Invalid { .. }
            | RequestError::Unfit { .. }
            | RequestError::Unauthenticated { .. }
            | RequestError::Forbidden { .. } => None,
            RequestError::NotLeader { .. } | RequestError::OutcomeUnknown { .. } => Some(NOT_LEADER_RETRY_DELAY),
            RequestError::Overloaded { .. } | RequestError::DiskFull { .. } | RequestError::RateLimited { .. } => {
                Some(OVERLOADED_RETRY_DELAY)
            }
        }
    }

    fn leader(&self) -> Option<&LeaderHint> {
        match self {
            RequestError::NotLeader { leader } => leader.as_ref(),
            _ => None,
        }
    }

    /// The error message, escaped and truncated: it may quote client-supplied names of any length and with any characters.
    fn message(&self) -> String {
        let longest = match self {
            // Compiler diagnostics, which the compiler already limits in length.
            RequestError::Invalid { reason: "PROTOCOL", .. } => usize::MAX,
            _ => MAX_MESSAGE_CHARS,
        };
        printable::lines(&self.to_string(), longest)
    }
}

impl From<Refusal> for RequestError {
    fn from(refusal: Refusal) -> Self {
        Rejection::Refused(refusal).into()
    }
}

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Self {
        let mut metadata = HashMap::new();
        if let Some(leader) = error.leader() {
            metadata.insert(LEADER_ID.to_owned(), leader.id.to_string());
            metadata.insert(LEADER_ENDPOINT.to_owned(), leader.endpoint.clone());
        }
        let mut details = ErrorDetails::with_error_info(error.reason(), DOMAIN, metadata);
        if let Some(after) = error.retry_after() {
            details.set_retry_info(Some(after));
        }
        Status::with_error_details(error.code(), error.message(), details)
    }
}

/// The same error for a token that cannot read values; `None` if its message can quote none.
pub fn without_values(status: &Status) -> Option<Status> {
    const HARMLESS: [&str; 10] = [
        UNAUTHENTICATED,
        FORBIDDEN,
        NOT_LEADER,
        RATE_LIMITED,
        DISK_FULL,
        SESSION_ERASED,
        "UNKNOWN_SESSION",
        "UNKNOWN_APP",
        "SESSION_LIVES",
        "NOT_PAUSED",
    ];
    let details = status.get_error_details();
    let reason = details.error_info().map_or("an error", |info| info.reason.as_str()).to_owned();
    if status.code() == Code::Ok || HARMLESS.contains(&reason.as_str()) {
        return None;
    }
    let message = format!("{reason}: the details are hidden, because this token cannot read values");
    Some(Status::with_error_details(status.code(), message, details))
}

/// The gRPC code and the reason of a committed refusal.
pub fn rejection_code(rejection: &Rejection) -> (Code, &'static str) {
    match rejection {
        Rejection::UnknownSession(_) => (Code::NotFound, "UNKNOWN_SESSION"),
        Rejection::SessionExists(_) => (Code::AlreadyExists, SESSION_EXISTS),
        Rejection::UnknownProtocol(_) => (Code::NotFound, "UNKNOWN_PROTOCOL"),
        Rejection::UnknownRole { .. } => (Code::NotFound, "UNKNOWN_ROLE"),
        Rejection::UnknownAgent(_) => (Code::NotFound, "UNKNOWN_AGENT"),
        Rejection::StaleIncarnation { .. } => (Code::FailedPrecondition, "STALE_INCARNATION"),
        Rejection::StaleRecovery { .. } => (Code::FailedPrecondition, "STALE_RECOVERY"),
        Rejection::SessionEnded(_) => (Code::FailedPrecondition, "SESSION_ENDED"),
        Rejection::Invalid(_) => (Code::InvalidArgument, "INVALID"),
        Rejection::Limit { .. } => (Code::ResourceExhausted, "LIMIT"),
        Rejection::NameTaken { .. } => (Code::AlreadyExists, NAME_TAKEN),
        Rejection::StaleGeneration { .. } => (Code::FailedPrecondition, "STALE_GENERATION"),
        Rejection::StaleOrder { .. } => (Code::FailedPrecondition, "STALE_ORDER"),
        Rejection::BeingReplaced { .. } => (Code::FailedPrecondition, "BEING_REPLACED"),
        Rejection::SessionNotEnded(_) => (Code::FailedPrecondition, "SESSION_LIVES"),
        Rejection::ProtocolInUse { .. } => (Code::FailedPrecondition, "PROTOCOL_IN_USE"),
        Rejection::NotPaused(_) => (Code::FailedPrecondition, "NOT_PAUSED"),
        Rejection::NoOtherAgent { .. } => (Code::FailedPrecondition, "NOWHERE_ELSE"),
        Rejection::Recovering(_) => (Code::FailedPrecondition, RECOVERING),
        Rejection::TokenExists(_) => (Code::AlreadyExists, "TOKEN_EXISTS"),
        Rejection::Early { .. } => (Code::FailedPrecondition, "EARLY"),
        Rejection::UnknownToken(_) => (Code::NotFound, "UNKNOWN_TOKEN"),
        Rejection::Refused(refusal) => match refusal {
            Refusal::UnknownApp(_) => (Code::NotFound, "UNKNOWN_APP"),
            Refusal::UnknownWorkflow(_) => (Code::NotFound, "UNKNOWN_WORKFLOW"),
            Refusal::UnknownCallback | Refusal::WithdrawnCallback => (Code::NotFound, "UNKNOWN_CALLBACK"),
            Refusal::UnknownSession(_) => (Code::NotFound, "UNKNOWN_SESSION"),
            Refusal::IdInUse(_) => (Code::AlreadyExists, SESSION_EXISTS),
            Refusal::Finished(_) => (Code::FailedPrecondition, "SESSION_ENDED"),
            Refusal::Unfinished(_) => (Code::FailedPrecondition, "SESSION_LIVES"),
            Refusal::NotPaused(_) => (Code::FailedPrecondition, "NOT_PAUSED"),
            Refusal::StaleQuestion(_) => (Code::FailedPrecondition, "STALE_QUESTION"),
            Refusal::QueueFull(_) => (Code::ResourceExhausted, "QUEUE_FULL"),
            Refusal::Invalid(_) => (Code::InvalidArgument, "INVALID"),
            Refusal::Limit(_) => (Code::ResourceExhausted, "LIMIT"),
            Refusal::StaleLookup => (Code::Unavailable, "UNAVAILABLE"),
            Refusal::Stale => (Code::FailedPrecondition, "STALE_ORDER"),
        },
    }
}

/// Reason: the name of the new session belongs to a session that has ended.
pub const NAME_TAKEN: &str = "NAME_TAKEN";
/// Reason: a running session has the name of the new one.
pub const SESSION_EXISTS: &str = "SESSION_EXISTS";
/// Reason: the request is rejected until the session's recovery has finished.
pub const RECOVERING: &str = "RECOVERING";
/// Reason: the error comes from the transport or a gRPC library, and not from a node.
pub const FOREIGN_REFUSAL: &str = "TRANSPORT";

/// How a client should handle a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Final: a retry does not help.
    Refused {
        /// gRPC code.
        code: Code,
        /// The error code, in upper case.
        reason: String,
        /// A human-readable description.
        message: String,
    },
    /// The request had no effect; retry at the leader.
    NotLeader {
        /// `host:port`, if known.
        endpoint: Option<String>,
        /// The minimum delay before a retry.
        retry_after: Duration,
    },
    /// The request had no effect; retry later.
    Overloaded {
        /// The error code, in upper case.
        reason: String,
        /// The minimum delay before a retry.
        retry_after: Duration,
    },
    /// The request may have taken effect, or may still do so: the response or the connection was lost.
    Unknown {
        /// The minimum delay before a retry.
        retry_after: Duration,
    },
}

/// Classifies the status of a failed call.
pub fn verdict(status: &Status) -> Verdict {
    let details = status.get_error_details();
    let retry_after = details.retry_info().and_then(|info| info.retry_delay).unwrap_or_default();
    let Some(info) = details.error_info().filter(|info| info.domain == DOMAIN) else {
        return foreign(status, retry_after);
    };
    match info.reason.as_str() {
        NOT_LEADER => {
            let endpoint = info.metadata.get(LEADER_ENDPOINT).filter(|endpoint| !endpoint.is_empty()).cloned();
            Verdict::NotLeader { endpoint, retry_after }
        }
        OVERLOADED | DISK_FULL | RATE_LIMITED => Verdict::Overloaded { reason: info.reason.clone(), retry_after },
        OUTCOME_UNKNOWN => Verdict::Unknown { retry_after },
        reason => {
            Verdict::Refused { code: status.code(), reason: reason.to_owned(), message: status.message().to_owned() }
        }
    }
}

/// Classifies a status that comes from the transport or a gRPC library, and not from a node.
fn foreign(status: &Status, retry_after: Duration) -> Verdict {
    match status.code() {
        Code::Unimplemented
        | Code::Unauthenticated
        | Code::PermissionDenied
        | Code::InvalidArgument
        | Code::OutOfRange => Verdict::Refused {
            code: status.code(),
            reason: FOREIGN_REFUSAL.to_owned(),
            message: status.message().to_owned(),
        },
        _ => Verdict::Unknown { retry_after },
    }
}

#[cfg(test)]
mod tests {
    use rekindle_model::ids::SessionId;

    use super::*;

    #[test]
    fn a_refusal_round_trips_through_a_status() {
        let status = Status::from(RequestError::from(Rejection::UnknownSession(SessionId("s1".into()))));
        assert_eq!(
            verdict(&status),
            Verdict::Refused {
                code: Code::NotFound,
                reason: "UNKNOWN_SESSION".into(),
                message: "no session `s1`".into(),
            }
        );
    }

    #[test]
    fn a_not_leader_error_names_the_leader() {
        let leader = Some(LeaderHint { id: NodeId(2), endpoint: "10.0.0.2:7001".into() });
        let error = RequestError::NotLeader { leader };
        assert_eq!(
            verdict(&Status::from(error)),
            Verdict::NotLeader { endpoint: Some("10.0.0.2:7001".into()), retry_after: NOT_LEADER_RETRY_DELAY }
        );
        let no_leader = Status::from(RequestError::NotLeader { leader: None });
        assert_eq!(verdict(&no_leader), Verdict::NotLeader { endpoint: None, retry_after: NOT_LEADER_RETRY_DELAY });
    }

    #[test]
    fn a_lost_connection_has_an_unknown_outcome() {
        let lost = Verdict::Unknown { retry_after: Duration::ZERO };
        assert_eq!(verdict(&Status::unavailable("broken pipe")), lost);
        assert_eq!(verdict(&Status::cancelled("Timeout expired")), lost);
        assert!(matches!(verdict(&Status::unimplemented("no such method")), Verdict::Refused { .. }));
    }
}
