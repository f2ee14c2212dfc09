//! Locates the `rekindle` binary, which starts nodes and keepers and reads protocols for the SDKs. It is this process's own executable,
//! unless another program that embeds a cluster has registered it.

use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;

use rekindle_os::extensions::executable;

static REGISTERED: OnceLock<PathBuf> = OnceLock::new();

/// Registers the path of the binary. Only the first call counts.
pub fn register(path: PathBuf) {
    REGISTERED.get_or_init(|| path);
}

/// The path with which this process starts the binary as a child. It may mean nothing to other processes.
pub fn to_spawn() -> PathBuf {
    REGISTERED.get().cloned().unwrap_or_else(executable)
}

/// The path with which other processes start the binary.
pub fn path() -> io::Result<PathBuf> {
    REGISTERED.get().cloned().map_or_else(std::env::current_exe, Ok)
}
