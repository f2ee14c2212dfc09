//! Reads and writes the files of secrets and tokens, and checks that their permissions keep them private.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use rekindle_files::Links;

use super::SecretError;

/// A larger file cannot be a secret.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// Reads a file that only its owner can read, and trims white space. `malformed` builds the error for an unsuitable
/// file.
pub fn read(path: &Path, malformed: impl Fn() -> SecretError) -> Result<Vec<u8>, SecretError> {
    let io = |source| SecretError::Io { path: path.to_owned(), source };
    let file = rekindle_files::open(path, Links::Followed).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => malformed(),
        _ => io(error),
    })?;
    let known = file.metadata().map_err(io)?;
    if known.len() > MAX_FILE_BYTES {
        return Err(malformed());
    }
    let mode = known.mode() & 0o777;
    let is_root = || rekindle_os::user_id() == 0;
    if !is_private(mode, (known.uid(), known.gid()), is_root) {
        return Err(SecretError::Exposed { path: path.to_owned(), mode });
    }
    let mut text = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut text).map_err(io)?;
    let text = rekindle_files::decode_text(text).map_err(|_| malformed())?;
    Ok(text.trim().as_bytes().to_vec())
}

/// Whether only the owner has access, or root has granted a group read access.
///
/// Kubernetes (`fsGroup`) and systemd mount secrets as root with mode 0440, which the reader cannot change. A writable file that the
/// reader owns can be made private, so it must be, unless root has given it to a service's group.
fn is_private(mode: u32, (owner, group): (u32, u32), reader_is_root: impl Fn() -> bool) -> bool {
    match mode & 0o077 {
        0 => true,
        0o040 => owner == 0 && (mode & 0o200 == 0 || group != 0 || !reader_is_root()),
        _ => false,
    }
}

/// Writes a new file with one line.
pub(super) fn write(path: &Path, text: &[u8]) -> Result<(), SecretError> {
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => SecretError::Exists { path: path.to_owned() },
        _ => SecretError::Io { path: path.to_owned(), source },
    };
    // Write to a temporary file first, so that the final name never refers to a partial file.
    let draft = path.with_added_extension(format!("{}.part", std::process::id()));
    let written = write_draft(&draft, text).and_then(|()| match fs::hard_link(&draft, path) {
        // Some file systems do not support hard links.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists && !path.exists() => fs::rename(&draft, path),
        linked => linked,
    });
    // A leftover temporary file is harmless.
    let _ = fs::remove_file(&draft);
    written.and_then(|()| rekindle_files::sync_parent(path)).map_err(failed)
}

fn write_draft(draft: &Path, text: &[u8]) -> io::Result<()> {
    // Remove a leftover of an earlier process with the same pid.
    let _ = fs::remove_file(draft);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(draft)?;
    file.write_all(text)?;
    file.write_all(b"\n")?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_may_share_a_secret_and_only_with_a_group() {
        for (mode, owner, reader, expected) in [
            (0o600, 7, 7, true),
            (0o440, 0, 7, true),
            (0o440, 0, 0, true),
            (0o640, 0, 7, true),
            (0o640, 0, 0, false),
            (0o440, 7, 7, false),
            (0o460, 0, 7, false),
            (0o444, 0, 7, false),
        ] {
            let found = is_private(mode, (owner, 0), || reader == 0);
            assert_eq!(found, expected, "{mode:o} of user {owner}, read by {reader}");
        }
        assert!(is_private(0o640, (0, 7), || true), "root reads the file of a service");
    }
}
