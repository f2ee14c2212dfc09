//! Unpacks a code bundle, and checks an unpacked one against it.

use std::fs;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use flate2::read::GzDecoder;
use rekindle_files::format_size;
use tar::EntryType;

const UNPACKED_BUNDLE_BYTES: u64 = 512 << 20;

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
        if total > UNPACKED_BUNDLE_BYTES {
            return refuse(&format!("exceeds the limit of {} for all files", format_size(UNPACKED_BUNDLE_BYTES)));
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
        visit(path, &mut entry)?;
    }
    // Reaches the checksum at the end.
    io::copy(&mut archive.into_inner().take(1 << 20), &mut io::sink()).map(drop)
}

pub(super) fn unpack(bundle: impl Read, directory: &Path) -> io::Result<()> {
    entries(bundle, |_, entry| entry.unpack_in(directory).map(drop))
}

/// Whether the directory has every file of the bundle, unchanged.
pub(super) fn is_unpacked(bundle: impl Read, directory: &Path) -> bool {
    let hash = |content: &mut dyn Read| Ok::<_, io::Error>(blake3::Hasher::new().update_reader(content)?.finalize());
    let compared = entries(bundle, |path, entry| {
        let is_file = entry.header().entry_type().is_file();
        let is_same = !is_file || hash(entry)? == hash(&mut fs::File::open(directory.join(path))?)?;
        if is_same { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
    });
    compared.is_ok()
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    /// Writes the names as they are, which `tar::Builder::append_data` refuses to do for bad ones.
    fn bundle(entries: &[(&str, Option<&Path>)]) -> Vec<u8> {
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
    fn a_bundle_that_leaves_its_directory_is_refused_with_the_entry() {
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
        let (directory, bundle) = (tempfile::tempdir().expect("a directory"), bundle(&[("a/app.py", None)]));
        unpack(bundle.as_slice(), directory.path()).expect("unpacked");
        assert!(is_unpacked(bundle.as_slice(), directory.path()));
        fs::write(directory.path().join("a/app.py"), "changed").expect("writable");
        assert!(!is_unpacked(bundle.as_slice(), directory.path()));
    }
}
