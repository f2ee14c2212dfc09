//! Runs each example's workers to completion, with a driver in place of the agent: it starts them and carries their messages, but checks no
//! protocol and recovers nothing. Runs with a real agent and with crashes are tested outside this crate.

mod driver;
mod process;
mod web;

mod booking;
mod calculator;
mod crawler;
mod fetcher;
mod map_reduce;
mod orders;
mod python;
mod ring;

use std::path::{Path, PathBuf};

/// The directory of an example.
fn folder(example: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(example)
}
