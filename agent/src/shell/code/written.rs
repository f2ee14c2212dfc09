//! Keeps the files that workers write in a release's directory, and links them into the app's other releases.
//!
//! Invariants
//! * a written file never moves, because a worker of its release may have it open, and `SQLite` finds its journal by the real path;
//! * the cache keeps a directory that has such a file, or that records the deletion of one;
//! * a file whose link a worker has deleted or replaced is not linked again.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use rekindle_files::ignore_missing;

use super::archive::{Contents, is_code};

/// Tools fill these directories for the code of one release.
const DERIVED: [&str; 4] = ["__pycache__", "node_modules", ".rekindle", ".venv"];

/// A path within a release's directory, and the real file that it stands for.
type Placed = (PathBuf, PathBuf);

/// Whether deleting this directory would lose what a worker has done.
pub(super) fn has_any(directory: &Path) -> bool {
    Release::read(directory).is_some_and(|it| !it.written.is_empty() || it.unlinked().next().is_some())
}

/// The directory of all releases of the same app.
pub(super) fn releases(directory: &Path) -> Option<&Path> {
    directory.parent()?.parent()
}

/// Links the files that the app's other releases have written. Returns those that take the place of a file of this bundle.
pub(super) fn adopt(directory: &Path) -> io::Result<Vec<PathBuf>> {
    // Revisions with the same code share a directory.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let directory = directory.canonicalize()?;
    let (Some(mut own), Some(releases)) = (Release::read(&directory), releases(&directory)) else {
        return Ok(Vec::new());
    };
    let contents = fs::read_dir(releases)?.flatten().map(|entry| entry.path().join("content"));
    let others: Vec<Release> = contents.filter(|it| *it != directory).filter_map(|it| Release::read(&it)).collect();
    let all = || others.iter().chain([&own]);
    let ended: BTreeSet<Placed> = all().flat_map(Release::unlinked).cloned().collect();
    let written = all().flat_map(|release| &release.written);
    let mut live: Vec<Placed> = written.filter(|it| !ended.contains(*it) && it.1.exists()).cloned().collect();
    live.sort_by_cached_key(|(_, file)| file.metadata().and_then(|it| it.modified()).ok());
    // The newest file of each path wins.
    let live: BTreeMap<PathBuf, PathBuf> = live.into_iter().collect();

    for placed in own.links.clone() {
        if own.has_link(&placed) && live.get(&placed.0) != Some(&placed.1) {
            fs::remove_file(directory.join(&placed.0))?;
            own.links.remove(&placed);
        }
    }
    let (mut missing, mut shadowed) = (Vec::new(), Vec::new());
    for (path, file) in &live {
        let (place, placed) = (directory.join(path), (path.clone(), file.clone()));
        let is_free = match place.symlink_metadata() {
            Err(error) => error.kind() == io::ErrorKind::NotFound,
            Ok(metadata) if !metadata.is_file() => false,
            // Another release has replaced this one's file, which may live on under another name.
            Ok(_) if own.written.contains(&(path.clone(), place.clone())) => {
                ended.contains(&(path.clone(), place.clone())) && live.values().all(|file| *file != place)
            }
            Ok(_) if is_code(&place) => false,
            Ok(_) => {
                shadowed.push(path.clone());
                true
            }
        };
        missing.extend(is_free.then_some(placed));
    }
    for placed in missing {
        let place = directory.join(&placed.0);
        place.parent().map(fs::create_dir_all).transpose()?;
        ignore_missing(fs::remove_file(&place))?;
        symlink(&placed.1, &place)?;
        own.links.insert(placed);
    }
    // This comes last, because a recorded link that is missing counts as deleted.
    own.record_links()?;
    Ok(shadowed)
}

struct Release {
    directory: PathBuf,
    /// What its workers have created, changed or renamed.
    written: BTreeSet<Placed>,
    /// The links that [`adopt`] has made in it.
    links: BTreeSet<Placed>,
}

impl Release {
    fn read(directory: &Path) -> Option<Self> {
        let contents = Contents::of(directory)?;
        let recorded = fs::read(directory.with_extension("links")).unwrap_or_default();
        let recorded: Vec<[Vec<u8>; 2]> = postcard::from_bytes(&recorded).unwrap_or_default();
        let links = recorded.into_iter().map(|ends| ends.map(|end| PathBuf::from(OsString::from_vec(end))).into());
        let mut release = Release { directory: directory.to_owned(), written: BTreeSet::new(), links: links.collect() };
        let mut pending = vec![PathBuf::new()];
        while let Some(parent) = pending.pop() {
            for entry in fs::read_dir(directory.join(&parent)).into_iter().flatten().flatten() {
                let (path, Ok(kind)) = (parent.join(entry.file_name()), entry.file_type()) else { continue };
                if kind.is_dir() && !is_derived(&entry.path()) {
                    pending.push(path);
                } else if kind.is_file() && contents.is_written(directory, &path) {
                    release.written.insert((path, entry.path()));
                } else if kind.is_symlink() {
                    // The bundle's own links are relative.
                    let placed = fs::read_link(entry.path()).ok().filter(|it| it.is_absolute()).map(|it| (path, it));
                    release.written.extend(placed.filter(|it| !release.links.contains(it)));
                }
            }
        }
        Some(release)
    }

    fn has_link(&self, (path, file): &Placed) -> bool {
        fs::read_link(self.directory.join(path)).is_ok_and(|target| target == *file)
    }

    /// The links that its workers have deleted, renamed or replaced, and whose files still exist.
    fn unlinked(&self) -> impl Iterator<Item = &Placed> {
        self.links.iter().filter(|placed| !self.has_link(placed) && placed.1.exists())
    }

    fn record_links(&self) -> io::Result<()> {
        let file = self.directory.with_extension("links");
        if self.links.is_empty() {
            return ignore_missing(fs::remove_file(file));
        }
        let links: Vec<_> =
            self.links.iter().map(|(path, file)| [path, file].map(|end| end.as_os_str().as_bytes())).collect();
        rekindle_files::replace(&file, &postcard::to_vec(&links).map_err(io::Error::other)?)
    }
}

/// Setuptools builds a local package beside its sources.
fn is_derived(directory: &Path) -> bool {
    let is_in_package = || ["pyproject.toml", "setup.py"].iter().any(|file| directory.with_file_name(file).exists());
    DERIVED.iter().any(|name| directory.ends_with(name))
        || rekindle_files::has_extension(directory, "egg-info")
        || (directory.ends_with("build") && is_in_package())
}

#[cfg(test)]
mod tests {
    use rekindle_launch::cache::{Cache, Entry};

    use super::super::archive::{self, tests::bundle};
    use super::*;

    fn cache() -> Cache {
        Cache::open(None).expect("a cache").keeping(has_any)
    }

    fn release(cache: &Cache, key: &str) -> Entry {
        let code = bundle(&[("app.py", None), ("seed.db", None)]);
        let entry = cache.entry(("app", key), archive::is_intact, |path, _| archive::unpack(&code[..], path));
        let entry = entry.expect("unpacked");
        adopt(entry.path()).expect("linked");
        entry
    }

    fn write(release: &Entry, path: &str, text: &str) {
        let file = release.path().join(path);
        fs::create_dir_all(file.parent().expect("a directory")).and_then(|()| fs::write(file, text)).expect("written");
    }

    fn read(release: &Entry, path: &str) -> Option<String> {
        fs::read_to_string(release.path().join(path)).ok()
    }

    #[test]
    fn data_outlasts_releases_and_repairs_but_changed_code_does_not() {
        let cache = cache();
        let first = release(&cache, "0");
        for path in ["out/orders.db", "seed.db", "app.py", "__pycache__/app.pyc"] {
            write(&first, path, "written");
        }
        drop(first);
        for key in ["1", "2", "3", "4", "5", "0"] {
            let later = release(&cache, key);
            let found = ["out/orders.db", "seed.db", "app.py"].map(|path| read(&later, path).expect("a file"));
            assert_eq!(found, ["written", "written", ""], "release {key}");
            assert_eq!(read(&later, "__pycache__/app.pyc").is_some(), key == "0");
            drop(later);
            cache.collect();
        }
    }

    #[test]
    fn a_deletion_a_renaming_and_a_replacement_hold_in_other_releases() {
        let cache = cache();
        let first = release(&cache, "0");
        for path in ["inbox", "log", "state"] {
            write(&first, path, path);
        }
        let second = release(&cache, "1");
        let at = |path: &str| second.path().join(path);
        write(&second, "draft", "new");
        fs::rename(at("draft"), at("state")).expect("replaced");
        fs::rename(at("log"), at("log.1")).expect("renamed");
        fs::remove_file(at("inbox")).expect("deleted");
        let third = release(&cache, "2");
        let found = ["inbox", "log", "log.1", "state"].map(|path| read(&third, path));
        assert_eq!(found, [None, None, Some("log".to_owned()), Some("new".to_owned())]);
        assert_eq!(read(&release(&cache, "0"), "state").as_deref(), Some("new"));
    }
}
