//! Finds the directory in which the workers of a deployment file run: the one that holds the file.
//!
//! Symbolic links to directories stay in the path, so that each worker start resolves them again: a `current` release link or a mounted
//! configuration directory changes while a session runs, and the old target is deleted.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The kernel's limit on the symlinks followed in one path lookup.
const MAX_LINKS: usize = 40;

/// The absolute directory of a deployment file or, if the file is a symlink, of its target.
pub(crate) fn of(file: &Path) -> Result<PathBuf> {
    let mut path = absolute(file).with_context(|| format!("cannot make the path {} absolute", file.display()))?;
    for _ in 0..MAX_LINKS {
        // Kubernetes links each file of a volume into `..data`, and replaces that directory on every update.
        let Some(target) = path.read_link().ok().filter(|target| !target.starts_with("..data")) else { break };
        path = path.with_file_name(target).components().collect();
    }
    path.parent().map(Path::to_owned).with_context(|| format!("{} is not in a directory", file.display()))
}

/// The kernel reports the working directory with links resolved. The shell's `PWD` keeps them, but may be stale.
fn absolute(file: &Path) -> std::io::Result<PathBuf> {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    let is_current =
        |path: &PathBuf| path.is_absolute() && identity(path).is_some_and(|it| Some(it) == identity(Path::new(".")));
    let current = std::env::var_os("PWD").map(PathBuf::from).filter(is_current);
    std::path::absolute(current.unwrap_or_default().join(file))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_to_directories_are_not_resolved() {
        let root = tempfile::tempdir().expect("a directory");
        let at = |path: &str| root.path().join(path);
        for directory in ["v1", "mounted/..v1"] {
            std::fs::create_dir_all(at(directory)).expect("a directory");
            std::fs::write(at(directory).join("job.toml"), "").expect("a file");
        }
        for (link, target) in [
            ("current", "v1"),
            ("job.toml", "current/job.toml"),
            ("v1/alias.toml", "job.toml"),
            ("mounted/..data", "..v1"),
            ("mounted/job.toml", "..data/job.toml"),
        ] {
            symlink(target, at(link)).expect("a link");
        }
        symlink(at("current/job.toml"), at("absolute.toml")).expect("a link");
        for file in ["current/job.toml", "job.toml", "current/alias.toml", "absolute.toml"] {
            assert_eq!(of(&at(file)).expect("a directory"), at("current"), "{file}");
        }
        assert_eq!(of(&at("mounted/job.toml")).expect("a directory"), at("mounted"));
    }
}
