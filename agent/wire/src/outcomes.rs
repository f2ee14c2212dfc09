//! Defines the facts that a worker reports about a step's attempt that has not simply succeeded. The agent draws the conclusions.

use serde::{Deserialize, Serialize};

/// How an attempt has ended without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Miss {
    pub cause: Cause,
    /// Absent if the step has no lookup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lookup: Option<Lookup>,
    /// The step's policy allows another attempt.
    #[serde(default)]
    pub retry: bool,
    /// That attempt has to wait until an operator resumes the session.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pause: bool,
    /// The code has read its idempotency key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keyed: bool,
    /// A compensation has asked for this wait before its next attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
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
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keyed: bool,
    /// The attempt's own connection has ended, so the worker asks each of its agents in turn.
    pub rerouted: bool,
    pub content_type: String,
}
