//! Loads and packs app files, and presents deployed apps, for the CLI and the HTTP API.
//!
//! * [`target`], [`describe`], [`python`], [`app_file`], [`bundle`]: from an app file to a revision.
//! * [`recovery_table`]: a revision's recovery table as JSON and as text.

pub mod app_file;
pub mod bundle;
pub mod describe;
mod ignore;
pub mod lint;
pub mod naming;
pub mod python;
pub mod recovery_table;
pub mod target;
pub mod variables;

use std::time::Duration;

/// A random 128-bit session id, so collisions are negligible even among billions of sessions.
pub fn random_id() -> String {
    format!("s-{:032x}", rand::random::<u128>())
}

/// A duration for the wire. It is rounded up, because 0 means "not set".
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
