//! The agent's use of the blob store, for its own sessions and for the leader.

pub(super) mod store;
pub(super) mod values;
