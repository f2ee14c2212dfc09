//! Implements `rekindle session export`, which writes each session, with its input and step results, to a file.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rekindle_console::sessions::snapshot;
use rekindle_rpc::Client;

const MAX_STEM_CHARS: usize = 100;

/// Writes one session to the directory, and returns its file.
pub(super) async fn write(client: &Client, id: &str, directory: &Path) -> Result<PathBuf> {
    let copy = client.export_app_session(id).await?;
    std::fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let file = directory.join(file_name(id));
    snapshot::write(id, &copy, &file)?;
    Ok(file)
}

/// An id may be any text, so one that is not a plain name gets a hash that keeps it distinct.
pub(crate) fn file_name(id: &str) -> String {
    let plain = |char: char| if char.is_ascii_alphanumeric() || char == '-' { char } else { '_' };
    let mut stem: String = id.chars().take(MAX_STEM_CHARS).map(plain).collect();
    if stem != id {
        let _ = write!(stem, ".{}", &blake3::hash(id.as_bytes()).to_hex()[..16]);
    }
    stem + ".json"
}
