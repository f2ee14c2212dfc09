//! Defines the parts of the `start` and `forecast` frames that tell a replaying worker which calls its journal has recorded. It also names
//! the keys of *memos*: facts that a worker stores for the role's later instances, such as clock readings and patches.

use std::collections::BTreeMap;

use rekindle_model::interactions::signature::Argument;
use serde::{Deserialize, Serialize};

/// The key of the memo in which an attached worker sends a digest of its code.
pub const CODE_MEMO: &str = "code";
/// Precedes the name of a patch in the key of its memo.
pub const PATCH_MEMO: &str = "patch/";
/// Begins the key of a memo with a reading of a clock. It is durable before any effect that follows it.
pub const CLOCK_MEMO: &str = "clock/";
/// Precedes the key of a timer that the role has cancelled, so that edited code need not return to it.
pub const CANCELLED_MEMO: &str = "cancelled/";
/// The key of the memo with the Unix time in milliseconds at which a timeout of the role's language ends its latest wait, and after a space
/// that wait's key. Each value replaces the last.
pub const EXPIRY_MEMO: &str = "expiry";
/// The key of the memo in which a trial's worker names a recorded value that it cannot compare with its type. It is not stored.
pub const UNCHECKED_MEMO: &str = "unchecked";
/// Precedes the number of a signal of the wrong type in the key of a disputed memo. The instance's failure then pauses the session.
pub const MISTYPED_MEMO: &str = "mistyped/";
/// The key of the memo with which a role declares that its keys identify its steps, whenever it requests them.
pub const KEYED_MEMO: &str = "keyed";
/// The exempt argument of a timer or wait whose digest is its length in milliseconds.
pub const DURATION_ARGUMENT: &str = "@duration";
/// The same for a timer that ends at a given time.
pub const DATE_ARGUMENT: &str = "@date";
/// Ends the name of an argument whose change is reported, but stops no replay.
pub const UNDECLARED_SUFFIX: &str = " (undeclared)";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MatchingInfo {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub memos: BTreeMap<String, String>,
    /// The journal has steps without a signature.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unsigned: bool,
    /// Identifies the code of a hosted worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recorded: Option<Recorded>,
}

/// What an instance has to repeat before a new patch takes effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recorded {
    pub answers: usize,
    /// The receiver of its last message, and the number of messages to that role.
    pub peer: String,
    pub sends: usize,
    pub outputs: usize,
    /// The keys of requests without an answer; of each name only the last.
    pub keys: Vec<String>,
}

/// A recorded step whose first attempt has succeeded, with the compared parts of its signature and the keys of its `result`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Foreseen {
    /// Without the attempt's number.
    pub key: String,
    pub version: String,
    pub arguments: Vec<Argument>,
    pub code: Option<u64>,
    pub order: u64,
    pub content_type: String,
    pub now: u64,
    /// The size of its result.
    pub length: usize,
}
