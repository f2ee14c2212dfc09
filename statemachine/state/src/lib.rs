//! Holds the replicated [`State`], and encodes it and the log's [entries](entry). It changes only through the rules in
//! `rekindle-statemachine`, which lends other crates no mutable reference to it.
//!
//! The unfinished sessions are in the [`tables`], with their queues and indexes, and the finished ones are in the [`history`].

pub mod codec;
pub mod entry;
pub mod history;
mod state;
pub mod tables;

pub use self::state::State;
