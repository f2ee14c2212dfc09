//! Groups the code for apps that the CLI and the HTTP API share: loading and packing app files, and showing apps and their sessions.
//!
//! * [`target`], [`describe`], [`python`], [`app_file`], [`bundle`]: from an app file to a revision.
//! * [`payload`], [`views`], [`timeline`], [`tree`]: values and sessions as JSON.
//! * [`snapshot`]: a session as a file.

pub mod app_file;
pub mod bundle;
pub mod describe;
pub mod erasure;
mod ignore;
pub mod lint;
pub mod naming;
pub mod payload;
pub mod python;
pub mod recovery_table;
pub mod rollbacks;
pub mod schedules;
pub mod snapshot;
pub mod target;
pub mod timeline;
pub mod tree;
pub mod variables;
pub mod verdicts;
pub mod views;

use std::time::Duration;

/// A random 128-bit session id, so collisions are negligible even among billions of sessions.
pub fn random_id() -> String {
    format!("s-{:032x}", rand::random::<u128>())
}

/// A duration for the wire. It is rounded up, because 0 means "not set".
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
