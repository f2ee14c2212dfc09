//! The blob store, a directory or S3 bucket, for checkpoints and values that are too large for the log.
//!
//! A checkpoint of a stored deployment session is named `CLUSTER/SESSION/GENERATION/ROLE/PROCESS-NUMBER-POSITION`, so its name identifies its owner.
//!
//! Invariants
//! * a blob is complete and synced before the cluster learns of it;
//! * data given to a worker has the hash that the cluster recorded;
//! * names are never reused, so garbage stays garbage;
//! * a cluster overwrites no blob, and deletes only in its own directories, so clusters can share a store;
//! * a missing blob counts as lost only if this is the store that it was written to.

mod copy;
mod directory;
mod encrypted;
mod errors;
mod hold;
mod janitor;
mod keys;
mod portable;
mod s3;
mod s3_settings;
#[cfg(test)]
mod tests;
mod values;

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use copy::{ContentDigest, CopyError, copy};
use directory::Directory;
use errors::describe;
pub use janitor::Janitor;
pub use portable::{BlobError, BlobOwner, BlobStore};
use rekindle_model::ids::{SessionKey, StoreId};
use rekindle_model::import::CHECKPOINT;
use rekindle_model::values::blobs::Name;
use rekindle_model::values::checkpoint_files::Blob;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use s3::Bucket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, watch};

/// Maximum number of application values that are written or read at a time.
const MAX_CONCURRENT_TRANSFERS: usize = 8;

/// The directory name for clusters that have no identity.
const UNNAMED_CLUSTER: &str = "unnamed";

/// Selects directories by their names.
type Filter<'a> = dyn Fn(&str) -> bool + Sync + 'a;
/// A stream of bytes.
type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// The blob store of an agent. Clones share it.
#[derive(Clone, Debug)]
pub struct Blobs(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The store's URL, as configured.
    url: String,
    backend: Backend,
    cluster: OnceLock<String>,
    transfers: Semaphore,
    keys: keys::Keys,
    /// Whether this process has begun to write a value of an app.
    has_written: watch::Sender<bool>,
}

#[derive(Debug)]
enum Backend {
    Directory(Directory),
    Bucket(Bucket),
}

/// Why a blob cannot be fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchError {
    /// The blob is permanently missing or corrupt.
    Lost(String),
    /// The blob is in another store.
    Elsewhere(String),
    /// The store is temporarily unavailable.
    Failed(String),
}

/// The name of a cluster's directory, derived from its identity.
fn cluster_directory(cluster: &[u8]) -> String {
    if cluster.is_empty() { UNNAMED_CLUSTER.to_owned() } else { hex::encode(cluster) }
}

impl Blobs {
    /// Opens the store at `url`: `file:///DIRECTORY` or `s3://BUCKET/PREFIX`.
    pub fn open(url: &str) -> Result<Self, String> {
        Ok(Self::new(Backend::open(url)?, url))
    }

    fn new(backend: Backend, url: &str) -> Self {
        Blobs(Arc::new(Shared {
            url: url.to_owned(),
            backend,
            cluster: OnceLock::new(),
            transfers: Semaphore::new(MAX_CONCURRENT_TRANSFERS),
            keys: keys::Keys::default(),
            has_written: watch::Sender::new(false),
        }))
    }

    /// The store's URL, as it was given.
    pub fn url(&self) -> &str {
        &self.0.url
    }

    /// Sets the cluster that owns the blobs, before any is written. Clusters may share a store.
    pub fn set_cluster(&self, cluster: &[u8]) {
        self.0.cluster.get_or_init(|| cluster_directory(cluster));
    }

    /// Copies a checkpoint of a stored deployment session to a new value that begins with `head`, and returns its reference.
    pub async fn import_checkpoint(
        &self,
        name: Name,
        head: &[u8],
        (session, role): (&SessionKey, RoleId),
        blob: &Blob,
    ) -> Result<Payload, String> {
        let mut content = head.to_vec();
        self.fetch(session, role, blob, &mut content).await.map_err(|error| BlobError::from(error).to_string())?;
        self.save_value(name, &Payload { content_type: CHECKPOINT.to_owned(), data: content.into() }).await
    }

    async fn fetch(
        &self,
        session: &SessionKey,
        role: RoleId,
        blob: &Blob,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), FetchError> {
        let url = &self.0.url;
        let failed = |error: io::Error| FetchError::Failed(format!("{url}: {}", describe(&error)));
        let path = format!("{}/{}", self.role_path(session, role), blob.name);
        let mut from = match self.read(&path).await {
            Ok(from) => from,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(self.absent(blob, format!("{url}/{path} is missing")).await);
            }
            Err(error) => return Err(failed(error)),
        };
        match copy(&mut from, to, blob.bytes).await {
            Ok(digest) if digest == (ContentDigest { bytes: blob.bytes, hash: blob.hash }) => Ok(()),
            Ok(_) | Err(CopyError::TooLong) => Err(FetchError::Lost(format!("{url}/{path} is damaged"))),
            Err(CopyError::From(error) | CopyError::To(error)) => Err(failed(error)),
        }
    }

    /// Classifies a blob that was not found. The store's id is checked only here, because a blob with the right hash is valid in any store.
    async fn absent(&self, blob: &Blob, missing: String) -> FetchError {
        let url = &self.0.url;
        match self.0.backend.recorded_id().await {
            // The bucket does not exist, or the directory is not mounted.
            Err(error) => FetchError::Failed(format!("{url}: {}", describe(&error))),
            Ok(id) if id != blob.store => {
                FetchError::Elsewhere(format!("its checkpoint is in a different blob store than {url}"))
            }
            Ok(_) => FetchError::Lost(missing),
        }
    }

    fn cluster_path(&self) -> &str {
        self.0.cluster.get().map_or(UNNAMED_CLUSTER, String::as_str)
    }

    fn session_path(&self, (session, generation): &SessionKey) -> String {
        format!("{}/{session}/{generation}", self.cluster_path())
    }

    fn role_path(&self, session: &SessionKey, role: RoleId) -> String {
        format!("{}/{}", self.session_path(session), role.0)
    }
}

/// Awaits the method of the same name of either kind of store.
macro_rules! forward {
    ($backend:expr, $method:ident($($argument:expr),*)) => {
        match $backend {
            Backend::Directory(folder) => folder.$method($($argument),*).await,
            Backend::Bucket(bucket) => bucket.$method($($argument),*).await,
        }
    };
}

/// The operations of a store. Paths are relative to its root, and a path's children are the names that extend it.
impl Backend {
    fn open(url: &str) -> Result<Self, String> {
        match url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => {
                Directory::open(Path::new(path)).map(Backend::Directory).map_err(|error| error.to_string())
            }
            Some(("s3", _)) => Bucket::open(url).map(Backend::Bucket),
            _ => Err("it is neither file:///DIRECTORY nor s3://BUCKET/PREFIX".to_owned()),
        }
    }

    /// The store's id.
    async fn id(&self) -> io::Result<StoreId> {
        match self {
            Backend::Directory(folder) => folder.id(),
            Backend::Bucket(bucket) => bucket.id().await,
        }
    }

    /// Reads the id from the store, bypassing any cache. Unlike [`Backend::id`], this never creates one.
    async fn recorded_id(&self) -> io::Result<StoreId> {
        match self {
            Backend::Directory(folder) => folder.id(),
            Backend::Bucket(bucket) => bucket.recorded_id().await,
        }
    }

    async fn write(&self, path: &str, from: &mut Reader, limit: u64) -> Result<ContentDigest, CopyError> {
        forward!(self, write(path, from, limit))
    }

    /// Writes a small object that is not encrypted.
    async fn write_text(&self, path: &str, text: String) -> io::Result<()> {
        let mut from: Reader = Box::new(io::Cursor::new(text.into_bytes()));
        match self.write(path, &mut from, u64::MAX).await {
            Ok(_) => Ok(()),
            Err(CopyError::From(error) | CopyError::To(error)) => Err(error),
            Err(CopyError::TooLong) => Err(ErrorKind::FileTooLarge.into()),
        }
    }

    /// Whether a blob or a directory has this path. Fails if the store itself is missing.
    async fn exists(&self, path: &str) -> io::Result<bool> {
        forward!(self, exists(path))
    }

    async fn read(&self, path: &str) -> io::Result<Reader> {
        forward!(self, read(path))
    }

    async fn list(&self, path: &str) -> io::Result<Vec<String>> {
        forward!(self, list(path))
    }

    /// The blobs in the wanted directories of a path, as `DIRECTORY/NAME`.
    async fn list_nested(&self, path: &str, is_wanted: &Filter<'_>) -> io::Result<Vec<String>> {
        forward!(self, list_nested(path, is_wanted))
    }

    /// Removes a blob, if it exists.
    async fn remove(&self, path: &str) -> io::Result<()> {
        forward!(self, remove(path))
    }

    /// Removes everything below a path.
    async fn clear(&self, path: &str) -> io::Result<()> {
        forward!(self, clear(path))
    }
}
