//! The code that the fuzz targets run, shared with `protocol/tests/it/frontend`, which replays the saved inputs.

use rekindle_protocol::Program;
use rekindle_protocol::diagnostics::Report;

#[path = "../../../protocol/tests/it/frontend/generate.rs"]
mod generate;
#[path = "../../../protocol/tests/it/frontend/harness.rs"]
mod harness;

/// The protocol text that a fuzz input decodes to.
pub fn text_of(input: &[u8]) -> String {
    harness::text_of(input)
}

/// Parses the text, resolves names, and renders the diagnostics.
pub fn front(text: &str) -> Result<Program, Report> {
    harness::front(text)
}

/// Runs the whole front end: loads, checks, compiles, projects and renders.
pub fn pipeline(text: &str) -> Report {
    harness::pipeline(text)
}
