//! Coordinates the checkpoints of a session's roles: when to request them, and when to store them in the Raft log.
//!
//! The agent requests a checkpoint after 1 s, 2,048 events or 32 MiB of messages, or later if checkpoints are large. A
//! checkpoint deletes the role's earlier events. A Python role also saves to the agent's memory, and restarts from
//! there: without a state, up to ten times a second; with one of up to 64 KiB, after 200 requests or one per 8 bytes,
//! whichever is more. The latter needs a deterministic role without `checkpoint_every`.

pub(crate) mod checkpointer;
pub(crate) mod commits;
pub(crate) mod requests;
pub(crate) mod stable_line;
