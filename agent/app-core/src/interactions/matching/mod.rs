//! Gives each call of a replaying role the recorded outcome of the equal call in its journal, and detects a replay that makes other calls.
//! Calls are compared by *signature*: their name and digests of their arguments. `matcher` states the rules.
//!
//! A request gets its key in the journal before it is queued, so the other modules never see the worker's count.
//!
//! Invariants
//! * a record goes to an equal request, or the difference is listed or stops the replay;
//! * both happen before the instance does anything new;
//! * a new request gets a key that no record has.

pub(crate) mod acceptance;
mod changes;
pub(crate) mod forecasts;
mod matcher;
pub(crate) mod memos;
pub(crate) mod open_waits;
mod records;
pub(crate) mod remedies;
mod request;
pub(crate) mod shown;
pub(crate) mod shown_values;
pub(crate) mod skip_check;
mod skips;
pub(crate) mod standstill;
pub(crate) mod swaps;
pub(crate) mod wait_memos;

pub(crate) use self::matcher::{Matcher, RAISED_MEMO};
