//! Files with secrets: only their owner can read them.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rekindle_files::Links;

use super::SecretError;

/// A file of more than this is no secret's.
const LONGEST: u64 = 64 << 10;

/// What a file holds that only its owner can read, without white space around it. `malformed` says what else it should be.
pub fn read(path: &Path, malformed: impl Fn() -> SecretError) -> Result<Vec<u8>, SecretError> {
    let io = |source| SecretError::Io { path: path.to_owned(), source };
    let file = rekindle_files::open(path, Links::Followed).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => malformed(),
        _ => io(error),
    })?;
    let known = file.metadata().map_err(io)?;
    if known.len() > LONGEST {
        return Err(malformed());
    }
    let mode = known.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(SecretError::Exposed { path: path.to_owned(), mode });
    }
    let mut text = Vec::new();
    file.take(LONGEST).read_to_end(&mut text).map_err(io)?;
    Ok(text.trim_ascii().to_vec())
}

/// Writes a new file with one line.
pub(super) fn write(path: &Path, text: &[u8]) -> Result<(), SecretError> {
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => SecretError::Exists { path: path.to_owned() },
        _ => SecretError::Io { path: path.to_owned(), source },
    };
    // Under its name it is whole, whenever this ends.
    let draft = path.with_added_extension(format!("{}.part", std::process::id()));
    let written = write_draft(&draft, text).and_then(|()| match fs::hard_link(&draft, path) {
        // Some file systems have no links.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists && !path.exists() => fs::rename(&draft, path),
        linked => linked,
    });
    // What cannot be removed is in nobody's way.
    let _ = fs::remove_file(&draft);
    written.map_err(failed)
}

fn write_draft(draft: &Path, text: &[u8]) -> io::Result<()> {
    // What a process of that number has left.
    let _ = fs::remove_file(draft);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(draft)?;
    file.write_all(text)?;
    file.write_all(b"\n")?;
    file.sync_all()
}
