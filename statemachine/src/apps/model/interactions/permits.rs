//! Limits of steps, and the permits that a session waits for or holds.
//!
//! An agent requests a permit for a step's attempt, runs the attempt once a notice grants it, and then releases it. Permits are part of
//! their session, so they end with it or with its remnant. They also end when the session leaves its agent, unless an attached worker holds the attempt.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use serde::{Deserialize, Serialize};

use super::grants::{self, StepGrants};

/// A limit as declared with `app.limit`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limit {
    pub rate: Option<Rate>,
    pub concurrent: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rate {
    pub count: u32,
    pub period_ms: u64,
    /// Defaults to the count per second, rounded up.
    #[serde(default)]
    pub burst: Option<u32>,
}

impl Rate {
    /// The time between two tokens.
    pub fn interval_us(&self) -> u64 {
        self.period_ms.saturating_mul(1_000).div_ceil(u64::from(self.count.max(1))).max(1)
    }

    pub fn burst(&self) -> u64 {
        self.burst.map_or((u64::from(self.count) * 1_000).div_ceil(self.period_ms.max(1)), u64::from)
    }
}

/// The limit that a step names. The limit applies to each key separately.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StepLimit {
    pub name: String,
    #[serde(default)]
    pub key: String,
}

/// An agent's report about a permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitChange {
    /// A replay repeats the request, and keeps its place in the queue.
    Request {
        attempt: String,
        limit: StepLimit,
    },
    /// The worker has been told to run the attempt, and has had time to begin it.
    Start {
        number: u64,
    },
    Release {
        number: u64,
    },
}

/// A permit that the agent may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub role: RoleId,
    pub attempt: String,
    /// Unique within the session.
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Permit {
    pub(crate) role: RoleId,
    pub(crate) attempt: String,
    pub(crate) limit: StepLimit,
    pub(crate) number: u64,
    /// The entry that requested it.
    pub(crate) since: u64,
    pub(crate) turn: u64,
    pub(crate) stage: Stage,
}

impl Permit {
    /// Whether an attached worker holds its attempt.
    pub(crate) fn is_in_use(&self, grants: &StepGrants) -> bool {
        let mut held = grants.values().filter(|grant| grant.stage == grants::Stage::Held);
        self.stage != Stage::Waiting
            && held.any(|grant| grant.role == self.role && grant.attempt.key == self.attempt)
            && !Mutant::PermitDiesWithAgent.is_injected()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    Waiting,
    /// The attempt may start at any moment.
    Granted,
    Started,
}
