//! Computes a worker's code version from the content of its files.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rekindle_files::Links;

/// The most file digests that are cached.
const MAX_CACHED_FILES: usize = 1_024;
/// The maximum size of one file, since each is read completely before the worker starts.
const MAX_FILE_BYTES: u64 = 1 << 30;

/// A cache of file digests, so that a restarted worker need not wait for its files to be hashed again.
#[derive(Clone, Debug, Default)]
pub struct Versions(Arc<Mutex<HashMap<PathBuf, (FileStamp, blake3::Hash)>>>);

/// A file's metadata. If it is unchanged, the content is assumed to be unchanged too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileStamp([i64; 5]);

impl From<&Metadata> for FileStamp {
    fn from(it: &Metadata) -> Self {
        FileStamp([it.ino().cast_signed(), it.size().cast_signed(), it.mtime_nsec(), it.ctime(), it.ctime_nsec()])
    }
}

impl Versions {
    /// The version of a worker's code: a digest of the `named` files, or else of the first file in `folder` that its
    /// command names. `None` if there is no such file.
    pub(super) fn of(&self, folder: &Path, command: &[String], named: &[String]) -> io::Result<Option<u64>> {
        // A script's interpreter is excluded, because it differs between hosts. Arguments after the script are data.
        let is_here = |word: &&String| Path::new(word).is_relative() && folder.join(word).is_file();
        let found = command.iter().find(is_here).filter(|_| named.is_empty());
        let files: Vec<&String> = named.iter().chain(found).collect();
        let mut all = blake3::Hasher::new();
        for file in &files {
            let digest = self.digest(&folder.join(file)).map_err(|error| {
                io::Error::new(error.kind(), format!("cannot read `{file}`, which is listed in `version`: {error}"))
            })?;
            all.update(digest.as_bytes());
        }
        let digest = all.finalize();
        Ok(digest.as_bytes().first_chunk().filter(|_| !files.is_empty()).map(|first| u64::from_le_bytes(*first)))
    }

    fn digest(&self, file: &Path) -> io::Result<blake3::Hash> {
        let stamp = FileStamp::from(&fs::metadata(file)?);
        let known = |this: &Self| this.0.lock().unwrap_or_else(PoisonError::into_inner).get(file).copied();
        if let Some((_, digest)) = known(self).filter(|(before, _)| *before == stamp) {
            return Ok(digest);
        }
        let mut hasher = blake3::Hasher::new();
        let content = rekindle_files::open(file, Links::Followed)?;
        if io::copy(&mut content.take(MAX_FILE_BYTES + 1), &mut hasher)? > MAX_FILE_BYTES {
            return Err(io::Error::new(ErrorKind::FileTooLarge, format!("it has more than {MAX_FILE_BYTES} bytes")));
        }
        let digest = hasher.finalize();
        let mut files = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if files.len() >= MAX_CACHED_FILES {
            files.clear();
        }
        files.insert(file.to_owned(), (stamp, digest));
        Ok(digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn the_version_is_the_content_of_the_file_that_the_command_names() {
        let (one, other) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
        let write = |folder: &Path, text: &str| fs::write(folder.join("work.py"), text).expect("a file");
        let (versions, command) = (Versions::default(), words("python3 work.py data"));
        let of = |folder: &Path, named: &str| versions.of(folder, &command, &words(named));
        let known = |folder: &Path| of(folder, "").expect("readable");
        assert_eq!(known(one.path()), None);
        write(one.path(), "print(1)");
        write(other.path(), "print(1)");
        fs::write(other.path().join("data"), "7").expect("a file");
        let before = known(one.path());
        assert!(before.is_some());
        assert_eq!(known(other.path()), before, "on another host");
        write(one.path(), "print(2)");
        assert_ne!(known(one.path()), before);

        fs::write(other.path().join("lib.py"), "").expect("a file");
        assert_ne!(of(other.path(), "work.py lib.py").expect("readable"), before);
        let missing = of(one.path(), "work.py lib.py").expect_err("it is not there").to_string();
        assert!(missing.starts_with("cannot read `lib.py`, which is listed in `version`: "), "{missing}");
        // A pipe without a writer must not block.
        nix::unistd::mkfifo(&one.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let refused = of(one.path(), "pipe").expect_err("no regular file").to_string();
        assert!(refused.contains("it is a pipe"), "{refused}");
    }
}
