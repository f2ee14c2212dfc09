//! Presents sessions to the CLI and the HTTP API: their values, timelines, rollbacks and schedules as JSON and as text, and their snapshots as files.

pub mod erasure;
pub mod payload;
pub mod rollbacks;
pub mod schedules;
pub mod snapshot;
pub mod timeline;
pub mod tree;
pub mod verdicts;
pub mod views;
