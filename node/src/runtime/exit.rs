//! Exits the process after a fatal error, always with a message and an exit status that identifies the cause.
//!
//! The message goes to standard error in one non-blocking write, so that a stalled reader or a full disk cannot keep a
//! failed node alive. It is also written to a preallocated page of the [`Reserve`](crate::storage::reserve::Reserve),
//! and logged at the next start.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::time::Duration;
use std::{process, thread};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The most that one write to a pipe takes atomically, and the size of the page that holds the exit reason.
pub(crate) const PAGE_BYTES: usize = 4096;
/// How long writing the exit reason and running the exit handlers may take.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Where the exit reason is written, besides standard error.
static EXIT_REASON_FILE: OnceLock<File> = OnceLock::new();

/// The reasons for which a node exits, each with its own exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitKind {
    /// The node must not participate with this data directory or these peers. A restart does not help.
    NoPart,
    /// The disk is full. The node can be restarted once there is free space.
    DiskFull,
    /// A write failed or hangs, or a read failed.
    DiskFailed,
    /// A component of the node stopped.
    Stopped,
    /// A defect: a task or thread panicked.
    Panicked,
    /// The node was removed from the cluster. A restart does not help.
    Removed,
}

impl ExitKind {
    /// The exit status of the process.
    pub fn exit_status(self) -> u8 {
        match self {
            ExitKind::NoPart => 10,
            ExitKind::DiskFull => 11,
            ExitKind::DiskFailed => 12,
            ExitKind::Stopped => 13,
            ExitKind::Panicked => 14,
            ExitKind::Removed => 15,
        }
    }

    /// Classifies a write error.
    pub(crate) fn of_write(error: &io::Error) -> Self {
        if is_full(error) { ExitKind::DiskFull } else { ExitKind::DiskFailed }
    }
}

/// Whether an error means that the disk is full. The database passes on only the OS error's text.
pub(crate) fn is_full(error: &io::Error) -> bool {
    const TEXTS: [&str; 3] = ["No space left on device", "Disk quota exceeded", "File too large"];
    let kind =
        matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge);
    kind || TEXTS.iter().any(|text| error.to_string().contains(text))
}

/// From now on the exit reason is also written to the first page of this file, which must be allocated. Only the first
/// node of a process sets it.
pub(crate) fn set_exit_reason_file(file: File) {
    // Only tests have a second node in their process.
    let _ = EXIT_REASON_FILE.set(file);
}

/// Exits the process with a message.
pub fn end(ending: ExitKind, why: &str) -> ! {
    let mut line = format!("rekindle: {}", why.trim_end());
    if line.len() >= PAGE_BYTES {
        let cut = (0..PAGE_BYTES).rev().find(|at| line.is_char_boundary(*at)).unwrap_or(0);
        line.truncate(cut);
    }
    line.push('\n');
    // Start the watchdog first: the writes below may block on the failed disk or on the reader of standard error. If
    // the thread cannot be spawned, the exit merely has no deadline.
    let _ = thread::Builder::new().name("exit".to_owned()).spawn(|| {
        thread::sleep(EXIT_TIMEOUT);
        process::abort()
    });
    write_stderr(line.as_bytes());
    if let Some(file) = EXIT_REASON_FILE.get() {
        let mut page = vec![0; PAGE_BYTES];
        page[..line.len()].copy_from_slice(line.as_bytes());
        // There is nowhere left to report an error.
        let _ = file.write_all_at(&page, 0);
    }
    rekindle_os::exit(ending.exit_status())
}

/// Writes once to standard error, unless that would block.
fn write_stderr(line: &[u8]) {
    let stderr = io::stderr();
    let mut ready = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    if matches!(poll(&mut ready, PollTimeout::ZERO), Ok(1..)) {
        // There is nowhere left to report an error.
        let _ = nix::unistd::write(stderr.as_fd(), line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_distinguished_from_a_broken_one() {
        for full in ["IO error: No space left on device: While appending to file: 000004.log", "Disk quota exceeded"] {
            assert_eq!(ExitKind::of_write(&io::Error::other(full)), ExitKind::DiskFull);
        }
        assert_eq!(ExitKind::of_write(&io::Error::from(io::ErrorKind::StorageFull)), ExitKind::DiskFull);
        assert_eq!(ExitKind::of_write(&io::Error::other("IO error: Input/output error")), ExitKind::DiskFailed);
    }
}
