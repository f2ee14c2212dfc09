//! Caches directories that are built once and then shared between threads and processes: unpacked code and Python environments.
//!
//! An entry is `GROUP/KEY/`. Its users hold a shared lock on the file `used`, and its builder an exclusive one on `building`.
//!
//! Invariants: `content` is complete if `ready` exists, and an entry is deleted only under an exclusive lock on `used`.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rekindle_files::{Links, ignore_missing};
use tempfile::TempDir;

/// The number of unused entries that a group keeps, so that rolling back to an earlier revision finds it still cached.
const SPARE_ENTRIES: usize = 2;
const UNUSED_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The lowest bits of a mode are the permissions of the group and of others.
const SHARED_MODE_BITS: u32 = 6;
const NO_DIRECTORY: &str =
    "there is no writable directory for the cache\nhint: set XDG_CACHE_HOME or TMPDIR to a writable directory";
const TRASH_PREFIX: &str = ".deleted-";

#[derive(Clone, Debug)]
pub struct Cache {
    /// `None` if this user has no writable directory.
    root: Option<PathBuf>,
    temporary: Option<Arc<TempDir>>,
    /// Whether an entry's content has data that cannot be built again.
    is_irreplaceable: fn(&Path) -> bool,
}

/// A handle to a cache directory, which protects it from deletion until the handle is dropped.
#[derive(Debug)]
pub struct Entry {
    content: PathBuf,
    used: File,
    _temporary: Option<Arc<TempDir>>,
}

impl Entry {
    pub fn path(&self) -> &Path {
        &self.content
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        // A wrong time only changes which entry is deleted first.
        drop(self.used.set_modified(SystemTime::now()));
        // Unlock explicitly: closing would not release the lock while a child that is being spawned has a copy of the descriptor.
        drop(self.used.unlock());
    }
}

/// Every method may block.
impl Cache {
    /// A cache in `root`, or else in a directory that is deleted with its last user.
    pub fn open(root: Option<&Path>) -> io::Result<Self> {
        if let Some(root) = root {
            rekindle_files::ensure_private_dir(root, &[], Links::Followed)?;
            return Ok(Cache::new(Some(root.to_owned()), None));
        }
        let temporary = rekindle_files::temporary_directory("rekindle-code-")?;
        Ok(Cache::new(Some(temporary.path().to_owned()), Some(Arc::new(temporary))))
    }

    fn new(root: Option<PathBuf>, temporary: Option<Arc<TempDir>>) -> Self {
        Cache { root, temporary, is_irreplaceable: |_| false }
    }

    /// Never deletes such content. If it is not intact, `build` gets it as it is.
    #[must_use]
    pub fn keeping(self, is_irreplaceable: fn(&Path) -> bool) -> Self {
        Cache { is_irreplaceable, ..self }
    }

    /// `~/.cache/rekindle`, or a cache in the temporary directory if this user cannot write there. Without either, [`Cache::entry`] fails.
    pub fn of_user() -> Self {
        let variable = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let parent = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
        let is_writable = |root: &PathBuf, links| {
            rekindle_files::ensure_private_dir(root, &[], links).is_ok() && tempfile::tempfile_in(root).is_ok()
        };
        // The name is fixed, because a worker replaces this process and still needs its entries. Another user may have taken it.
        let user = rekindle_os::user_id();
        let is_private = |root: &PathBuf| {
            root.symlink_metadata().is_ok_and(|it| it.uid() == user && it.mode().trailing_zeros() >= SHARED_MODE_BITS)
        };
        let fallback = || {
            let root = std::path::absolute(std::env::temp_dir()).ok()?.join(format!("rekindle-cache-{user}"));
            (is_writable(&root, Links::Refused) && is_private(&root)).then_some(root)
        };
        let own = parent.map(|parent| parent.join("rekindle")).filter(|root| is_writable(root, Links::Followed));
        match own.or_else(fallback) {
            Some(root) => Cache::new(Some(root), None),
            None => Cache::open(None).unwrap_or(Cache::new(None, None)),
        }
    }

    /// Whether it has a directory.
    pub fn is_available(&self) -> bool {
        self.root.is_some()
    }

    /// Returns an entry, after `build` has filled its directory if the entry is missing, or unused and no longer `is_intact`.
    ///
    /// `build` also receives the builder's lock. A child process that inherits it keeps other builders out even if this process dies.
    pub fn entry(
        &self,
        (group, key): (&str, &str),
        is_intact: impl FnOnce(&Path) -> bool,
        build: impl FnOnce(&Path, &File) -> io::Result<()>,
    ) -> io::Result<Entry> {
        let directory = self.root.as_ref().ok_or_else(|| io::Error::other(NO_DIRECTORY))?.join(group).join(key);
        let (content, ready) = (directory.join("content"), directory.join("ready"));
        let (used, is_shared) = hold(&directory)?;
        let entry = Entry { content, used, _temporary: self.temporary.clone() };
        let building = open_lock(&directory.join("building"))?;
        building.lock()?;
        if ready.exists() && (is_shared || is_intact(&entry.content)) {
            return Ok(entry);
        }
        if ready.exists() && (self.is_irreplaceable)(&entry.content) {
            build(&entry.content, &building)?;
        } else {
            ignore_missing(fs::remove_file(&ready))?;
            ignore_missing(fs::remove_dir_all(&entry.content))?;
            fs::create_dir(&entry.content)?;
            if let Err(error) = build(&entry.content, &building) {
                drop(fs::remove_dir_all(&entry.content));
                return Err(error);
            }
            File::create(&ready)?;
        }
        Ok(entry)
    }

    /// Deletes the unused entries that are old, incomplete or displaced by newer ones. Failures only cost space.
    pub fn collect(&self) {
        for group in self.root.iter().flat_map(|root| children(root)) {
            let last_used = |entry: &Path| entry.join("used").metadata().and_then(|it| it.modified()).ok();
            let mut entries: Vec<_> = children(&group).into_iter().map(|entry| (last_used(&entry), entry)).collect();
            entries.sort_by_key(|(time, _)| Reverse(*time));
            let mut spares = 0;
            for (time, entry) in entries {
                if entry.file_name().is_some_and(|name| name.to_string_lossy().starts_with(TRASH_PREFIX)) {
                    drop(fs::remove_dir_all(entry));
                    continue;
                }
                let Some(_lock) = File::open(entry.join("used")).ok().filter(|it| it.try_lock().is_ok()) else {
                    continue;
                };
                if entry.join("ready").exists() && (self.is_irreplaceable)(&entry.join("content")) {
                    continue;
                }
                let is_old = time.and_then(|time| time.elapsed().ok()).is_some_and(|age| age > UNUSED_TIMEOUT);
                if spares < SPARE_ENTRIES && !is_old && entry.join("ready").exists() {
                    spares += 1;
                } else if open_lock(&entry.join("building")).is_ok_and(|it| it.try_lock().is_ok()) {
                    let trash = group.join(format!("{TRASH_PREFIX}{:x}", rand::random::<u64>()));
                    drop(fs::rename(&entry, &trash).and_then(|()| fs::remove_dir_all(trash)));
                }
            }
        }
    }
}

/// Creates an entry's directory and protects it from deletion. Also returns whether it has other users.
fn hold(directory: &Path) -> io::Result<(File, bool)> {
    let path = directory.join("used");
    for _ in 0..8 {
        fs::create_dir_all(directory)?;
        let used = match open_lock(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            used => used?,
        };
        let is_shared = used.try_lock().is_err();
        used.lock_shared()?;
        // A collector may have deleted the entry before the lock was granted.
        if path.metadata().ok().map(|it| it.ino()) == Some(used.metadata()?.ino()) {
            used.set_modified(SystemTime::now())?;
            return Ok((used, is_shared));
        }
    }
    Err(io::Error::other(format!("another process keeps deleting {}", directory.display())))
}

fn open_lock(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).open(path)
}

fn children(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|child| child.path()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(cache: &Cache, key: &str, text: &str) -> Entry {
        let is_intact = |path: &Path| path.join("file").exists();
        cache.entry(("group", key), is_intact, |path, _| fs::write(path.join("file"), text)).expect("built")
    }

    fn text(entry: &Entry) -> String {
        fs::read_to_string(entry.path().join("file")).expect("a file")
    }

    #[test]
    fn an_entry_is_rebuilt_only_if_it_failed_or_is_damaged() {
        let cache = Cache::open(None).expect("a cache");
        let fail = |path: &Path, _: &File| fs::write(path.join("file"), "partial").and(Err(io::Error::other("no")));
        cache.entry(("group", "a"), |_| true, fail).expect_err("it fails");
        let first = get(&cache, "a", "first");
        assert_eq!(text(&get(&cache, "a", "second")), "first");
        fs::remove_file(first.path().join("file")).expect("removed");
        drop(first);
        assert_eq!(text(&get(&cache, "a", "third")), "third");
    }

    #[test]
    fn entries_in_use_and_the_two_newest_others_are_kept() {
        let cache = Cache::open(None).expect("a cache");
        let group = cache.root.as_ref().expect("a directory").join("group");
        let age = |key: &str, age: Duration| {
            let used = open_lock(&group.join(key).join("used")).expect("an entry");
            used.set_modified(SystemTime::now() - age).expect("own file");
        };
        let left = || {
            cache.collect();
            let mut names = children(&group);
            names.sort();
            names.iter().map(|it| it.file_name().expect("a name").to_string_lossy().into_owned()).collect::<String>()
        };
        let _held = get(&cache, "a", "");
        age("a", UNUSED_TIMEOUT * 2);
        for (key, minutes) in [("b", 3), ("c", 1), ("d", 2)] {
            drop(get(&cache, key, ""));
            age(key, Duration::from_secs(60 * minutes));
        }
        assert_eq!(left(), "acd");
        age("d", UNUSED_TIMEOUT * 2);
        assert_eq!(left(), "ac");
    }
}
