//! Temporary files and directories, whose errors tell the user how to provide a place for them.

use std::io;

use tempfile::{Builder, NamedTempFile, TempDir};

/// An empty file in the system's temporary directory. It is deleted when it is dropped.
pub fn temporary_file() -> io::Result<NamedTempFile> {
    NamedTempFile::new().map_err(|error| explain(&error))
}

/// Likewise, a directory whose name begins with `prefix`.
pub fn temporary_directory(prefix: &str) -> io::Result<TempDir> {
    Builder::new().prefix(prefix).tempdir().map_err(|error| explain(&error))
}

/// The library's own message has a random path, and no remedy.
fn explain(error: &io::Error) -> io::Error {
    let directory = std::env::temp_dir();
    let message = format!(
        "cannot write to the temporary directory {}: {}\nhint: set TMPDIR to a writable directory",
        directory.display(),
        error.kind()
    );
    io::Error::new(error.kind(), message)
}
