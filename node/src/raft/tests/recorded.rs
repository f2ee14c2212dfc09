//! Golden files for binary formats. They catch a change that would make a data directory unreadable, or two builds incompatible.
//!
//! `testdata/formats/NAME.VERSION.hex` was written by the release that introduced the version. A new version gets a new file beside the old
//! one, and the old decoder stays; run `make bless`, which records only missing files.

use std::fmt::{Debug, Write};
use std::path::{Path, PathBuf};

fn hex(bytes: &[u8]) -> String {
    let mut text = bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    });
    text.push('\n');
    text
}

fn recorded(path: &Path) -> Vec<u8> {
    let text = std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let digits = text.trim().as_bytes();
    digits
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).expect("ASCII"), 16).expect("two hex digits"))
        .collect()
}

/// Checks that the golden file equals `written`, this build's encoding of `value`, and that it decodes to `value`. The first byte of
/// `written` is the version.
pub(crate) fn check<T: PartialEq + Debug>(
    name: &str,
    value: &T,
    written: &[u8],
    read: impl FnOnce(&[u8]) -> Option<T>,
) {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata/formats");
    let path = folder.join(format!("{name}.{}.hex", written[0]));
    if std::env::var_os("REWRITE").is_some() && !path.exists() {
        std::fs::write(&path, hex(written)).expect("the folder is writable");
    }
    let bytes = recorded(&path);
    assert_eq!(read(&bytes).as_ref(), Some(value), "{name}: the recorded bytes are read as another value");
    assert_eq!(hex(written), hex(&bytes), "{name}: other bytes are written; does it need a new version?");
}
