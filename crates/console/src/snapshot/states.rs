//! The large states of a snapshot: files in a directory beside it, each named by its hash.
//!
//! Invariant: a file has such a name only once it is complete and synced.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use blake3::{Hash, Hasher};
use futures::future::try_join_all;
use rekindle_blobs::{BlobOwner, BlobStore};
use rekindle_files::Links;
use rekindle_proto::convert::saved;
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{Generation, SessionId};
use rekindle_statemachine::saved::{Blob, BlobName};
use serde::{Deserialize, Serialize};
use tempfile::TempPath;

use crate::terminal::output::shown;
use crate::terminal::stderr_log::say;

/// A snapshot's reference to a large state.
#[derive(Serialize, Deserialize)]
pub(super) struct LargeState {
    pub(super) bytes: u64,
    /// The BLAKE3 hash, in hex.
    blake3: String,
    /// The worker provided it as a file, not as JSON.
    is_file: bool,
}

impl LargeState {
    pub(super) fn of(blob: &v1::SavedBlob) -> Result<Self> {
        let blake3 = Hash::from_slice(&blob.hash).context("a blob without a hash")?.to_string();
        Ok(LargeState { bytes: blob.bytes, blake3, is_file: blob.is_file })
    }

    pub(super) fn as_blob(&self, store: u64, name: BlobName) -> Result<v1::SavedBlob> {
        let (name, hash) = (name.to_string(), self.hash()?.as_bytes().to_vec());
        Ok(v1::SavedBlob { store, name, bytes: self.bytes, hash, is_file: self.is_file })
    }

    fn hash(&self) -> Result<Hash> {
        Hash::from_hex(&self.blake3).context("`blake3` is not a valid hash")
    }
}

/// The directory of a snapshot's large states. It exists only while it is not empty.
pub(super) struct StatesDirectory(PathBuf);

impl StatesDirectory {
    pub(super) fn beside(snapshot: &Path) -> Self {
        StatesDirectory(snapshot.with_added_extension("states"))
    }

    fn file(&self, hash: impl Into<Hash>) -> PathBuf {
        self.0.join(hash.into().to_string())
    }

    /// Copies a session's large states here, concurrently: the store keeps them only until the session has later ones.
    pub(super) async fn download(&self, store: &BlobStore, session: &v1::SavedSession) -> Result<()> {
        rekindle_files::ensure_private_dir(&self.0, &[], Links::Followed)
            .with_context(|| format!("cannot create the directory {}", self.0.display()))?;
        let copy = async |(role, owner, blob): (&v1::SavedRole, BlobOwner, Blob)| {
            let whole = self.file(blob.hash);
            let part = TempPath::try_from_path(whole.with_extension(format!("{:08x}", rand::random::<u32>())))?;
            let copied = store.export_blob(&owner, &blob, &part).await;
            copied.with_context(|| format!("cannot copy the state of role `{}`", shown(&role.role)))?;
            part.persist(&whole).with_context(|| format!("cannot write {}", whole.display()))
        };
        let blobs = blobs(session)?;
        say(&format!("copying {} bytes of large states", blobs.iter().map(|(.., blob)| blob.bytes).sum::<u64>()));
        try_join_all(blobs.into_iter().map(copy)).await?;
        let synced = fs::File::open(&self.0).and_then(|folder| folder.sync_all());
        synced.with_context(|| format!("cannot write {}", self.0.display()))
    }

    /// Copies to the store those states of `wanted` that a session still depends on.
    pub(super) async fn upload(
        &self,
        store: &BlobStore,
        wanted: &v1::SavedSession,
        session: &v1::SavedSession,
    ) -> Result<()> {
        for (role, owner, blob) in blobs(session)? {
            if !blob.name.is_initial() {
                continue;
            }
            ensure!(
                wanted.roles.iter().any(|wanted| wanted.role == role.role && wanted.blob == role.blob),
                "session {0} was started with another snapshot or another blob store\n\
                 hint: `rekindle session cancel {0}` ends it, and `rekindle session delete {0}` frees the name",
                session.session
            );
            say(&format!("copying the state of {}, {} bytes", shown(&role.role), blob.bytes));
            store.import_blob(&owner, &blob, &self.file(blob.hash)).await.with_context(|| {
                format!(
                    "session {0} waits for its states; the same command with --session {0} copies them",
                    session.session
                )
            })?;
        }
        Ok(())
    }

    /// Fails if a state's file is missing or corrupt.
    pub(super) fn check(&self, large: &LargeState) -> Result<()> {
        let hash = large.hash()?;
        let (path, mut hasher) = (self.file(hash), Hasher::new());
        let read = rekindle_files::open(&path, Links::Refused).and_then(|mut file| io::copy(&mut file, &mut hasher));
        let bytes = read.with_context(|| format!("cannot read {}", path.display()))?;
        ensure!((bytes, hasher.finalize()) == (large.bytes, hash), "{} is damaged", path.display());
        Ok(())
    }

    /// Removes the states of earlier snapshots, and partial files. Files with other names are left untouched.
    pub(super) fn keep_only<'a>(&self, kept: impl Iterator<Item = &'a LargeState>) -> Result<()> {
        let kept: BTreeSet<PathBuf> = kept.map(|large| Ok(self.file(large.hash()?))).collect::<Result<_>>()?;
        let files = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            files => files.with_context(|| format!("cannot read {}", self.0.display()))?,
        };
        for file in files {
            let path = file?.path();
            let is_a_state = path.file_stem().is_some_and(|stem| Hash::from_hex(stem.as_encoded_bytes()).is_ok());
            if is_a_state && !kept.contains(&path) {
                fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
            }
        }
        // Remove the directory if it is empty; otherwise this fails harmlessly.
        let _ = fs::remove_dir(&self.0);
        Ok(())
    }
}

/// The large states of a saved session, whose roles are in the order of its protocol.
fn blobs(session: &v1::SavedSession) -> Result<Vec<(&v1::SavedRole, BlobOwner, Blob)>> {
    let named = (SessionId(session.session.clone()), Generation(session.generation));
    let owner = |role| BlobOwner { cluster: session.cluster.clone(), session: named.clone(), role };
    let roles = session.roles.iter().zip((0..).map(RoleId));
    let large = roles.filter_map(|(role, id)| Some((role, owner(id), role.blob.as_ref()?)));
    large.map(|(role, owner, blob)| Ok((role, owner, saved::blob(blob)?))).collect()
}
