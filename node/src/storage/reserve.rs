//! Manages a file that reserves space so that the node can restart on a full disk. The file also holds the reason for its last exit.
//!
//! Opening the database needs free space, so a node could not even start on a disk that other programs have filled. The
//! reserve is released for that, and allocated again when there is space.
//!
//! Layout: one page with the last run's exit reason, padded with zeros; the rest is never read.
//!
//! After a failed write, the node records the reason in that page and exits. It aborts if the shutdown takes more than
//! two seconds.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::runtime::exit::PAGE_BYTES;

const NAME: &str = "RESERVE";
/// The unit of a file's block count.
const BLOCK_BYTES: u64 = 512;

pub(crate) struct Reserve {
    file: File,
    bytes: u64,
}

impl Reserve {
    /// Opens or creates the file, without allocating its space.
    pub(crate) fn open(folder: &Path, bytes: u64) -> io::Result<Self> {
        let file = rekindle_files::open_private(&folder.join(NAME), File::options().read(true).write(true))?;
        Ok(Reserve { file, bytes })
    }

    /// The exit reason of the previous run. It is returned once, and the page is then ready for this run.
    pub(crate) fn take_exit_reason(&self) -> io::Result<Option<String>> {
        let mut page = vec![0; PAGE_BYTES];
        let length = self.file.read_at(&mut page, 0)?;
        if length < PAGE_BYTES
            && let Err(error) = self.file.write_all_at(&[0; PAGE_BYTES], 0)
        {
            tracing::debug!(%error, "cannot reserve space for the exit reason");
        }
        let reason = page[..length].split(|byte| *byte == 0).next().unwrap_or_default();
        if reason.is_empty() {
            return Ok(None);
        }
        self.file.write_all_at(&[0; PAGE_BYTES], 0)?;
        Ok(Some(String::from_utf8_lossy(reason).trim().to_owned()))
    }

    /// Allocates the reserved space.
    pub(crate) fn take(&self) -> io::Result<()> {
        let (length, known) = (self.bytes.max(PAGE_BYTES as u64), self.file.metadata()?);
        // macOS would allocate the length again, past the end of the file.
        if known.len() >= length && known.blocks() * BLOCK_BYTES >= length {
            return Ok(());
        }
        match fallocate(&self.file, FallocateFlags::empty(), 0, length) {
            Err(Errno::NOTSUP) => self.fill(known.len(), length),
            allocated => Ok(allocated?),
        }
    }

    /// Appends zeros, for a file system that cannot allocate otherwise.
    fn fill(&self, from: u64, length: u64) -> io::Result<()> {
        let mut pages = (from.max(PAGE_BYTES as u64)..length).step_by(PAGE_BYTES);
        pages.try_for_each(|offset| self.file.write_all_at(&[0; PAGE_BYTES], offset))
    }

    /// Frees the reserved space, except for the page that holds the exit reason.
    pub(crate) fn release(&self) -> io::Result<()> {
        self.file.set_len(PAGE_BYTES as u64)
    }

    /// A second handle to the file, for writing the exit reason.
    pub(crate) fn handle(&self) -> io::Result<File> {
        self.file.try_clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_reason_is_read_once_and_space_is_reserved_and_released() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join(NAME);
        let reserve = Reserve::open(folder.path(), 1 << 20).expect("writable");
        assert_eq!(reserve.take_exit_reason().expect("readable"), None);
        reserve.take().expect("room");
        assert_eq!(path.metadata().expect("a file").len(), 1 << 20);
        let mut page = [0; PAGE_BYTES];
        page[..5].copy_from_slice(b"full\n");
        reserve.handle().expect("a handle").write_all_at(&page, 0).expect("writable");
        reserve.release().expect("given");
        assert_eq!(path.metadata().expect("a file").len(), PAGE_BYTES as u64);
        let next = Reserve::open(folder.path(), 1 << 20).expect("readable");
        assert_eq!(next.take_exit_reason().expect("readable").as_deref(), Some("full"));
        assert_eq!(next.take_exit_reason().expect("readable"), None);
    }

    #[test]
    fn filling_keeps_the_exit_reason() {
        let folder = tempfile::tempdir().expect("a folder");
        let reserve = Reserve::open(folder.path(), 1 << 16).expect("writable");
        reserve.file.write_all_at(b"full", 0).expect("writable");
        reserve.fill(4, 1 << 16).expect("free space");
        assert_eq!(reserve.file.metadata().expect("a file").len(), 1 << 16);
        assert_eq!(reserve.take_exit_reason().expect("readable").as_deref(), Some("full"));
    }

    #[test]
    fn a_link_is_not_followed() {
        let folder = tempfile::tempdir().expect("a folder");
        let elsewhere = folder.path().join("elsewhere");
        std::fs::write(&elsewhere, "mine").expect("writable");
        std::os::unix::fs::symlink(&elsewhere, folder.path().join(NAME)).expect("a link");
        assert!(Reserve::open(folder.path(), 1 << 20).is_err());
        assert_eq!(std::fs::read_to_string(&elsewhere).expect("readable"), "mine");
    }
}
