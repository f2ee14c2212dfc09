//! Defines the parts of the `start` frame, with which an agent tells a worker to run an instance of a role.

use std::collections::BTreeMap;

use rekindle_model::session::trace::TraceContext;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::network::Pool;
use serde::{Deserialize, Serialize};

use super::is_default;
use crate::draws::UuidInfo;
use crate::matching::MatchingInfo;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FamilyInfo {
    pub size: usize,
    /// Set if the role hands out work to the family.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<Pool>,
    /// Set instead of `pool` if there are several pools.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<Pool>,
}

impl FamilyInfo {
    pub fn new(size: usize, mut pools: Vec<Pool>) -> Self {
        FamilyInfo { size, pool: if pools.len() == 1 { pools.pop() } else { None }, pools }
    }
}

/// What an instance needs to know of its session's ledger. The permissions are always granted: the SDKs in stored bundles ask for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent keys of a frame")]
pub struct LedgerInfo {
    /// Whether the instance may send `expect`, `unread` and `straggling`.
    #[serde(skip_serializing_if = "is_default")]
    pub extended: bool,
    /// For the key of each callback that a rollback has withdrawn, the execution that becomes part of its next token.
    #[serde(skip_serializing_if = "is_default")]
    pub callbacks: BTreeMap<String, String>,
    /// The role cannot replay, so the checkpoint before an effect has to reach the agent.
    #[serde(skip_serializing_if = "is_default")]
    pub nondeterministic: bool,
    /// The instance only settles this step.
    #[serde(skip_serializing_if = "is_default")]
    pub settle: Option<Settle>,
    #[serde(skip_serializing_if = "is_default")]
    pub fork: Option<ForkInfo>,
    #[serde(skip_serializing_if = "is_default")]
    pub uuids: UuidInfo,
    #[serde(skip_serializing_if = "is_default")]
    pub matching: Option<MatchingInfo>,
    /// Identifies the session in `late`, which the instance may send only if this is set.
    #[serde(skip_serializing_if = "is_default")]
    pub reference: Option<u64>,
    /// Whether the role may enter edition 3, and send `abandon`, `rejoin` and `omitted`.
    #[serde(skip_serializing_if = "is_default")]
    pub stops: bool,
    /// Whether a `callback` may have a `link`.
    #[serde(skip_serializing_if = "is_default")]
    pub links: bool,
    /// Whether a step may have a `post`.
    #[serde(skip_serializing_if = "is_default")]
    pub posts: bool,
    /// Likewise for `heartbeat`.
    #[serde(skip_serializing_if = "is_default")]
    pub heartbeats: bool,
    /// Likewise for `unreceived`.
    #[serde(skip_serializing_if = "is_default")]
    pub unreceived: bool,
    /// That of the session.
    #[serde(skip_serializing_if = "is_default")]
    pub priority: Option<i32>,
    /// The time of the tick for which a schedule has started the session.
    #[serde(skip_serializing_if = "is_default")]
    pub scheduled_at: Option<u64>,
    /// Those with which the session started. A `call` may have `labels` and a `fair_key` only if this is set.
    #[serde(skip_serializing_if = "is_default")]
    pub labels: Option<BTreeMap<String, String>>,
    /// The time until the session or an ancestor times out.
    #[serde(skip_serializing_if = "is_default")]
    pub remaining_ms: Option<u64>,
    /// The number of `elapsed` frames in the replay. The instance may send `elapse` and `stalled` only if this is set.
    #[serde(skip_serializing_if = "is_default")]
    pub firings: Option<usize>,
}

/// What an instance of a fork borrows from other sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkInfo {
    /// Becomes part of the tokens of the fork's own callbacks.
    pub execution: String,
    /// For the key of each borrowed callback, the session in its URL.
    pub callbacks: BTreeMap<String, String>,
    /// The sessions whose events the instance replays, oldest first.
    pub originals: Vec<Borrowed>,
}

/// The role sees this session's id until it has had this many answers, and has sent this many messages to `peer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Borrowed {
    pub session: String,
    pub answers: usize,
    /// The receiver of its last borrowed message; empty if there is none.
    pub peer: String,
    pub sends: usize,
}

/// An interrupted step, which has to be looked up or finished before it can be compensated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    /// The key of the step, without an attempt's number.
    pub key: String,
    pub name: String,
    pub attempt: u32,
    pub intent: String,
}

/// How an instance handles compensations that a replay would not register again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Undo {
    /// The runtime may end a round of the role or roll it back, so its outcomes and checkpoints have to describe their compensations.
    Describe,
    /// The role is down, or was rolled back. The instance does not call its function, and only runs compensations.
    Only,
    /// Only an operator's rewind needs the descriptions, so the worker does not warn about a compensation that it cannot describe.
    Try,
}

/// The context that an instance needs to continue its session's trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    /// The trace context of the span that started the session.
    #[serde(flatten)]
    pub parent: Option<TraceContext>,
    pub started: u64,
    /// The number of answers that come from the journal.
    pub replayed: usize,
    /// An earlier instance has also run the code after the last of them, until it had to wait.
    #[serde(default, skip_serializing_if = "is_default")]
    pub waited: bool,
    /// The instance only checks whether its code fits the journal.
    #[serde(default, skip_serializing_if = "is_default")]
    pub trial: bool,
}

/// Why an instance replaces an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    pub reason: RestartKind,
    pub cause: String,
    /// The number of recorded events that the instance replays.
    pub replay: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestartKind {
    Crash,
    Exception,
    Violation,
    Agent,
    Dependency,
    Rejuvenation,
    Disagreement,
    Rollback,
}

impl Restart {
    pub fn new(reason: RestartKind, cause: &str) -> Self {
        Restart { reason, cause: truncated(cause.to_owned()), replay: 0 }
    }
}
