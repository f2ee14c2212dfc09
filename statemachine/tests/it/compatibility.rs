//! Recorded logs and snapshots of earlier formats, feature levels and releases.

mod formats;
pub(crate) mod levels;
mod releases;
