//! Reads the JSON values and files that arguments name, and refuses flags that do not apply to them.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};
use rekindle_console::exit;
use rekindle_console::sessions::payload;
use rekindle_model::limits::BLOB_BYTES;
use rekindle_proto::v1;
use serde_json::value::RawValue;

use super::parse_json;

/// Reads `JSON`, `@FILE` or `@-`. `what` names the argument in errors.
pub(super) fn read_json(what: &str, argument: &str) -> Result<Box<RawValue>> {
    let Some(path) = argument.strip_prefix('@') else {
        return Ok(parse_json(what, argument, "; a file is @FILE")?.to_owned());
    };
    let source = if path == "-" { "standard input" } else { path };
    let text = read_file(Path::new(path)).with_context(|| format!("{what}: cannot read {source}"))?;
    serde_json::from_str(&text).map_err(|error| {
        let problem =
            if text.trim().is_empty() { "it is empty".to_owned() } else { payload::syntax_error(&text, &error) };
        exit::usage(format!("{what}: {source} is not JSON: {problem}"))
    })
}

pub(super) fn read_payload(what: &str, argument: Option<&str>) -> Result<Option<v1::Payload>> {
    let Some(argument) = argument else { return Ok(None) };
    payload::from_json(Some(&*read_json(what, argument)?), None)
}

/// Also reads pipes, such as that of a shell's `<(…)`.
pub(super) fn read_file(path: &Path) -> Result<String> {
    let source: Box<dyn Read> =
        if path == Path::new("-") { Box::new(std::io::stdin()) } else { Box::new(std::fs::File::open(path)?) };
    let mut bytes = Vec::new();
    source.take(BLOB_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    anyhow::ensure!(
        bytes.len() <= BLOB_BYTES,
        "it exceeds the limit of 256 MiB; store the data elsewhere and pass a reference"
    );
    Ok(rekindle_files::decode_text(bytes)?)
}

/// Refuses the first of these flags that is set.
pub(super) fn refuse_flags(flags: &[(&str, bool)], hint: &str) -> Result<()> {
    match flags.iter().find(|(_, is_set)| *is_set) {
        Some((flag, _)) => Err(exit::usage(format!("{flag} applies to deployment files, not to apps\nhint: {hint}"))),
        None => Ok(()),
    }
}
