//! Defines the parts of the frames (messages) between a worker and its agent that describe a step's call and its outcome.

use serde::{Deserialize, Serialize};

/// Of a child's key or a limit's key, so that a header stays small.
pub(crate) const KEY_BYTES: usize = 1_000;

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Flow {
    pub(crate) key: String,
    pub(crate) priority: i32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) fair_key: String,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct StepLimit {
    pub(crate) name: String,
    pub(crate) key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cost: Option<u32>,
}

/// One limit without a cost is written as an object, which older agents accept too.
pub(crate) fn write_limits<S: serde::Serializer>(limits: &[StepLimit], to: S) -> Result<S::Ok, S::Error> {
    match limits {
        [only] if only.cost.is_none() => only.serialize(to),
        _ => limits.serialize(to),
    }
}

/// What the agent compares to find the record of a request.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RequestSignature {
    pub(crate) version: &'static str,
    /// The name, the digest, and whether the entry is ignored if the other side lacks it.
    pub(crate) arguments: Vec<(String, u64, bool)>,
    pub(crate) varies: Vec<String>,
    /// Tells the functions under one step name apart.
    pub(crate) code: Option<u64>,
    pub(crate) opaque: bool,
    pub(crate) pauses: bool,
    pub(crate) order: Option<Concurrency>,
}

/// What decides the order of an opaque call and a pending one of the same name.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Concurrency {
    Batch,
    Raced,
}

/// What a rollback has to know of a step.
#[derive(Clone, Debug, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a frame")]
pub(crate) struct CallInfo {
    pub(crate) digest: Option<String>,
    pub(crate) idempotent: bool,
    pub(crate) compensable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) signature: Option<Box<RequestSignature>>,
    /// The worker understands `forecast`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ahead: bool,
    /// It has taken the outcome from one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) foreseen: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) post: Option<Box<PostInfo>>,
    #[serde(flatten)]
    pub(crate) ledger: Option<Box<LedgerCall>>,
}

/// The receiver of a step that the cluster performs.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct PostInfo {
    pub(crate) session: String,
    /// Of the signal. Without it, the step cancels the child `session`.
    pub(crate) name: Option<String>,
    pub(crate) role: String,
    pub(crate) content_type: String,
}

/// What the ledger records of a step.
#[derive(Clone, Debug, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a frame")]
pub(crate) struct LedgerCall {
    pub(crate) request: String,
    pub(crate) opaque: bool,
    pub(crate) readonly: bool,
    pub(crate) unordered: bool,
    pub(crate) portable: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) tokens: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) intent: Option<String>,
}

/// How many messages answer a `receive`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Take {
    One,
    Each,
    Available,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    Ok,
    Error,
    Unknown,
}

/// How an attempt has ended without a result. The agent grades it, and decides what follows.
#[derive(Clone, Debug, Default, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a frame")]
pub(crate) struct Facts {
    pub(crate) cause: Cause,
    pub(crate) lookup: Option<Lookup>,
    pub(crate) retry: bool,
    /// The code has read its idempotency key.
    pub(crate) keyed: bool,
    /// A compensation has asked for this wait before its next attempt.
    pub(crate) delay_ms: Option<u64>,
    pub(crate) errors: Vec<ErrorFacts>,
    /// The error is `Error::not_executed`, or one of the step's refusals.
    pub(crate) refused: bool,
    /// The code has failed to connect.
    pub(crate) unsent: bool,
}

/// One error in a chain of sources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ErrorFacts {
    /// It is terminal, or asks for a retry.
    pub(crate) refusal: bool,
    pub(crate) status: Option<u16>,
}

/// The part of a retry policy from which the agent computes the waits.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Backoff {
    pub(crate) initial_ms: f64,
    pub(crate) max_ms: f64,
    pub(crate) factor: f64,
    pub(crate) jitter: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pause_after: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    #[default]
    Raised,
    Terminal,
    Unsure,
    TimedOut,
    Unstorable,
    Interrupted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Lookup {
    Unused,
    Failed,
    Empty,
}

#[derive(Clone, Debug, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a frame")]
pub(crate) struct LateSuccess {
    pub(crate) id: u64,
    pub(crate) reference: u64,
    pub(crate) role: String,
    pub(crate) key: String,
    pub(crate) name: String,
    pub(crate) attempt: u32,
    pub(crate) origin: Option<String>,
    pub(crate) execution: String,
    pub(crate) idempotent: bool,
    pub(crate) has_lookup: bool,
    pub(crate) abandoned: bool,
    pub(crate) unkeyed: bool,
    pub(crate) keyed: bool,
    /// The connection of its attempt has ended.
    pub(crate) rerouted: bool,
}
