//! The agent's side of the ledger: the record of every step, timer, signal and child session that a session's roles have requested.

pub(crate) mod admission;
pub(crate) mod call_log;
pub(crate) mod describe;
pub(crate) mod index;
pub(crate) mod similarity;
pub(crate) mod uuids;
