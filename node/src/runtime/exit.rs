//! How a process ends that cannot go on: never without a word, and with a status that says which kind of end it was.
//!
//! The last words go to standard error in one write that cannot block: a reader that has stopped, or a full disk behind it,
//! must not keep a node alive that can do nothing. They also go to a page of the [`Reserve`] that was allocated beforehand,
//! and the next start repeats them.
//!
//! [`Reserve`]: crate::storage::reserve::Reserve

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
    /// It may not take part with its folder or its peers. To start it again changes nothing.
    NoPart,
    /// The disk is full. It can be started again when there is room.
    DiskFull,
    /// A write failed or hangs, or a read failed.
    DiskFailed,
    /// A part of it stopped.
    Stopped,
    /// A defect: a task or thread panicked.
    Panicked,
    /// The cluster has taken the node out. To start it again changes nothing.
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

    /// How a disk ended it.
    pub(crate) fn of_write(error: &io::Error) -> Self {
        if is_full(error) { ExitKind::DiskFull } else { ExitKind::DiskFailed }
    }
}

/// Whether an error means that there is no room. The database passes on only the system's text.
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

/// Ends the process, saying why.
pub fn end(ending: ExitKind, why: &str) -> ! {
    let mut line = format!("rekindle: {}", why.trim_end());
    if line.len() >= PAGE_BYTES {
        let cut = (0..PAGE_BYTES).rev().find(|at| line.is_char_boundary(*at)).unwrap_or(0);
        line.truncate(cut);
    }
    line.push('\n');
    // First: whatever follows may wait for the very disk that failed, or for who reads standard error.
    // Without a thread for it the exit is just not bounded.
    let _ = thread::Builder::new().name("exit".to_owned()).spawn(|| {
        thread::sleep(EXIT_TIMEOUT);
        process::abort()
    });
    write_stderr(line.as_bytes());
    if let Some(file) = EXIT_REASON_FILE.get() {
        let mut page = vec![0; PAGE_BYTES];
        page[..line.len()].copy_from_slice(line.as_bytes());
        // There is nobody left to tell.
        let _ = file.write_all_at(&page, 0);
    }
    rekindle_os::exit(ending.exit_status())
}

/// One write, if standard error takes it at once.
fn write_stderr(line: &[u8]) {
    let stderr = io::stderr();
    let mut ready = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    if matches!(poll(&mut ready, PollTimeout::ZERO), Ok(1..)) {
        // There is nobody left to tell.
        let _ = nix::unistd::write(stderr.as_fd(), line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_told_from_a_broken_one() {
        for full in ["IO error: No space left on device: While appending to file: 000004.log", "Disk quota exceeded"] {
            assert_eq!(ExitKind::of_write(&io::Error::other(full)), ExitKind::DiskFull);
        }
        assert_eq!(ExitKind::of_write(&io::Error::from(io::ErrorKind::StorageFull)), ExitKind::DiskFull);
        assert_eq!(ExitKind::of_write(&io::Error::other("IO error: Input/output error")), ExitKind::DiskFailed);
    }
}
