//! Helpers that the tests of several crates share. Only tests may depend on this crate.

#![allow(clippy::missing_panics_doc, reason = "a helper fails its test by panicking")]

mod effort;
pub mod imports;
mod ports;
mod requirements;

pub use effort::{by_tier, seeds};
pub use ports::{reserve_address, reserve_port};
pub use requirements::{has_python, skip};
