//! A blob store for whoever is no agent: states are taken out of it for a snapshot, and put into it for a session that begins there.

use std::io;
use std::path::{Path, PathBuf};

use rekindle_protocol::image::RoleId;
use rekindle_session::{NotSaved, Source};
use rekindle_statemachine::ids::{Generation, SessionId, StoreId};
use rekindle_statemachine::saved::Blob;

use super::directory::Folder;
use super::{Blobs, NotFetched, Place, first_line};
use crate::blocking::blocking;

/// The store of local supervisors, used by somebody else.
#[derive(Debug)]
pub struct BlobStore(Blobs);

/// The role whose state a blob is.
#[derive(Clone, Debug)]
pub struct Owner {
    /// Identity of the cluster.
    pub cluster: Vec<u8>,
    /// Which session.
    pub session: (SessionId, Generation),
    /// Which role.
    pub role: RoleId,
}

/// Why a state is not copied.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// It is not in the store as it was written: the session may have gone on to a later one.
    #[error("{0}")]
    Gone(String),
    /// The store or the file cannot be used.
    #[error("{0}")]
    Failed(String),
}

impl BlobStore {
    /// Opens the one at `url`: `file:///FOLDER` or `s3://BUCKET/PREFIX`. It is for one cluster.
    pub fn open(url: &str) -> Result<Self, BlobError> {
        // A local supervisor has made it; one that was made here would be that of a slip of the pen.
        if url.strip_prefix("file://").is_some_and(|folder| !Folder::is_store(Path::new(folder))) {
            return Err(BlobError::Failed(format!("{url} is no blob store: no local supervisor has used that folder")));
        }
        let place = Place::open(url).map_err(|reason| BlobError::Failed(format!("{url}: {reason}")))?;
        // Nothing is fetched for workers.
        Ok(BlobStore(Blobs::new(place, url, PathBuf::new())))
    }

    /// Which store it is.
    pub async fn id(&self) -> Result<StoreId, BlobError> {
        let store = &self.0.0;
        store.place.id().await.map_err(|error| BlobError::Failed(format!("{}: {}", store.url, first_line(&error))))
    }

    /// Copies a blob to a new file, which is synced and has its hash if this succeeds.
    pub async fn take_out(&self, owner: &Owner, blob: &Blob, to: &Path) -> Result<(), BlobError> {
        let failed = |error: io::Error| BlobError::Failed(format!("{}: {error}", to.display()));
        let new = to.to_owned();
        let mut file =
            tokio::fs::File::from_std(blocking(move || rekindle_files::create_new(&new)).await.map_err(failed)?);
        self.0.belong_to(&owner.cluster);
        match self.0.fetch(&owner.session, owner.role, blob, &mut file).await {
            Ok(()) => file.sync_all().await.map_err(failed),
            Err(NotFetched::Lost(reason)) => Err(BlobError::Gone(reason)),
            Err(NotFetched::Elsewhere(reason) | NotFetched::Failed(reason)) => Err(BlobError::Failed(reason)),
        }
    }

    /// Copies a file to where the cluster expects this blob. Whoever gets it from there checks its hash.
    pub async fn put_in(&self, owner: &Owner, blob: &Blob, from: &Path) -> Result<(), BlobError> {
        self.0.belong_to(&owner.cluster);
        let source = Source::File(from.to_owned());
        match self.0.save_patiently(&owner.session, owner.role, blob.name, &source, blob.bytes).await {
            Ok(_) => Ok(()),
            Err(NotSaved::Refused(reason) | NotSaved::Failed(reason)) => Err(BlobError::Failed(reason)),
        }
    }
}
