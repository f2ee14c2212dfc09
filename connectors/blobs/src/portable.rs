//! Gives clients direct access to the blob store, to read large values and to copy blobs into a backup and back into a store.

use std::io::{self, Read};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use futures::stream;
use rekindle_files::blocking;
use rekindle_model::ids::{Generation, SessionId, StoreId};
use rekindle_model::values::blobs::Reference;
use rekindle_model::values::checkpoint_files::Blob;
use rekindle_net::encryption::{FRAME_BYTES, FileReader};
use rekindle_protocol::image::RoleId;
use tokio_util::io::StreamReader;

use super::copy::{ContentDigest, CopyError};
use super::directory::Directory;
use super::{Backend, Blobs, FetchError, Reader, describe};

/// A client's handle to the agents' blob store.
#[derive(Debug)]
pub struct BlobStore {
    blobs: Blobs,
    /// The name of the hold that this process has placed.
    hold: Mutex<Option<String>>,
}

/// The role that owns a blob.
#[derive(Clone, Debug)]
pub struct BlobOwner {
    /// Identity of the cluster.
    pub cluster: Vec<u8>,
    pub session: (SessionId, Generation),
    pub role: RoleId,
}

/// Why a blob cannot be copied.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// The blob is missing or corrupt; the session may have advanced to a later checkpoint.
    #[error("{0}")]
    Gone(String),
    /// The store or the file cannot be used.
    #[error("{0}")]
    Failed(String),
}

impl From<FetchError> for BlobError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Lost(reason) => BlobError::Gone(reason),
            FetchError::Elsewhere(reason) | FetchError::Failed(reason) => BlobError::Failed(reason),
        }
    }
}

impl BlobStore {
    /// Opens the store at `url`, `file:///DIRECTORY` or `s3://BUCKET/PREFIX`, for use with one cluster.
    pub fn open(url: &str) -> Result<Self, BlobError> {
        // The directory must already have been created by an agent. Creating it here would hide a mistyped path.
        let Some(directory) = url.strip_prefix("file://") else { return Self::create(url) };
        match Directory::existing(Path::new(directory)) {
            Ok(folder) => Ok(Self::at(Backend::Directory(folder), url)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(BlobError::Failed(format!(
                "{url} is not a blob store: no agent has used that directory on this host"
            ))),
            Err(error) => Err(BlobError::Failed(format!("{url}: {error}"))),
        }
    }

    /// Like [`BlobStore::open`], but creates the store if the directory is not one yet.
    pub fn create(url: &str) -> Result<Self, BlobError> {
        let backend = Backend::open(url).map_err(|reason| BlobError::Failed(format!("{url}: {reason}")))?;
        Ok(Self::at(backend, url))
    }

    fn at(backend: Backend, url: &str) -> Self {
        BlobStore { blobs: Blobs::new(backend, url), hold: Mutex::default() }
    }

    /// Keeps agents from deleting blobs until [`BlobStore::release`], or for 15 minutes. Call it again to extend that.
    pub async fn hold(&self) -> Result<(), BlobError> {
        // Write nothing to a bucket that is not a store, which happens if the credentials or the endpoint differ from the agents'.
        self.blobs.0.backend.recorded_id().await.map_err(|error| self.failed(&error))?;
        let name = self.blobs.hold().await.map_err(|error| self.failed(&error))?;
        self.replace_hold(Some(name)).await;
        Ok(())
    }

    /// Lets agents delete blobs again.
    pub async fn release(&self) {
        self.replace_hold(None).await;
    }

    async fn replace_hold(&self, new: Option<String>) {
        let old = std::mem::replace(&mut *self.hold.lock().unwrap_or_else(PoisonError::into_inner), new);
        if let Some(old) = old {
            // A hold that cannot be removed expires by itself.
            drop(self.blobs.0.backend.remove(&old).await);
        }
    }

    fn failed(&self, error: &io::Error) -> BlobError {
        BlobError::Failed(format!("{}: {}", self.blobs.url(), describe(error)))
    }

    /// Copies the blob's bytes from the file's current position to the path where the cluster expects the blob.
    pub async fn put_from(&self, owner: &BlobOwner, blob: &Blob, file: FileReader) -> Result<(), BlobError> {
        self.id().await?;
        self.blobs.set_cluster(&owner.cluster);
        let path = format!("{}/{}", self.blobs.role_path(&owner.session, owner.role), blob.name);
        self.put(&path, ContentDigest { bytes: blob.bytes, hash: blob.hash }, file).await
    }

    /// Like [`BlobStore::put_from`], for a large value of an app.
    pub async fn put_value(&self, cluster: &[u8], reference: &Reference, file: FileReader) -> Result<(), BlobError> {
        self.id().await?;
        self.blobs.set_cluster(cluster);
        let expected = ContentDigest { bytes: reference.bytes, hash: reference.hash };
        self.put(&self.blobs.own_path(reference.name), expected, file).await
    }

    /// Leaves an existing blob as it is.
    async fn put(&self, path: &str, expected: ContentDigest, file: FileReader) -> Result<(), BlobError> {
        if self.blobs.0.backend.exists(path).await.map_err(|error| self.failed(&error))? {
            return Ok(());
        }
        let chunks = stream::try_unfold(file.take(expected.bytes), |mut file| {
            blocking(move || {
                let mut chunk = Vec::new();
                file.by_ref().take(FRAME_BYTES as u64).read_to_end(&mut chunk)?;
                Ok((!chunk.is_empty()).then(|| (Bytes::from(chunk), file)))
            })
        });
        let from: Reader = Box::new(StreamReader::new(Box::pin(chunks)));
        match self.blobs.write(path, from, expected.bytes).await {
            Ok(digest) if digest == expected => Ok(()),
            Ok(_) | Err(CopyError::TooLong) => Err(BlobError::Failed(format!("the copy of {path} is damaged"))),
            Err(CopyError::From(error) | CopyError::To(error)) => Err(self.failed(&error)),
        }
    }

    /// The store's id.
    pub async fn id(&self) -> Result<StoreId, BlobError> {
        self.blobs.0.backend.id().await.map_err(|error| self.failed(&error))
    }

    /// Copies a blob to a new file. On success, the file is synced and its hash has been verified.
    pub async fn export_blob(&self, owner: &BlobOwner, blob: &Blob, to: &Path) -> Result<(), BlobError> {
        let failed = |error: io::Error| BlobError::Failed(format!("{}: {error}", to.display()));
        let new = to.to_owned();
        let mut file =
            tokio::fs::File::from_std(blocking(move || rekindle_files::create_new(&new)).await.map_err(failed)?);
        self.blobs.set_cluster(&owner.cluster);
        self.blobs.fetch(&owner.session, owner.role, blob, &mut file).await?;
        file.sync_all().await.map_err(failed)
    }

    /// Like [`BlobStore::export_blob`], but into memory.
    pub async fn read_blob(&self, owner: &BlobOwner, blob: &Blob) -> Result<Vec<u8>, BlobError> {
        let mut data = Vec::new();
        self.blobs.set_cluster(&owner.cluster);
        self.blobs.fetch(&owner.session, owner.role, blob, &mut data).await?;
        Ok(data)
    }

    /// Reads a large value of an app of the cluster with this identity.
    pub async fn read_value(&self, cluster: &[u8], reference: &Reference) -> Result<Vec<u8>, BlobError> {
        self.blobs.set_cluster(cluster);
        Ok(self.blobs.read_value(reference).await?)
    }
}
