//! The external system on which the app's steps act: a file that no fault touches, with one JSON line per effect.
//!
//! The ledger does not deduplicate by key, so an effect that runs twice appears twice.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

use crate::checkers::apps::Entry;

/// The ledger in the directory of the workers' logs.
pub fn path(directory: &Path) -> PathBuf {
    directory.join("ledger.jsonl")
}

/// The ledger of the attached workers, which has [lines](crate::checkers::attached::Line) of its own.
pub fn attached_path(directory: &Path) -> PathBuf {
    directory.join("attached.jsonl")
}

/// Appends an entry in a single write.
pub fn append(ledger: &Path, entry: &Entry) -> io::Result<()> {
    let mut line = serde_json::to_vec(entry)?;
    line.push(b'\n');
    File::options().create(true).append(true).open(ledger)?.write_all(&line)
}

/// Reads the entries in order, skipping a last line that is still being written.
pub fn read<T: DeserializeOwned>(ledger: &Path) -> io::Result<Vec<T>> {
    let text = match fs::read_to_string(ledger) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    whole.lines().map(|line| serde_json::from_str(line).map_err(io::Error::other)).collect()
}
