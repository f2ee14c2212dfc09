//! The directory in which a revision's workers run. A bundle is unpacked once, and removed with its last user.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::read::GzDecoder;
use rekindle_statemachine::apps::revision::{Code, RevisionSpec};
use tempfile::TempDir;
use tokio::sync::OnceCell;

use crate::blocking::blocking;

const UNPACKED_BYTES: u64 = 512 << 20;

pub(super) struct CodeDir {
    pub(super) spec: Arc<RevisionSpec>,
    parent: Option<PathBuf>,
    unpacked: OnceCell<TempDir>,
}

impl CodeDir {
    pub(super) fn new(spec: Arc<RevisionSpec>, parent: Option<PathBuf>) -> Self {
        CodeDir { spec, parent, unpacked: OnceCell::new() }
    }

    pub(super) async fn path(&self) -> Result<&Path, String> {
        let bundle = match &self.spec.code {
            Code::Directory(path) => return Ok(Path::new(path)),
            Code::Bundle(bundle) => bundle.clone(),
        };
        let parent = self.parent.clone().unwrap_or_else(std::env::temp_dir);
        let unpacked = self.unpacked.get_or_try_init(|| blocking(move || unpack(&bundle, &parent))).await;
        unpacked.map(TempDir::path).map_err(|error| format!("its code bundle cannot be unpacked: {error}"))
    }
}

/// `tar` refuses entries that would be written outside the directory.
fn unpack(bundle: &[u8], parent: &Path) -> io::Result<TempDir> {
    std::fs::create_dir_all(parent)?;
    let directory = tempfile::Builder::new().prefix("rekindle-app-").tempdir_in(parent)?;
    let mut archive = tar::Archive::new(GzDecoder::new(bundle).take(UNPACKED_BYTES));
    let unpacked = archive.unpack(directory.path());
    if archive.into_inner().limit() == 0 {
        return Err(io::Error::other(format!("it holds more than {UNPACKED_BYTES} bytes")));
    }
    unpacked.map(|()| directory)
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
                header.set_entry_type(tar::EntryType::Symlink);
                header.set_link_name(target).expect("a short path");
            }
            header.set_cksum();
            builder.append(&header, io::empty()).expect("memory");
        }
        builder.into_inner().and_then(GzEncoder::finish).expect("memory")
    }

    #[test]
    fn a_bundle_writes_nothing_outside_its_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let parent = root.path().join("code");
        let unpacked = unpack(&bundle(&[("app.py", None), ("../../escaped", None)]), &parent).expect("unpacked");
        assert!(unpacked.path().join("app.py").exists());
        assert!(unpack(&bundle(&[("up", Some(root.path())), ("up/escaped", None)]), &parent).is_err());
        assert!(!root.path().join("escaped").exists());
        drop(unpacked);
        assert_eq!(std::fs::read_dir(parent).expect("readable").count(), 0);
    }
}
