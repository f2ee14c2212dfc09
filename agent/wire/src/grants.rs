//! Defines the frame fields with which a step's attempt keeps running when its attached worker loses the connection, and is reclaimed on
//! the next one. A *grant* identifies the attempt, as `agent/wire/README.md` specifies.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    pub grant: String,
    /// The worker cancels the attempt before it has had no contact for this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takeover_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reclaimed {
    pub grant: String,
    pub request: u64,
    /// The number of its stream items that the agent has.
    pub streamed: u64,
}
