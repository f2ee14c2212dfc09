//! Tests of the front end: golden files, the corpus, machines, and properties that hold for any text.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod any_text;
pub(crate) mod composition;
mod corpus;
mod crashing;
mod demand;
mod diagnostics;
mod dialects;
mod explain;
mod exploration;
mod families;
mod generate;
mod harness;
mod machines;
mod saved;
mod scale;
pub(crate) mod soundness;

use std::path::{Path, PathBuf};

/// `testdata` of this crate.
fn testdata() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata")
}

/// Reads a file from disk, as the CLI does.
fn read(path: &str) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// Loads a text as if it were the file `protocol.scr`.
pub(crate) fn load(text: &str) -> Result<rekindle_protocol::Program, rekindle_protocol::diagnostics::Report> {
    rekindle_protocol::load("protocol.scr", &[], &mut |path| (path == "protocol.scr").then(|| text.to_owned()))
}
