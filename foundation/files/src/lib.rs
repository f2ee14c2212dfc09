//! Safe file access, and parsers for user input: text files, sizes, durations and paths.
//!
//! Invariants
//! * reads are bounded and never wait for a writer: only regular files are read, up to a size limit, except by [`read_pipe`];
//! * writes of Rekindle's own files never follow a symlink or truncate: a file is newly created, replaced atomically or opened as it is;
//! * those files are accessible only to the user who runs it.

mod blocking;
mod durations;
mod paths;
mod temporary;
mod text;
mod torn_log;
mod units;
mod user_files;

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::statvfs::statvfs;

pub use self::blocking::blocking;
pub use self::paths::{has_extension, parse_path};
pub use self::temporary::{temporary_directory, temporary_file};
pub use self::text::{abridge, decode_text, json_error, read_document, read_text, syntax_error};
pub use self::torn_log::open_despite_torn_log;
pub use self::units::{format_size, parse_duration, parse_duration_or_seconds, parse_size};
pub use self::user_files::{EditLock, UserFile, lock_for_edit, rewrite};

const PIPE_TIMEOUT_MS: u16 = 60_000;

/// Whether the last component of a path may be a symlink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    /// Follow a symlink. For paths that users supply.
    Followed,
    /// Reject a symlink. For files that Rekindle created itself.
    Refused,
}

impl Links {
    fn flags(self) -> OFlag {
        match self {
            Links::Followed => OFlag::empty(),
            Links::Refused => OFlag::O_NOFOLLOW,
        }
    }
}

/// Opens a regular file for reading. The file may be of any size, so the caller must bound its reads.
pub fn open(path: &Path, links: Links) -> io::Result<File> {
    // Without O_NONBLOCK, opening a FIFO blocks until a writer opens it.
    let flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY | links.flags();
    let file = File::options().read(true).custom_flags(flags.bits()).open(path);
    let file = file.map_err(|error| explain_symlink_error(path, error))?;
    ensure_regular(&file)?;
    Ok(file)
}

/// The bytes of a regular file of at most `limit` bytes.
pub fn read(path: &Path, limit: u64, links: Links) -> io::Result<Vec<u8>> {
    read_bounded(open(path, links)?, limit)
}

/// Whether the path leads to a named pipe.
pub fn is_pipe(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|it| it.file_type().is_fifo())
}

/// The bytes of a named pipe. Its writer, such as a password manager that asks for consent, has a minute to begin.
pub fn read_pipe(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let pipe = File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path)?;
    if poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], PIPE_TIMEOUT_MS)? == 0 {
        return Err(io::Error::new(ErrorKind::TimedOut, "it is a named pipe, and no program wrote to it for a minute"));
    }
    fcntl(&pipe, FcntlArg::F_SETFL(OFlag::empty()))?;
    read_bounded(pipe, limit)
}

fn read_bounded(file: File, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // Bound the read itself instead of checking the size first, because the file may grow.
    file.take(limit + 1).read_to_end(&mut bytes)?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length <= limit) {
        return Ok(bytes);
    }
    Err(io::Error::new(ErrorKind::FileTooLarge, format!("it exceeds the limit of {limit} bytes")))
}

/// Creates a file that only this user can access. Fails if the path exists.
pub fn create_new(path: &Path) -> io::Result<File> {
    // `create_new` does not follow symlinks.
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Counts the removal of a file or directory that did not exist as a success.
pub fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Makes the creation, renaming or removal of a file durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent_of(path))?.sync_all()
}

fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Atomically creates or replaces one of Rekindle's own files, which is durable when this returns. For a user's file, see [`rewrite`].
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut draft = AtomicFile::begin(path)?;
    draft.write_all(bytes)?;
    draft.finish()
}

/// A temporary file that atomically replaces its target when it is finished. It is deleted if it is dropped before
/// that.
#[derive(Debug)]
pub struct AtomicFile {
    file: File,
    path: PathBuf,
    target: PathBuf,
}

impl AtomicFile {
    /// Creates an empty temporary file next to `target`, accessible only to this user. It replaces one that a killed process has left.
    pub fn begin(target: &Path) -> io::Result<Self> {
        let mut path = target.as_os_str().to_owned();
        path.push(".new");
        let path = PathBuf::from(path);
        ignore_missing(fs::remove_file(&path))?;
        Ok(AtomicFile { file: create_new(&path)?, path, target: target.to_owned() })
    }

    /// The path of the temporary file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the temporary file to its target. The file is durable when this returns.
    pub fn finish(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, &self.target)?;
        sync_parent(&self.target)
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        // Fails harmlessly if `finish` has already renamed the file.
        drop(fs::remove_file(&self.path));
    }
}

/// Opens one of Rekindle's own files with `options`, or creates it private to this user. It must be a regular file, and
/// not a symbolic link.
pub fn open_private(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let file = options.create(true).truncate(false).mode(0o600).custom_flags(flags.bits()).open(path);
    let file = file.map_err(|error| explain_symlink_error(path, error))?;
    ensure_regular(&file)?;
    Ok(file)
}

/// Rewords `ELOOP`: the system reports "too many levels of symbolic links" for a single refused link.
fn explain_symlink_error(path: &Path, error: io::Error) -> io::Error {
    match error.raw_os_error().map(nix::errno::Errno::from_raw) {
        Some(nix::errno::Errno::ELOOP) => io::Error::new(error.kind(), format!("{} is a link", path.display())),
        _ => error,
    }
}

fn ensure_regular(file: &File) -> io::Result<()> {
    let kind = file.metadata()?.file_type();
    if kind.is_file() {
        return Ok(());
    }
    let what = match kind {
        kind if kind.is_dir() => "a directory",
        kind if kind.is_fifo() => "a pipe",
        kind if kind.is_char_device() || kind.is_block_device() => "a device",
        _ => "something else",
    };
    Err(io::Error::new(ErrorKind::InvalidInput, format!("it is {what}, and only a regular file is read")))
}

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The total size in bytes.
    pub total: u64,
    /// Bytes that this process may still use.
    pub free: u64,
}

/// The size and free space of the file system that contains `folder`. May block.
#[allow(clippy::useless_conversion, reason = "macOS counts blocks in 32 bits")]
pub fn volume(folder: &Path) -> io::Result<Volume> {
    let found = statvfs(folder)?;
    let unit = found.fragment_size();
    let bytes = |blocks| u64::from(blocks).saturating_mul(unit);
    Ok(Volume { total: bytes(found.blocks()), free: bytes(found.blocks_available()) })
}

/// System directories that all users share.
const SHARED_DIRECTORIES: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

/// Creates a directory that is private to this user, or makes an existing one private.
///
/// An existing directory is changed if it is empty or contains one of `marks`, names that only Rekindle uses. Any other
/// holds foreign data and is left unchanged, but is rejected if it is world-writable. The system's shared directories
/// are never changed, even if empty; the root of a newly mounted file system is.
pub fn ensure_private_dir(path: &Path, marks: &[&str], links: Links) -> io::Result<()> {
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        fs::create_dir_all(parent)?;
    }
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => restrict_permissions(path, marks, links),
        outcome => outcome,
    }
}

fn restrict_permissions(path: &Path, marks: &[&str], links: Links) -> io::Result<()> {
    let flags = OFlag::O_DIRECTORY | links.flags();
    let folder = File::options().read(true).custom_flags(flags.bits()).open(path)?;
    let metadata = folder.metadata()?;
    let for_others = metadata.mode() & 0o077;
    if for_others == 0 {
        return Ok(());
    }
    let refused = |why: &str| Err(io::Error::new(ErrorKind::PermissionDenied, why.to_owned()));
    let shared = metadata.mode() & 0o002 != 0;
    let is = |known: &fs::Metadata| (known.dev(), known.ino()) == (metadata.dev(), metadata.ino());
    if shared && SHARED_DIRECTORIES.iter().any(|known| fs::metadata(known).is_ok_and(|known| is(&known))) {
        return refused("it is world-writable; name a dedicated directory below it");
    }
    let own = fs::read_dir(path)?.next().is_none() || marks.iter().any(|mark| path.join(mark).exists());
    if own && metadata.uid() == rekindle_os::user_id() {
        return folder.set_permissions(Permissions::from_mode(0o700));
    }
    if shared {
        return refused("it is world-writable; name a dedicated directory, or remove that permission");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::sys::stat::Mode;

    use super::*;

    fn folder() -> tempfile::TempDir {
        tempfile::tempdir().expect("a folder")
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("it is there").mode() & 0o7777
    }

    #[test]
    fn only_a_regular_file_of_bounded_size_is_read() {
        let folder = folder();
        let file = folder.path().join("file");
        fs::write(&file, "12345").expect("writable");
        assert_eq!(read(&file, 5, Links::Refused).expect("it fits"), b"12345");
        assert_eq!(read(&file, 4, Links::Refused).expect_err("too large").kind(), ErrorKind::FileTooLarge);
        let fifo = folder.path().join("fifo");
        nix::unistd::mkfifo(&fifo, Mode::S_IRWXU).expect("a FIFO");
        for path in [fifo.as_path(), folder.path(), Path::new("/dev/zero")] {
            let error = read(path, 5, Links::Followed).expect_err("no regular file");
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{}: {error}", path.display());
        }
        let (link, circle) = (folder.path().join("link"), folder.path().join("circle"));
        symlink(&file, &link).expect("a link");
        symlink(&circle, &circle).expect("a link");
        assert_eq!(read(&link, 5, Links::Followed).expect("users may"), b"12345");
        let error = read(&link, 5, Links::Refused).expect_err("a link");
        assert!(error.to_string().contains("link is a link"), "{error}");
        assert!(read(&circle, 5, Links::Followed).is_err());
    }

    #[test]
    fn writes_neither_truncate_nor_follow_symlinks() {
        let folder = folder();
        let (precious, link) = (folder.path().join("precious"), folder.path().join("link"));
        fs::write(&precious, "precious").expect("writable");
        symlink(&precious, &link).expect("a link");
        let error = open_private(&link, File::options().write(true)).expect_err("a link");
        assert!(error.to_string().contains("is a link"), "{error}");
        assert!(create_new(&link).is_err());
        symlink(&precious, folder.path().join("other.new")).expect("a link");
        replace(&folder.path().join("other"), b"other").expect("a file");
        replace(&link, b"other").expect("a file in the place of the link");
        assert_eq!(fs::read(&precious).expect("it is there"), b"precious");
        open_private(&precious, File::options().write(true)).expect("a regular file");
        assert_eq!(fs::read(&precious).expect("it is there"), b"precious");
        assert_eq!(mode(&link), 0o600);
    }

    #[test]
    fn an_unfinished_atomic_file_changes_nothing() {
        let folder = folder();
        let path = folder.path().join("file");
        replace(&path, b"old").expect("a file");
        let mut draft = AtomicFile::begin(&path).expect("a draft");
        draft.write_all(b"new").expect("writable");
        drop(draft);
        assert_eq!(fs::read(&path).expect("it is there"), b"old");
        assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 1);
    }

    #[test]
    fn a_directory_is_made_private_unless_it_holds_foreign_files() {
        let outer = folder();
        let (made, empty, used, foreign) = (
            outer.path().join("a/b"),
            outer.path().join("empty"),
            outer.path().join("used"),
            outer.path().join("foreign"),
        );
        for path in [&empty, &used, &foreign] {
            fs::create_dir(path).expect("a folder");
            fs::set_permissions(path, Permissions::from_mode(0o755)).expect("a mode");
        }
        fs::write(used.join("mark"), "").expect("a file");
        fs::write(foreign.join("thesis.txt"), "").expect("a file");
        for (path, expected) in [(&made, 0o700), (&empty, 0o700), (&used, 0o700), (&foreign, 0o755)] {
            ensure_private_dir(path, &["mark"], Links::Followed).expect("a folder");
            assert_eq!(mode(path), expected, "{}", path.display());
        }
        fs::set_permissions(&foreign, Permissions::from_mode(0o777)).expect("a mode");
        assert!(ensure_private_dir(&foreign, &["mark"], Links::Followed).is_err());
        fs::set_permissions(&empty, Permissions::from_mode(0o1777)).expect("a mode");
        ensure_private_dir(&empty, &["mark"], Links::Followed).expect("as a file system is that was just mounted");
        assert_eq!(mode(&empty), 0o700);
        fs::set_permissions(&foreign, Permissions::from_mode(0o1777)).expect("a mode");
        assert!(ensure_private_dir(&foreign, &["mark"], Links::Followed).is_err());
        let everybodys =
            SHARED_DIRECTORIES.map(Path::new).into_iter().filter(|known| known.exists() && mode(known) & 0o002 != 0);
        for known in everybodys {
            assert!(ensure_private_dir(known, &["mark"], Links::Followed).is_err(), "{}", known.display());
        }
        let link = outer.path().join("link");
        symlink(&used, &link).expect("a link");
        assert!(ensure_private_dir(&link, &["mark"], Links::Refused).is_err());
        ensure_private_dir(&link, &["mark"], Links::Followed).expect("users may");
    }
}
