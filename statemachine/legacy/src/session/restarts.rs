//! Records the failures that decide when and where a role starts next.

use std::collections::BTreeMap;

use rekindle_model::ids::{AgentId, EntryTime};
use serde::{Deserialize, Serialize};

use crate::command::FailureCause;
use crate::limits;
use crate::reasons::FailureReason;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartState {
    /// The backoff before the role's next process starts, in milliseconds.
    pub(crate) delay_ms: u64,
    /// The role's latest consecutive failures without progress.
    pub crash_loop: Option<CrashLoop>,
    /// Agents that could not run the role.
    pub unsuitable: BTreeMap<AgentId, UnsuitableAgent>,
}

impl RestartState {
    /// Whether this agent recently failed to run the role.
    pub(crate) fn avoids(&self, agent: &AgentId, now: EntryTime) -> bool {
        self.unsuitable
            .get(agent)
            .is_some_and(|unsuitable| now.0.saturating_sub(unsuitable.since.0) < limits::AVOID_AGENT_MS)
    }
}

/// Consecutive failures of a role without progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashLoop {
    /// The number of failures.
    pub failures: u32,
    /// The position of the first failure, or of the latest protocol violation. No later failure was beyond it.
    pub position: u64,
    /// The cause of the latest failure.
    pub cause: FailureCause,
    /// The time of the latest failure.
    pub time: EntryTime,
}

/// Why an agent could not run a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsuitableAgent {
    pub why: FailureReason,
    /// When the failure last occurred.
    pub since: EntryTime,
}
