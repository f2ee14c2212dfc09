//! Gives a program the same embedded cluster, whichever directory it is started in.
//!
//! Its first run uses the current directory, or a cluster that its project already has. A link in the user's state directory records that choice.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use rekindle_files::{Links, ignore_missing};
use rekindle_local::shared::{SharedDirectory, User};

use crate::args::serving::{DEFAULT_DIRECTORY, DIRECTORY_VARIABLE};

/// In a cluster with this file, every program that has used it has recorded that.
const RECORDED: &str = "recorded";
const PROJECT_FILES: [&str; 4] = ["pyproject.toml", "package.json", "Cargo.toml", ".git"];

/// Joins the cluster of the program whose app is in this file.
pub(super) fn join(program: &Path) -> Result<User> {
    let program = program.canonicalize().or_else(|_| std::path::absolute(program))?;
    // Without a state directory, as in a read-only container, the program's project decides.
    let record = Record::lock(&program);
    let here = SharedDirectory::at(Path::new(DEFAULT_DIRECTORY))?;
    let directory = match record.as_ref().and_then(Record::read).or_else(|| in_project(&program)) {
        Some(own) if is_used(&here) && !is_same(&own, &here) && !here.data().join(RECORDED).exists() => bail!(
            "{} may have sessions both in {} and in {}, and would run an id from one of them again\n\
             hint: set {DIRECTORY_VARIABLE} to the directory that it should use, or delete the other one",
            program.display(),
            own.root().display(),
            here.root().display(),
        ),
        own => own.unwrap_or(here),
    };
    let is_new = !is_used(&directory);
    let user = directory.clone().join()?;
    if let Some(record) = record {
        record.write(&directory)?;
        if is_new {
            File::create(directory.data().join(RECORDED))?;
        }
    }
    Ok(user)
}

fn is_used(directory: &SharedDirectory) -> bool {
    directory.data().is_dir()
}

fn is_same(one: &SharedDirectory, other: &SharedDirectory) -> bool {
    one.data().canonicalize().ok() == other.data().canonicalize().ok()
}

/// This user's cluster beside the program, or above it within its project.
fn in_project(program: &Path) -> Option<SharedDirectory> {
    let parents = || program.ancestors().skip(1);
    let depth = parents().position(|parent| PROJECT_FILES.iter().any(|file| parent.join(file).exists())).unwrap_or(0);
    let directories = parents().take(depth + 1).filter_map(|it| SharedDirectory::at(&it.join(DEFAULT_DIRECTORY)).ok());
    let is_own = |it: &SharedDirectory| it.data().metadata().is_ok_and(|it| it.uid() == rekindle_os::user_id());
    let found: Vec<_> = directories.filter(is_own).collect();
    let here = SharedDirectory::at(Path::new(DEFAULT_DIRECTORY)).ok()?;
    found.iter().find(|it| is_same(it, &here)).or(found.first()).cloned()
}

/// The link from a program to its cluster.
struct Record {
    link: PathBuf,
    /// Makes simultaneous first runs agree.
    _lock: File,
}

impl Record {
    fn lock(program: &Path) -> Option<Self> {
        let variable = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")))?;
        let directory = state.join("rekindle/programs");
        rekindle_files::ensure_private_dir(&directory, &["lock"], Links::Followed).ok()?;
        let lock = rekindle_files::open_private(&directory.join("lock"), File::options().append(true)).ok()?;
        lock.lock().ok()?;
        let digest = blake3::hash(program.as_os_str().as_bytes()).to_hex();
        Some(Record { link: directory.join(&digest[..32]), _lock: lock })
    }

    /// `None` also if the user has deleted that cluster.
    fn read(&self) -> Option<SharedDirectory> {
        SharedDirectory::at(&fs::read_link(&self.link).ok()?).ok().filter(is_used)
    }

    fn write(&self, directory: &SharedDirectory) -> io::Result<()> {
        if fs::read_link(&self.link).is_ok_and(|known| known == directory.root()) {
            return Ok(());
        }
        ignore_missing(fs::remove_file(&self.link))?;
        symlink(directory.root(), &self.link)
    }
}
