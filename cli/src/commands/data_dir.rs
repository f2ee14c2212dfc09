//! Provides the data directory of an embedded cluster's run: one that the user named, or a temporary one that is deleted with the run.
//!
//! A killed run cannot delete its temporary directory of a few hundred megabytes, so the next run does.
//!
//! Invariant: a directory that the user named, or that a run is using, is never deleted.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use rekindle_files::Links;
use rekindle_local::LOCK_FILE;
use tempfile::TempDir;

/// The name prefix of temporary directories.
const TEMP_PREFIX: &str = "rekindle-";
/// Exists in every temporary directory, and in no other.
const MARKER_FILE: &str = "temporary";
/// A run locks its new directory within this time, so an older unlocked one is a leftover.
const MIN_LEFTOVER_AGE: Duration = Duration::from_secs(30);

/// Where the nodes and the agent keep their data.
pub(crate) enum DataFolder {
    /// Removed at the end.
    Temporary(TempDir),
    Given(PathBuf),
}

impl DataFolder {
    pub(crate) fn new(given: Option<PathBuf>) -> Result<Self> {
        let Some(folder) = given else {
            remove_leftovers(&std::env::temp_dir());
            let folder = rekindle_files::temporary_directory(TEMP_PREFIX)?;
            rekindle_files::create_new(&folder.path().join(MARKER_FILE))?;
            return Ok(DataFolder::Temporary(folder));
        };
        rekindle_files::ensure_private_dir(&folder, &["addresses", "agent", "node-1"], Links::Followed)
            .with_context(|| format!("cannot use the directory {}", folder.display()))?;
        // The directory may be a killed run's leftover. The user named it, so unmark it to keep it.
        drop(fs::remove_file(folder.join(MARKER_FILE)));
        // Make the path absolute, because workers have a different working directory.
        Ok(DataFolder::Given(folder.canonicalize().with_context(|| format!("cannot find {}", folder.display()))?))
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            DataFolder::Temporary(folder) => folder.path(),
            DataFolder::Given(folder) => folder,
        }
    }
}

/// Removes the temporary directories of killed runs.
fn remove_leftovers(folder: &Path) {
    // Ignore entries that cannot be read or removed; they belong to other users.
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(|name| name.starts_with(TEMP_PREFIX)) {
            drop(remove_leftover(&entry.path()));
        }
    }
}

fn remove_leftover(folder: &Path) -> std::io::Result<()> {
    let mark = fs::symlink_metadata(folder.join(MARKER_FILE))?;
    let is_old = mark.modified()?.elapsed().is_ok_and(|age| age > MIN_LEFTOVER_AGE);
    if !is_old || mark.uid() != rekindle_os::user_id() {
        return Ok(());
    }
    let lock = rekindle_files::open(&folder.join(LOCK_FILE), Links::Refused)?;
    lock.try_lock()?;
    fs::remove_dir_all(folder)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn only_leftovers_of_killed_runs_are_removed() {
        let place = tempfile::tempdir().expect("a folder");
        let make = |name: &str, mark: Option<Duration>| {
            let folder = place.path().join(name);
            fs::create_dir(&folder).expect("a folder");
            let lock = fs::File::create(folder.join(LOCK_FILE)).expect("a file");
            if let Some(age) = mark {
                let mark = fs::File::create(folder.join(MARKER_FILE)).expect("a file");
                mark.set_modified(SystemTime::now() - age).expect("ours");
            }
            lock
        };
        make("rekindle-left", Some(MIN_LEFTOVER_AGE * 2));
        make("rekindle-young", Some(Duration::ZERO));
        make("rekindle-named", None);
        make("other", Some(MIN_LEFTOVER_AGE * 2));
        let used = make("rekindle-used", Some(MIN_LEFTOVER_AGE * 2));
        used.lock().expect("a lock");
        remove_leftovers(place.path());
        let left = ["rekindle-left", "rekindle-young", "rekindle-named", "other", "rekindle-used"];
        assert_eq!(left.map(|name| place.path().join(name).exists()), [false, true, true, true, true]);
    }
}
