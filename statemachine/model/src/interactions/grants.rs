//! Records which attached worker may run which attempt of a step. Such a *grant* outlives its connection and its agent,
//! so that any agent can ask for the outcome.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::journal::Attempt;

/// By id. An id contains the session's generation and epoch, so none is reused.
pub type StepGrants = BTreeMap<String, StepGrant>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepGrant {
    pub role: RoleId,
    /// The identity of the worker's process.
    pub process: String,
    /// The instance that requested the attempt, and its number for the request.
    pub incarnation: u64,
    pub request: u64,
    pub attempt: Attempt,
    pub work: Work,
    pub delay: Delay,
    /// An earlier run of the same attempt may have taken effect.
    pub follows_doubt: bool,
    pub destination: Destination,
    pub stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// A request of the role. Nothing absorbs the repeat of a step that `is_at_most_once`.
    Step { is_at_most_once: bool, begin: bool, compensates: Option<u64>, grace_ms: Option<u64> },
    /// The settlement of the leftover with this id.
    Settle(String),
    /// The compensation of the leftover with this id.
    Undo(String),
}

/// How long the worker has to be silent before its attempt may run elsewhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Delay {
    #[default]
    None,
    Lease,
    Takeover,
}

/// Where an attempt's outcome belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Destination {
    Journal,
    /// A rollback has displaced its step.
    Leftover,
    /// The runtime has ended its round.
    Nowhere,
}

/// A grant moves forward through these, except that a lapsed one is held again when its process returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    Held,
    /// Its [`Delay`] has passed. Its outcome still counts, because no other instance of the role has started.
    Lapsed,
    /// Another instance has started. Only a success counts, and only while the step has no other outcome.
    TakenOver,
    /// The step has run again.
    Repeated,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantChange {
    Give(Box<StepGrant>),
    Advance(Stage),
    End,
    /// The attempt never ran, so its recorded start is void too.
    Void,
}

impl StepGrant {
    /// Whether a takeover leaves an effect that the session has to list, because the silent process may still perform it.
    pub fn outlasts_takeover(&self) -> bool {
        self.delay == Delay::Takeover && matches!(self.work, Work::Step { is_at_most_once: true, .. })
    }
}
