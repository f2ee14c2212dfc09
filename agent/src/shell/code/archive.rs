//! Unpacks a code bundle, and verifies an unpacked one.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use flate2::read::GzDecoder;
use rekindle_files::format_size;
use tar::EntryType;

const MAX_UNPACKED_BYTES: u64 = 512 << 20;
/// A bundle has no times, and `tar` gives its files this one.
const UNPACKED_MTIME: i64 = 1;
const CODE_EXTENSIONS: [&str; 10] = ["py", "pyc", "so", "js", "mjs", "cjs", "ts", "mts", "cts", "node"];
const EXECUTABLE: u32 = 0o100;

/// The path and hash of each file.
type Index = Vec<(Vec<u8>, [u8; 32])>;

/// Calls `visit` for each entry with its path, which stays inside the directory.
fn entries<R: Read>(
    bundle: R,
    mut visit: impl FnMut(PathBuf, &mut tar::Entry<'_, GzDecoder<R>>) -> io::Result<()>,
) -> io::Result<()> {
    let (mut archive, mut total) = (tar::Archive::new(GzDecoder::new(bundle)), 0u64);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let refuse = |why: &str| Err(io::Error::other(format!("`{}` {why}", path.display())));
        let descends = |path: &Path| path.components().all(|it| matches!(it, Component::Normal(_) | Component::CurDir));
        // Small files take a block each.
        total = total.saturating_add(entry.size()).saturating_add(1024);
        if total > MAX_UNPACKED_BYTES {
            return refuse(&format!("exceeds the limit of {} for all files", format_size(MAX_UNPACKED_BYTES)));
        }
        if !descends(&path) {
            return refuse("is outside the bundle's directory");
        }
        match entry.header().entry_type() {
            EntryType::XGlobalHeader => continue,
            EntryType::Regular | EntryType::Directory => {}
            EntryType::Symlink | EntryType::Link if entry.link_name()?.is_some_and(|target| descends(&target)) => {}
            EntryType::Symlink | EntryType::Link => return refuse("is a link that leaves its directory"),
            _ => return refuse("is not a regular file"),
        }
        visit(path.strip_prefix(".").unwrap_or(&path).to_owned(), &mut entry)?;
    }
    // Read to the end, so that the gzip checksum is verified.
    io::copy(&mut archive.into_inner().take(1 << 20), &mut io::sink()).map(drop)
}

/// The files of an unpacked bundle, with their hashes.
pub(super) struct Contents(BTreeMap<PathBuf, [u8; 32]>);

impl Contents {
    /// `None` if no bundle was unpacked in this directory.
    pub(super) fn of(directory: &Path) -> Option<Self> {
        let index: Index = postcard::from_bytes(&fs::read(directory.with_extension("index")).ok()?).ok()?;
        Some(Contents(index.into_iter().map(|(path, hash)| (OsStr::from_bytes(&path).into(), hash)).collect()))
    }

    /// Whether a worker has created or changed this regular file. A change to the bundle's code counts as damage.
    pub(super) fn is_written(&self, directory: &Path, path: &Path) -> bool {
        let Some(expected) = self.0.get(path) else { return true };
        let file = directory.join(path);
        let is_touched = file.metadata().is_ok_and(|it| it.mtime() > UNPACKED_MTIME);
        is_touched && !is_code(&file) && hash(&file).is_ok_and(|found| found != *expected)
    }

    /// Whether a worker's data has taken the place of one of the bundle's files.
    fn is_replaced(&self, directory: &Path, path: &Path) -> bool {
        let file = directory.join(path);
        self.0.contains_key(path) && file.exists() && (file.is_symlink() || self.is_written(directory, path))
    }
}

pub(super) fn is_code(file: &Path) -> bool {
    CODE_EXTENSIONS.iter().any(|extension| rekindle_files::has_extension(file, extension))
        || file.metadata().is_ok_and(|it| it.mode() & EXECUTABLE != 0)
}

/// Unpacks a bundle into `directory`, and writes an index of the files' hashes beside it. The workers' data stays.
pub(super) fn unpack(bundle: impl Read, directory: &Path) -> io::Result<()> {
    let (earlier, mut index) = (Contents::of(directory), Index::new());
    entries(bundle, |path, entry| {
        let name = path.as_os_str().as_bytes().to_vec();
        if let Some(earlier) = earlier.as_ref().filter(|it| it.is_replaced(directory, &path)) {
            index.push((name, earlier.0[&path]));
            return Ok(());
        }
        entry.unpack_in(directory)?;
        if entry.header().entry_type().is_file() {
            index.push((name, hash(&directory.join(path))?));
        }
        Ok(())
    })?;
    rekindle_files::replace(&directory.with_extension("index"), &postcard::to_vec(&index).map_err(io::Error::other)?)
}

/// Whether the directory still has every file that was unpacked, unchanged or with a worker's data.
pub(super) fn is_intact(directory: &Path) -> bool {
    let Some(contents) = Contents::of(directory).filter(|contents| !contents.0.is_empty()) else { return false };
    contents.0.iter().all(|(path, expected)| {
        hash(&directory.join(path)).is_ok_and(|found| found == *expected) || contents.is_replaced(directory, path)
    })
}

fn hash(file: &Path) -> io::Result<[u8; 32]> {
    Ok(blake3::Hasher::new().update_reader(fs::File::open(file)?)?.finalize().into())
}

#[cfg(test)]
pub(super) mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    /// Writes the names as they are, which `tar::Builder::append_data` refuses to do for bad ones.
    pub(in crate::shell::code) fn bundle(entries: &[(&str, Option<&Path>)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for (name, link) in entries {
            let mut header = tar::Header::new_old();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_size(0);
            header.set_mode(0o644);
            if let Some(target) = link {
                header.set_entry_type(EntryType::Symlink);
                header.set_link_name(target).expect("a short path");
            }
            header.set_cksum();
            builder.append(&header, io::empty()).expect("memory");
        }
        builder.into_inner().and_then(GzEncoder::finish).expect("memory")
    }

    #[test]
    fn an_entry_outside_the_directory_is_rejected_and_named() {
        let root = tempfile::tempdir().expect("a directory");
        let directory = root.path().join("code");
        fs::create_dir(&directory).expect("writable");
        let error = |entries| unpack(bundle(entries).as_slice(), &directory).expect_err("refused").to_string();
        assert_eq!(error(&[("../escaped", None)]), "`../escaped` is outside the bundle's directory");
        let through_link = [("up", Some(root.path())), ("up/escaped", None)];
        assert_eq!(error(&through_link), "`up` is a link that leaves its directory");
        assert!(!root.path().join("escaped").exists());
    }

    #[test]
    fn a_changed_file_is_noticed() {
        let root = tempfile::tempdir().expect("a directory");
        let directory = root.path().join("code");
        fs::create_dir(&directory).expect("writable");
        unpack(bundle(&[("a/app.py", None)]).as_slice(), &directory).expect("unpacked");
        assert!(is_intact(&directory));
        fs::write(directory.join("a/app.py"), "changed").expect("writable");
        assert!(!is_intact(&directory));
    }
}
