//! Runs steps, the calls through which a role causes side effects: decides when each may start, and records how it has ended.

pub(crate) mod backoff;
pub(crate) mod execution;
pub(crate) mod grades;
pub(crate) mod grants;
pub(crate) mod heartbeats;
pub(crate) mod outgoing_signals;
pub(crate) mod permits;
pub(crate) mod pipelining;
pub(crate) mod places;
pub(crate) mod verdicts;
