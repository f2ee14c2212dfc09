//! Defines the JSON receipt that lists what an erasure of sessions has removed. It is also the format of the receipt's file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use rekindle_proto::v1;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Receipt {
    pub sessions: BTreeSet<Erased>,
    pub dry_run: bool,
    /// Whether every node and the blob store have removed the values.
    pub confirmed: bool,
    pub confirmed_at: Option<String>,
    pub unconfirmed: Vec<String>,
    /// The related sessions that stay, each with the values that it has.
    pub copies: BTreeMap<String, String>,
    /// Those of them that may descend from the sessions, and are left for the operator to check.
    #[serde(default)]
    pub left: Vec<String>,
    pub out_of_reach: Vec<String>,
    /// The deleted schedules, as `APP/NAME`.
    #[serde(default)]
    pub schedules: Vec<String>,
    /// They concern only the latest call.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The start time tells a session from a later one with its id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Erased {
    pub session: String,
    pub started_at_ms: u64,
}

impl From<v1::AppErasure> for Receipt {
    fn from(erasure: v1::AppErasure) -> Self {
        let erased = |it: v1::AppErasedSession| Erased { session: it.id, started_at_ms: it.started_ms };
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(erasure.confirmed_ms);
        Receipt {
            sessions: erasure.sessions.into_iter().map(erased).collect(),
            dry_run: erasure.dry_run,
            confirmed: erasure.confirmed,
            confirmed_at: erasure.confirmed.then(|| humantime::format_rfc3339_seconds(time).to_string()),
            unconfirmed: erasure.unconfirmed,
            copies: erasure.copies.into_iter().collect(),
            left: erasure.left,
            out_of_reach: erasure.out_of_reach,
            schedules: erasure.schedules,
            warnings: erasure.warnings,
        }
    }
}

/// Keeps only what a later erasure continues.
impl From<Receipt> for v1::AppErasure {
    fn from(receipt: Receipt) -> Self {
        let confirmed = receipt.confirmed;
        let session = |it: Erased| v1::AppErasedSession { id: it.session, started_ms: it.started_at_ms, confirmed };
        v1::AppErasure {
            sessions: receipt.sessions.into_iter().map(session).collect(),
            copies: receipt.copies.into_iter().collect(),
            out_of_reach: receipt.out_of_reach,
            schedules: receipt.schedules,
            ..v1::AppErasure::default()
        }
    }
}
