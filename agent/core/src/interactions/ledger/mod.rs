//! Groups the modules that maintain the agent's copy of the ledger, which records the steps, timers, signal waits and child sessions that
//! a session's roles have requested. `call_log` holds that copy, and the others add calls to it, recognise repeated calls, and track
//! UUIDs.

pub(crate) mod admission;
pub(crate) mod call_log;
pub(crate) mod describe;
pub(crate) mod index;
pub(crate) mod similarity;
pub(crate) mod uuids;
