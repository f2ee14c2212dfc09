//! The part of a `start` frame that describes the records with which the instance's requests are matched.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The key of the memo in which an attached worker sends a digest of its code.
pub const CODE_MEMO: &str = "code";
/// Precedes the name of a patch in the key of its memo.
pub const PATCH_MEMO: &str = "patch/";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MatchingInfo {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub memos: BTreeMap<String, String>,
    /// The journal has steps without a signature.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unsigned: bool,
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
