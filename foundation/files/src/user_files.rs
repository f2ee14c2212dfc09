//! Writes the files that users name on the command line, and changes nothing but their content.
//!
//! Invariants
//! * a file that is replaced keeps its owner and mode, and one that is edited also keeps its encoding and line endings;
//! * as an exception, an output that everyone could read becomes private;
//! * the temporary file has a name that is not in use, so no neighbour is touched.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::text::in_style_of;
use crate::{AtomicFile, Links, create_new, open, parent_of, read, sync_parent};

/// A larger file is not examined for its encoding and line endings.
const MAX_EDITED_BYTES: u64 = 64 << 20;
const OWNER_ACCESS: u32 = 0o700;
const GROUP_ACCESS: u32 = 0o070;
const PUBLIC_ACCESS: u32 = 0o007;

/// How [`rewrite`] treats a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserFile {
    /// A file that the command has read and edits, such as a key. A symlink is followed, and a new file is private.
    Private,
    /// Source code. A symlink is followed, and a new file has the usual mode. It is written in place if it cannot be replaced.
    Source,
    /// Like `Source`, but an unchanged file is not written, so that tools which compare modification times rebuild nothing.
    ChangedSource,
    /// A result that may hold secrets. A symlink is replaced. A new file is private, and so is one that was public.
    Output,
}

/// Creates or replaces a user's text file. The file is durable when this returns.
pub fn rewrite(path: &Path, text: &str, kind: UserFile) -> io::Result<()> {
    if kind == UserFile::Output {
        return complete(AtomicFile::begin_output(path)?, text.as_bytes());
    }
    let (target, existing) = match path.canonicalize() {
        Ok(target) => (target, Some(fs::metadata(path)?)),
        Err(error) if error.kind() == ErrorKind::NotFound => (path.to_owned(), None),
        Err(error) => return Err(error),
    };
    let before = read(&target, MAX_EDITED_BYTES, Links::Refused).unwrap_or_default();
    let bytes = in_style_of(&before, text);
    if kind == UserFile::ChangedSource && bytes == before && existing.is_some() {
        return Ok(());
    }
    let replace = || {
        let draft = AtomicFile::beside(&target)?;
        existing.iter().try_for_each(|existing| copy_access(existing, &draft.file, kind))?;
        complete(draft, &bytes)
    };
    if kind == UserFile::Private {
        return replace();
    }
    // A replacement would separate the file from its other hard links.
    if existing.as_ref().is_some_and(|it| it.is_file() && it.nlink() == 1) {
        match replace() {
            // The file is another user's, its directory is read-only, or it is a mount point.
            Err(error) if is_irreplaceable(&error) => {}
            outcome => return outcome,
        }
    }
    let mut file = File::create(&target)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    sync_parent(&target)
}

/// Makes other commands wait until the result is dropped, so that none replaces the file between its reading and its [`rewrite`].
/// Returns `None` if this user cannot write to the directory, and so cannot replace the file either.
///
/// The lock has a file of its own, because the script that runs the command may hold `flock` on the edited file or on its directory.
pub fn lock_for_edit(path: &Path) -> io::Result<Option<EditLock>> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned()).with_added_extension("rekindle-lock");
    loop {
        let file = match File::options().write(true).create_new(true).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => match open(&path, Links::Refused) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            },
            Err(error) if is_irreplaceable(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        file.lock()?;
        // The previous holder has removed its file.
        let inode = file.metadata()?.ino();
        if fs::symlink_metadata(&path).is_ok_and(|it| it.ino() == inode) {
            return Ok(Some(EditLock { path, _file: file }));
        }
    }
}

/// Releases the lock of [`lock_for_edit`] when it is dropped.
#[derive(Debug)]
pub struct EditLock {
    path: PathBuf,
    _file: File,
}

impl Drop for EditLock {
    fn drop(&mut self) {
        // The next command takes over a file that stays.
        drop(fs::remove_file(&self.path));
    }
}

fn is_irreplaceable(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::ResourceBusy)
}

fn complete(mut draft: AtomicFile, bytes: &[u8]) -> io::Result<()> {
    draft.write_all(bytes)?;
    draft.finish()
}

fn copy_access(from: &Metadata, to: &File, kind: UserFile) -> io::Result<()> {
    let own = to.metadata()?;
    // `chown USER FILE` leaves a group to which that user cannot give a file. It does not matter if it has no access.
    let may_lose_group = kind == UserFile::Private && own.uid() == from.uid() && from.mode() & GROUP_ACCESS == 0;
    if (own.uid(), own.gid()) != (from.uid(), from.gid())
        && let Err(error) = fchown(to, Some(from.uid()), Some(from.gid()))
        && !may_lose_group
    {
        return Err(io::Error::new(error.kind(), format!("cannot keep its owner and group: {error}")));
    }
    // Such a mode is the default of `touch` and `cp`, and not a decision to share secrets.
    let is_exposed = kind == UserFile::Output && from.mode() & PUBLIC_ACCESS != 0;
    to.set_permissions(if is_exposed { Permissions::from_mode(from.mode() & OWNER_ACCESS) } else { from.permissions() })
}

impl AtomicFile {
    /// Begins a [`UserFile::Output`] that is too large for [`rewrite`].
    pub fn begin_output(target: &Path) -> io::Result<Self> {
        let draft = AtomicFile::beside(target)?;
        let is_public = fs::metadata(parent_of(target))?.mode() & 0o002 != 0;
        // In a directory such as /tmp, another user may have created the file in order to read the output.
        let is_trusted = |it: &Metadata| it.is_file() && (!is_public || it.uid() == rekindle_os::user_id());
        if let Some(existing) = fs::symlink_metadata(target).ok().filter(is_trusted) {
            // A user who cannot give the file away gets a private one.
            drop(copy_access(&existing, &draft.file, UserFile::Output));
        }
        Ok(draft)
    }

    fn beside(target: &Path) -> io::Result<Self> {
        let nanos = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().subsec_nanos();
        let path = target.with_added_extension(format!("{}-{nanos:x}.tmp", std::process::id()));
        Ok(AtomicFile { file: create_new(&path)?, path, target: target.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    #[test]
    fn a_file_keeps_its_owner_its_mode_and_its_neighbours() {
        for kind in [UserFile::Private, UserFile::Source, UserFile::Output] {
            let directory = tempfile::tempdir().expect("a directory");
            let (file, neighbour) = (directory.path().join("key"), directory.path().join("key.new"));
            fs::write(&file, "old\n").expect("writable");
            fs::write(&neighbour, "precious").expect("writable");
            fs::set_permissions(&file, Permissions::from_mode(0o440)).expect("a mode");
            if rekindle_os::user_id() == 0 {
                chown(&file, Some(7), Some(8)).expect("an owner");
            }
            let access = || fs::metadata(&file).map(|it| (it.uid(), it.gid(), it.mode())).expect("it is there");
            let before = access();
            rewrite(&file, "new\n", kind).expect("written");
            assert_eq!((access(), fs::read(&file).expect("it is there")), (before, b"new\n".to_vec()), "{kind:?}");
            assert_eq!(fs::read(&neighbour).expect("it is there"), b"precious");
            assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 2);
        }
    }

    #[test]
    fn only_an_output_stops_being_public() {
        for (kind, mode) in [(UserFile::Private, 0o644), (UserFile::Source, 0o644), (UserFile::Output, 0o600)] {
            let directory = tempfile::tempdir().expect("a directory");
            let file = directory.path().join("backup");
            fs::write(&file, "old").expect("writable");
            fs::set_permissions(&file, Permissions::from_mode(0o644)).expect("a mode");
            rewrite(&file, "new", kind).expect("written");
            assert_eq!(fs::metadata(&file).expect("it is there").mode() & 0o777, mode, "{kind:?}");
        }
    }

    #[test]
    fn an_edit_keeps_links_and_an_output_follows_none() {
        let directory = tempfile::tempdir().expect("a directory");
        let [file, soft, hard] = ["file", "soft", "hard"].map(|name| directory.path().join(name));
        fs::write(&file, "1").expect("writable");
        symlink(&file, &soft).expect("a link");
        rewrite(&soft, "2", UserFile::Private).expect("written");
        assert_eq!(fs::read(&file).expect("it is there"), b"2");
        fs::hard_link(&file, &hard).expect("a link");
        rewrite(&soft, "3", UserFile::Source).expect("written");
        rewrite(&soft, "4", UserFile::Output).expect("written");
        assert_eq!([file, hard, soft].map(|path| fs::read_to_string(path).expect("it is there")), ["3", "3", "4"]);
    }

    #[test]
    fn equal_text_renews_the_modification_time_only_of_a_source() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("roles.py");
        fs::write(&path, "pass").expect("writable");
        File::open(&path).and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH)).expect("writable");
        for (kind, is_renewed) in [(UserFile::ChangedSource, false), (UserFile::Source, true)] {
            rewrite(&path, "pass", kind).expect("writable");
            let modified = fs::metadata(&path).and_then(|it| it.modified()).expect("a time");
            assert_eq!(modified > SystemTime::UNIX_EPOCH, is_renewed);
        }
    }

    #[test]
    fn an_edit_keeps_line_endings_and_the_encoding() {
        for (before, text, after) in [
            ("a\r\nb\nc\rd", "a\nB\nc\nd", "a\r\nB\nc\rd"),
            ("a\r\n", "b\na\n", "b\r\na\r\n"),
            ("\u{feff}a\r\n", "b\n", "\u{feff}b\r\n"),
            ("", "a\nb\n", "a\nb\n"),
        ] {
            assert_eq!(String::from_utf8(in_style_of(before.as_bytes(), text)).as_deref(), Ok(after));
        }
        assert_eq!(in_style_of(b"\xff\xfea\0\r\0\n\0", "b\n"), b"\xff\xfeb\0\r\0\n\0");
    }
}
