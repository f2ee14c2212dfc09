//! Detects that a project's directory was copied, and drops the copy's secret and addresses, so that its embedded cluster is a separate one
//! that can run beside the original.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

/// Holds the path at which the directory was last used.
const HOME: &str = "home";
const ADDRESSES: &str = "addresses";
/// The server creates each of them again. Under a new secret, no process of the copy can act on the original.
const INHERITED: [&str; 5] = ["secret", "web-key", "agent/members", "web-port", ADDRESSES];

/// A directory that was only moved keeps its addresses and its secret.
pub(super) fn separate(data: &Path) -> io::Result<()> {
    let here = data.canonicalize()?;
    let home = fs::read(data.join(HOME)).ok().map(OsString::from_vec);
    if home.as_deref() == Some(here.as_os_str()) {
        return Ok(());
    }
    let original = home.and_then(|path| fs::canonicalize(path).ok());
    if original.is_some_and(|path| path != here) || is_address_unusable(data) {
        for name in INHERITED {
            rekindle_files::ignore_missing(fs::remove_file(data.join(name)))?;
        }
    }
    rekindle_files::replace(&data.join(HOME), here.as_os_str().as_bytes())
}

/// Detects an original that has moved, whose release did not record its path, or that ran on another system.
fn is_address_unusable(data: &Path) -> bool {
    let addresses = fs::read_to_string(data.join(ADDRESSES)).unwrap_or_default();
    let mut errors = addresses.lines().filter_map(|address| TcpListener::bind(address).err());
    errors.any(|error| matches!(error.kind(), ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable))
}
