//! Reads a user's text file. `rekindle-macros` links to this file.

use std::io;
use std::path::Path;

/// Decodes UTF-8, or the encoding that a byte order mark names.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed || text.contains('\0') {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8 text; save it as UTF-8"));
    }
    Ok(text.into_owned())
}
