//! Defines the facts that a worker reports about a step's attempt that has not simply succeeded. The agent draws the conclusions.

use std::num::NonZeroU32;

use rekindle_model::encoding::is_default;
use serde::{Deserialize, Serialize};

/// How an attempt has ended without a result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent keys of a frame")]
pub struct Miss {
    pub cause: Cause,
    /// Absent if the step has no lookup.
    #[serde(skip_serializing_if = "is_default")]
    pub lookup: Option<Lookup>,
    /// The step's policy allows another attempt.
    pub retry: bool,
    /// The next attempt has to wait until an operator resumes the session, whatever [`Backoff::pause_after`] says.
    #[serde(skip_serializing_if = "is_default")]
    pub pause: bool,
    /// The code has read its idempotency key.
    #[serde(skip_serializing_if = "is_default")]
    pub keyed: bool,
    /// A compensation has asked for this wait before its next attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub delay_ms: Option<u64>,
    /// The error that the code has raised, and all that have led to it. The workers of protocol 2 send none.
    #[serde(skip_serializing_if = "is_default")]
    pub errors: Vec<ErrorFacts>,
    /// The outermost error is `NotExecuted`, or one of the step's `refusals`.
    #[serde(skip_serializing_if = "is_default")]
    pub refused: bool,
    /// The code has failed to connect.
    #[serde(skip_serializing_if = "is_default")]
    pub unsent: bool,
    /// Only the step's role can settle it. The agent then ends the outcome's content type with [`IN_DOUBT`] if it has to.
    #[serde(skip_serializing_if = "is_default")]
    pub settles_itself: bool,
}

pub const IN_DOUBT: &str = ";doubt";

impl Miss {
    /// Whether no code has had the chance to say what became of the effect.
    pub fn is_unanswered(&self) -> bool {
        self.cause == Cause::Interrupted || self.lookup == Some(Lookup::Failed)
    }
}

/// One error in a chain of causes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ErrorFacts {
    /// It is `TerminalError`, `NotExecuted`, `RetryAfter`, or of a class by which the app refuses.
    #[serde(skip_serializing_if = "is_default")]
    pub refusal: bool,
    /// The HTTP status that it carries.
    #[serde(skip_serializing_if = "is_default")]
    pub status: Option<u16>,
    /// The code has hidden it from the chain.
    #[serde(skip_serializing_if = "is_default")]
    pub suppressed: bool,
}

/// The part of a step's retry policy that decides the waits between its attempts.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Backoff {
    pub initial_ms: f64,
    pub max_ms: f64,
    pub factor: f64,
    #[serde(default)]
    pub jitter: bool,
    /// The session pauses after so many attempts, and a resume begins the waits afresh.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pause_after: Option<NonZeroU32>,
}

impl PartialEq for Backoff {
    fn eq(&self, other: &Self) -> bool {
        let parts = |it: &Self| ([it.initial_ms, it.max_ms, it.factor].map(f64::to_bits), it.jitter, it.pause_after);
        parts(self) == parts(other)
    }
}

impl Eq for Backoff {}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    #[default]
    Raised,
    /// The code has raised `TerminalError`.
    Terminal,
    /// The code has raised `OutcomeUnknown`, or an error that means a timeout or a lost connection.
    Unsure,
    TimedOut,
    /// The code has returned a value that cannot be stored.
    Unstorable,
    /// A crash or a stop has cut the code short.
    Interrupted,
}

/// The part of the step's lookup in an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lookup {
    Unused,
    /// The cause is the lookup's, and the step's function has not run.
    Failed,
    /// It has raised `NotExecuted`.
    Empty,
}

/// An attempt with a compensation has succeeded, and its role does not get the result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent keys of a frame")]
pub struct LateSuccess {
    /// Unique within the worker.
    pub id: u64,
    /// From `start.ledger`, because the instance may be gone.
    pub reference: u64,
    pub role: String,
    /// The key of the step, without the attempt's number.
    pub key: String,
    pub name: String,
    pub attempt: u32,
    /// The `key` of its `run`.
    pub origin: Option<String>,
    pub execution: String,
    pub idempotent: bool,
    pub has_lookup: bool,
    /// The runtime has ended its round. Otherwise it was reported as timed out.
    pub abandoned: bool,
    /// As in `complete`.
    pub unkeyed: bool,
    /// As in [`Miss`].
    #[serde(skip_serializing_if = "is_default")]
    pub keyed: bool,
    /// The attempt's own connection has ended, so the worker asks each of its agents in turn.
    pub rerouted: bool,
    pub content_type: String,
}
