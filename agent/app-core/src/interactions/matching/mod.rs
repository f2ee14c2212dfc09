//! Matches the requests of a replay with their records, by signature. `docs/internals/matching.md` states the rules.
//!
//! A request gets its key in the journal before it is queued, so the other modules never see the worker's count.
//!
//! Invariants
//! * a record goes to an equal request, or the difference is listed or stops the replay;
//! * both happen before the instance does anything new;
//! * a new request gets a key that no record has.

pub(crate) mod acceptance;
mod changes;
mod matcher;
pub(crate) mod memos;
mod records;
pub(crate) mod remedies;
mod request;

pub(crate) use self::matcher::{Matcher, RAISED_MEMO};
