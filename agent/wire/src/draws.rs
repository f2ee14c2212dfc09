//! Defines the frame fields in which a worker reports its calls of `ctx.uuid()`, and learns which get new values after a rollback.

use serde::{Deserialize, Serialize};

/// The role has drawn the UUID with this number, the first since its last call, answer or checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drawn {
    pub number: u64,
    /// It is the last one before a call of `ctx.checkpoint` instead.
    #[serde(default)]
    pub saved: bool,
    /// It is the first past the line of a fork.
    #[serde(default)]
    pub forked: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UuidInfo {
    /// From each of these numbers on, that execution becomes part of the values.
    pub renewals: Vec<(u64, String)>,
    /// The first reported draw above this number and past the fork's line begins a renewal with the fork's execution.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub borrowed: Option<u64>,
}
