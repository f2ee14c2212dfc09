//! Coordinates the checkpoints of a session's roles: when to request them, and when to store them in the Raft log.

pub(crate) mod checkpointer;
pub(crate) mod commits;
pub(crate) mod stable_line;
