//! Worker processes: starting and stopping them, and their logs.

pub mod launcher;
pub mod log;
