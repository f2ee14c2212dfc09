//! Packs an app's project as a tar.gz archive. The archive is reproducible, so unchanged content creates no new revision.

use std::cmp::Reverse;
use std::fs::{self, File, Metadata};
use std::io::{self, Cursor, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use rekindle_files::format_size;
use rekindle_launch::python::{Dependencies, Project, Variables};

use super::ignore::{Rules, Verdict};

/// A directory with all files of one of these sets is a virtual environment, or holds the data or credentials of a cluster.
const MARKERS: [&[&str]; 6] = [
    &["pyvenv.cfg"],
    &["conda-meta"],
    &["addresses", "node-1"],
    &["lock", "processes"],
    &["ca.pem", "secret"],
    &["IDENTITY", "db"],
];
const MAX_FILES: usize = 50_000;
/// The most that an agent unpacks from one bundle.
const MAX_UNPACKED_BYTES: u64 = 500 << 20;
const HINT: &str = "hint: list what the workers do not need in .rekindleignore, or give the app a project of its own";

type ExternalLink = (PathBuf, PathBuf);

/// A file of a bundle.
pub struct Entry {
    /// The path relative to the project root.
    pub path: PathBuf,
    /// The file from which the content is read.
    pub(super) source: PathBuf,
    pub metadata: Metadata,
    /// The symlink that leads to this file and its target, if the target is outside the project and no rule explicitly includes it.
    escape: Option<ExternalLink>,
}

impl Entry {
    /// A file that is bundled under another path than its own, or despite the ignore files.
    pub(super) fn of(path: PathBuf, source: &Path) -> Result<Self> {
        let metadata = fs::metadata(source).with_context(|| format!("cannot read {}", source.display()))?;
        Ok(Entry { path, source: source.to_owned(), metadata, escape: None })
    }
}

/// The error for files that work locally but cannot be bundled for another host.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotPortable(String);

/// The files to bundle from a directory, sorted. Symlinks are followed.
pub fn files(directory: &Path) -> Result<Vec<Entry>> {
    let root = directory.canonicalize().with_context(|| format!("cannot read {}", directory.display()))?;
    let mut walk = Walk { root: &root, rules: Rules::new(&root)?, files: Vec::new() };
    walk.visit(Path::new(""), &[], None)?;
    Ok(walk.files)
}

struct Walk<'a> {
    root: &'a Path,
    rules: Rules,
    files: Vec<Entry>,
}

impl Walk<'_> {
    /// `ancestors` holds the device and inode of each parent directory, to detect symlink cycles.
    fn visit(&mut self, relative: &Path, ancestors: &[(u64, u64)], escape: Option<&ExternalLink>) -> Result<()> {
        let directory = self.root.join(relative);
        let unreadable = || format!("cannot read {}\n{HINT}", directory.display());
        let inode = fs::metadata(&directory).map(|it| (it.dev(), it.ino())).with_context(unreadable)?;
        if ancestors.contains(&inode) {
            return Ok(());
        }
        let ancestors = [ancestors, &[inode]].concat();
        self.rules.enter(&directory)?;
        let entries = fs::read_dir(&directory).and_then(|it| it.map(|entry| Ok(entry?.file_name())).collect());
        let mut entries: Vec<std::ffi::OsString> = entries.with_context(unreadable)?;
        entries.sort();
        for name in entries {
            let (path, whole) = (relative.join(&name), directory.join(&name));
            // A dangling link, or a file that an editor has just removed.
            let Ok(metadata) = fs::metadata(&whole) else { continue };
            let is_marked = || MARKERS.iter().any(|markers| markers.iter().all(|marker| whole.join(marker).exists()));
            let verdict = self.rules.verdict(&whole, metadata.is_dir());
            if verdict == Some(Verdict::Ignored) {
                continue;
            }
            let target = (verdict.is_none() && whole.is_symlink()).then(|| whole.canonicalize().ok()).flatten();
            let outside = target.filter(|target| !target.starts_with(self.root)).map(|target| (path.clone(), target));
            let escape = escape.cloned().or(outside);
            if metadata.is_dir() && !is_marked() {
                self.visit(&path, &ancestors, escape.as_ref())?;
            } else if metadata.is_file() {
                self.files.push(Entry { path, source: whole, metadata, escape });
                let root = self.root.display();
                ensure!(self.files.len() <= MAX_FILES, "{root} has more than {MAX_FILES} files\n{HINT}");
            }
        }
        self.rules.leave();
        Ok(())
    }
}

/// A fingerprint that changes whenever a file of a local path dependency changes.
pub(super) fn fingerprint(directory: &Path, dependencies: &Dependencies) -> Result<String> {
    let paths: Vec<PathBuf> = dependencies.relative_paths().filter_map(|(_, inside)| inside).collect();
    let files = if paths.is_empty() { Vec::new() } else { files(directory)? };
    let named = files.iter().filter(|file| paths.iter().any(|path| file.path.starts_with(path)));
    Ok(named.map(|file| format!("{:?}", (&file.path, file.metadata.len(), file.metadata.modified().ok()))).collect())
}

/// Refuses files that need something outside the bundle.
fn check_contained(project: &Project, files: &[Entry]) -> Result<()> {
    if let Some((link, target)) = files.iter().find_map(|file| file.escape.as_ref()) {
        let (link, target) = (link.display(), target.display());
        bail!(NotPortable(format!(
            "{link} is a link to {target}, outside the app's directory\n\
             hint: in .rekindleignore, the line `!/{link}` uploads its content, and `/{link}` leaves it out"
        )));
    }
    let Some(dependencies) = Dependencies::read(project, &Variables::new())? else { return Ok(()) };
    let source = dependencies.file();
    if !files.iter().any(|file| file.path == dependencies.path()) {
        return Ok(());
    }
    for (written, inside) in dependencies.relative_paths() {
        let problem = match inside {
            None => "outside the app's directory\nhint: copy it, or a wheel of it, into that directory",
            Some(path) if files.iter().any(|file| file.path.starts_with(&path)) => continue,
            Some(_) => "missing or ignored\nhint: a line `!PATH` in .rekindleignore includes an ignored path",
        };
        bail!(NotPortable(format!("{source} refers to {written}, which is {problem}")));
    }
    Ok(())
}

/// Packs files of a project. Fails with [`NotPortable`] if they exceed the limit or reach outside it.
pub fn pack(project: &Project, files: &[Entry], limit: usize) -> Result<Vec<u8>> {
    check_contained(project, files)?;
    if files.iter().map(|file| file.metadata.len() + 1024).sum::<u64>() > MAX_UNPACKED_BYTES {
        return Err(too_large(files, MAX_UNPACKED_BYTES, "before compression"));
    }
    let mut buffer = vec![0; limit];
    match write(&project.root, files, &mut buffer) {
        Ok(length) => {
            buffer.truncate(usize::try_from(length)?);
            Ok(buffer)
        }
        Err(error) if error.kind() == ErrorKind::WriteZero => Err(too_large(files, limit as u64, "compressed")),
        Err(error) => Err(error).context("cannot pack the app's code"),
    }
}

/// Returns the length of the archive.
fn write(directory: &Path, files: &[Entry], buffer: &mut [u8]) -> io::Result<u64> {
    let mut archive = tar::Builder::new(GzEncoder::new(Cursor::new(buffer), Compression::default()));
    for Entry { path, source, .. } in files {
        let mut content = Vec::new();
        let read =
            File::open(directory.join(source)).and_then(|mut file| file.read_to_end(&mut content).and(file.metadata()));
        let metadata = read.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(if metadata.mode() & 0o100 == 0 { 0o644 } else { 0o755 });
        header.set_mtime(0);
        header.set_uid(0);
        header.set_gid(0);
        archive.append_data(&mut header, path, content.as_slice())?;
    }
    Ok(archive.into_inner()?.finish()?.position())
}

fn too_large(files: &[Entry], limit: u64, how: &str) -> anyhow::Error {
    let mut largest: Vec<&Entry> = files.iter().collect();
    largest.sort_by_key(|file| Reverse(file.metadata.len()));
    let name = |file: &&Entry| format!("{} ({})", file.path.display(), format_size(file.metadata.len()));
    let (limit, largest) = (format_size(limit), largest.iter().take(5).map(name).collect::<Vec<_>>().join(", "));
    NotPortable(format!("the app's code exceeds the limit of {limit} ({how}); its largest files are {largest}\n{HINT}"))
        .into()
}
