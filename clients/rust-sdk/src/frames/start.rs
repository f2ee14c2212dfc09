//! Defines the `start` frame, with which the agent starts an instance of a role: its session, its settings and what it must replay.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a frame")]
pub(crate) struct Start {
    pub(crate) session: String,
    pub(crate) role: String,
    pub(crate) incarnation: u64,
    pub(crate) seed: String,
    #[serde(default)]
    pub(crate) stopping: bool,
    #[serde(default)]
    pub(crate) families: BTreeMap<String, Family>,
    #[serde(default)]
    pub(crate) joined: bool,
    pub(crate) recovery: Option<Restart>,
    /// The number of recorded events that the instance repeats.
    #[serde(default)]
    pub(crate) replay: usize,
    pub(crate) replica: Option<usize>,
    #[serde(default)]
    pub(crate) workflow: String,
    #[serde(default)]
    pub(crate) public_url: String,
    #[serde(default)]
    pub(crate) stable_keys: bool,
    pub(crate) undo: Option<UndoMode>,
    #[serde(default)]
    pub(crate) trace: Box<Trace>,
    /// The failure of some role can roll this one back.
    #[serde(default)]
    pub(crate) exposed: bool,
    #[serde(default)]
    pub(crate) ledger: Box<Ledger>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    /// For the key of each callback that a rollback has withdrawn, the execution that becomes part of its next token.
    pub(crate) callbacks: BTreeMap<String, String>,
    pub(crate) settle: Option<Settle>,
    pub(crate) fork: Option<Fork>,
    pub(crate) uuids: UuidInfo,
    pub(crate) nondeterministic: bool,
    /// That of the session.
    pub(crate) priority: i32,
    pub(crate) scheduled_at: Option<u64>,
    /// Those with which the session started. `None` below feature level 12.
    pub(crate) labels: Option<BTreeMap<String, String>>,
    pub(crate) matching: Matching,
    /// Identifies the session in `late`.
    pub(crate) reference: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Matching {
    pub(crate) memos: BTreeMap<String, String>,
    /// The journal has steps without a signature.
    pub(crate) unsigned: bool,
    pub(crate) recorded: Option<Recorded>,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct UuidInfo {
    /// From each of these numbers on, that execution becomes part of the values.
    pub(crate) renewals: Vec<(u64, String)>,
    /// A fork's own UUIDs begin past its line, and above this number.
    pub(crate) borrowed: Option<u64>,
}

/// What a replay has to repeat.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Recorded {
    pub(crate) answers: usize,
    pub(crate) peer: String,
    pub(crate) sends: usize,
    pub(crate) outputs: usize,
    /// Of the open requests.
    pub(crate) keys: BTreeSet<String>,
}

/// What an instance of a fork borrows from other sessions.
#[derive(Debug, Deserialize)]
pub(crate) struct Fork {
    pub(crate) execution: String,
    pub(crate) callbacks: BTreeMap<String, String>,
    pub(crate) originals: Vec<Borrowed>,
}

/// The role sees this session's id until it has had this many answers, and has sent this many messages to `peer`.
#[derive(Debug, Deserialize)]
pub(crate) struct Borrowed {
    pub(crate) session: String,
    pub(crate) answers: usize,
    pub(crate) peer: String,
    pub(crate) sends: usize,
}

/// An interrupted step, which has to be looked up or finished before it can be compensated.
#[derive(Debug, Deserialize)]
pub(crate) struct Settle {
    pub(crate) key: String,
    pub(crate) name: String,
    pub(crate) attempt: u32,
    pub(crate) intent: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum UndoMode {
    /// Outcomes and checkpoints have to describe their compensations.
    Describe,
    /// The role is down, and only its compensations run.
    Only,
    /// Like `Describe`, but a compensation without a name gets no warning.
    Try,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Trace {
    pub(crate) traceparent: String,
    pub(crate) tracestate: String,
    /// The last instance was waiting at the end of the journal.
    pub(crate) waited: bool,
    /// The number of answers that come from the journal.
    pub(crate) replayed: u64,
    /// The instance only checks new code.
    pub(crate) trial: bool,
}

/// Why a role was restarted.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Restart {
    /// `crash`, `exception`, `violation`, `agent`, `dependency`, `rejuvenation` or `disagreement`.
    pub reason: String,
    /// A sentence for people.
    pub cause: String,
    /// The number of recorded events that the role repeats before it does anything new.
    pub replay: usize,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Family {
    pub(crate) size: usize,
    /// Set if the role hands out work to the family.
    pub(crate) pool: Option<Pool>,
    /// Instead of `pool`, if there are several.
    #[serde(default)]
    pub(crate) pools: Vec<Pool>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Pool {
    pub(crate) item: String,
    pub(crate) stop: String,
    #[serde(default)]
    pub(crate) asks_first: bool,
}
