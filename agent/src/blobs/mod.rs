//! Checkpoints that are too large for the log: blobs in a store that the agent was given, a folder or S3.
//!
//! A blob is called `CLUSTER/SESSION/GENERATION/ROLE/PROCESS-NUMBER-POSITION`, so that whoever finds it knows whose it is.
//!
//! Invariants
//! * a blob is whole and synced before the cluster hears of it, unless a session begins with it; what is given to a worker has the hash
//!   that the cluster has;
//! * a name is given once, so what is garbage stays garbage;
//! * what is not in the store counts as lost only if it is the store that the blob was written to.

mod copy;
mod directory;
mod errors;
mod hold;
mod janitor;
mod portable;
mod s3;
mod s3_settings;
#[cfg(test)]
mod tests;
mod values;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rekindle_files::Links;
use rekindle_net::backoff::Backoff;
use rekindle_protocol::image::RoleId;
use rekindle_session::{NotSaved, Source};
use rekindle_statemachine::ids::StoreId;
use rekindle_statemachine::saved::{Blob, BlobName, Content};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;

use crate::blocking::blocking;
use crate::channel::carrier::Named;
use copy::{CopyError, Measure, copy};
use directory::Folder;
use errors::describe;
use janitor::Chores;
pub(crate) use janitor::Janitor;
pub use portable::{BlobError, BlobStore, Owner};
use s3::Bucket;

/// How often it is tried to save something, before others are told that it fails.
const ATTEMPTS: usize = 6;
/// Between them.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Values of applications that are written or read at a time.
const TRANSFERS: usize = 8;

/// Of clusters that have no identity.
const UNNAMED: &str = "unnamed";

/// Bytes on their way.
type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// The blob store of an agent. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Blobs(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// As it was given.
    url: String,
    place: Place,
    /// Where workers find their files.
    fetched: PathBuf,
    cluster: OnceLock<String>,
    chores: Chores,
    transfers: Semaphore,
}

#[derive(Debug)]
enum Place {
    Folder(Folder),
    Bucket(Bucket),
}

/// Why a blob cannot be had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotFetched {
    /// It is gone, or not what it was: nobody will have it again.
    Lost(String),
    /// It is in another store.
    Elsewhere(String),
    /// The store does not give it now.
    Failed(String),
}

/// A file that was fetched for a worker. It goes soon after this.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(crate) path: PathBuf,
}

impl Drop for Fetched {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        // The worker may have taken it away. What is left when the agent ends goes at its next start.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(|| std::fs::remove_file(path));
        }
    }
}

/// The folder of a cluster, by its identity.
fn name_of(cluster: &[u8]) -> String {
    if cluster.is_empty() { UNNAMED.to_owned() } else { hex(cluster) }
}

impl Blobs {
    /// Opens the store at `url`: `file:///FOLDER` or `s3://BUCKET/PREFIX`. Files for workers go to `fetched`, which is emptied.
    pub(crate) fn open(url: &str, fetched: PathBuf) -> Result<Self, String> {
        Self::at(Place::open(url)?, url, fetched)
    }

    fn at(place: Place, url: &str, fetched: PathBuf) -> Result<Self, String> {
        let emptied = match std::fs::remove_dir_all(&fetched) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => rekindle_files::own_folder(&fetched, &[], Links::Refused),
        };
        emptied.map_err(|error| format!("{}: {error}", fetched.display()))?;
        Ok(Self::new(place, url, fetched))
    }

    fn new(place: Place, url: &str, fetched: PathBuf) -> Self {
        let (cluster, chores) = (OnceLock::new(), Chores::default());
        Blobs(Arc::new(Shared {
            url: url.to_owned(),
            place,
            fetched,
            cluster,
            chores,
            transfers: Semaphore::new(TRANSFERS),
        }))
    }

    /// The store's URL, as it was given.
    pub(crate) fn url(&self) -> &str {
        &self.0.url
    }

    /// Says whose blobs these are, before there is any. Clusters may share a store.
    pub(crate) fn belong_to(&self, cluster: &[u8]) {
        self.0.cluster.get_or_init(|| name_of(cluster));
    }

    /// Puts something into the store. It is there for good when this returns.
    pub(crate) async fn save(
        &self,
        session: &Named,
        role: RoleId,
        name: BlobName,
        source: &Source,
        limit: u64,
    ) -> Result<Blob, NotSaved> {
        let failed = |error: io::Error| NotSaved::Failed(format!("{}: {}", self.0.url, describe(&error)));
        let store = self.0.place.id().await.map_err(failed)?;
        let (mut from, content): (Reader, Content) = match source {
            Source::Json(text) => (Box::new(io::Cursor::new(Arc::<[u8]>::from(Arc::clone(text)))), Content::Json),
            Source::File(path) => {
                let refused = |error| NotSaved::Refused(format!("the file {}: {error}", path.display()));
                let file = open(path).await.map_err(refused)?;
                (Box::new(file), Content::File)
            }
        };
        let path = format!("{}/{name}", self.of_role(session, role));
        match self.0.place.write(&path, &mut from, limit).await {
            Ok(Measure { bytes, hash }) => Ok(Blob { store, name, bytes, hash, content }),
            Err(CopyError::TooLong) => Err(NotSaved::Refused(format!("a checkpoint of more than {limit} bytes"))),
            Err(CopyError::From(error)) => Err(NotSaved::Refused(format!("a checkpoint that cannot be read: {error}"))),
            Err(CopyError::To(error)) => Err(failed(error)),
        }
    }

    /// The same, tried again for a while if the store does not take it.
    pub(crate) async fn save_patiently(
        &self,
        session: &Named,
        role: RoleId,
        name: BlobName,
        source: &Source,
        limit: u64,
    ) -> Result<Blob, NotSaved> {
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        for _ in 1..ATTEMPTS {
            match self.save(session, role, name, source, limit).await {
                Err(NotSaved::Failed(reason)) => {
                    tracing::debug!(session = %session.0, %name, reason, "cannot save a checkpoint yet");
                    tokio::time::sleep(backoff.next_wait()).await;
                }
                outcome => return outcome,
            }
        }
        self.save(session, role, name, source, limit).await
    }

    /// The text of a blob.
    pub(crate) async fn text(&self, session: &Named, role: RoleId, blob: &Blob) -> Result<String, NotFetched> {
        let mut bytes = Vec::new();
        self.fetch(session, role, blob, &mut bytes).await?;
        String::from_utf8(bytes).map_err(|_| NotFetched::Lost("it is not text".to_owned()))
    }

    /// The file of a blob, for a worker.
    pub(crate) async fn file(&self, session: &Named, role: RoleId, blob: &Blob) -> Result<Fetched, NotFetched> {
        let path = self.0.fetched.join(format!("{}-{}-{}-{:x}", session.0, role.0, blob.name, rand::random::<u32>()));
        let failed = |error| NotFetched::Failed(format!("{}: {error}", path.display()));
        let new = path.clone();
        let file = blocking(move || rekindle_files::create_new(&new)).await.map_err(failed)?;
        let fetched = Fetched { path: path.clone() };
        let mut file = tokio::fs::File::from_std(file);
        self.fetch(session, role, blob, &mut file).await?;
        Ok(fetched)
    }

    async fn fetch(
        &self,
        session: &Named,
        role: RoleId,
        blob: &Blob,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), NotFetched> {
        let url = &self.0.url;
        let failed = |error: io::Error| NotFetched::Failed(format!("{url}: {}", describe(&error)));
        let path = format!("{}/{}", self.of_role(session, role), blob.name);
        let mut from = match self.0.place.read(&path).await {
            Ok(from) => from,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(self.absent(blob, format!("{url}/{path} is missing")).await);
            }
            Err(error) => return Err(failed(error)),
        };
        match copy(&mut from, to, blob.bytes).await {
            Ok(measure) if measure == (Measure { bytes: blob.bytes, hash: blob.hash }) => Ok(()),
            Ok(_) | Err(CopyError::TooLong) => Err(NotFetched::Lost(format!("{url}/{path} is damaged"))),
            Err(CopyError::From(error) | CopyError::To(error)) => Err(failed(error)),
        }
    }

    /// Why a blob is not in this store. Only now does the store's id matter: a blob with the right hash is right in any store.
    async fn absent(&self, blob: &Blob, missing: String) -> NotFetched {
        let url = &self.0.url;
        match self.0.place.recorded_id().await {
            // The bucket does not exist, or the directory is not mounted.
            Err(error) => NotFetched::Failed(format!("{url}: {}", describe(&error))),
            Ok(id) if id != blob.store => {
                NotFetched::Elsewhere(format!("its checkpoint is in a different blob store than {url}"))
            }
            Ok(_) if blob.name.is_of_beginning() => {
                let who = "the command with `--from` uploads it, and can be run again";
                NotFetched::Failed(format!("its initial state is not in {url} yet: {who}"))
            }
            Ok(_) => NotFetched::Lost(missing),
        }
    }

    fn of_cluster(&self) -> &str {
        self.0.cluster.get().map_or(UNNAMED, String::as_str)
    }

    fn of_session(&self, (session, generation): &Named) -> String {
        format!("{}/{session}/{generation}", self.of_cluster())
    }

    fn of_role(&self, session: &Named, role: RoleId) -> String {
        format!("{}/{}", self.of_session(session), role.0)
    }
}

/// What a store can do. Paths are relative to it; what is below one are the names that continue it.
impl Place {
    fn open(url: &str) -> Result<Self, String> {
        match url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => {
                Folder::open(Path::new(path)).map(Place::Folder).map_err(|error| error.to_string())
            }
            Some(("s3", _)) => Bucket::open(url).map(Place::Bucket),
            _ => Err("it is neither file:///DIRECTORY nor s3://BUCKET/PREFIX".to_owned()),
        }
    }

    /// Which store it is.
    async fn id(&self) -> io::Result<StoreId> {
        match self {
            Place::Folder(folder) => folder.id(),
            Place::Bucket(bucket) => bucket.id().await,
        }
    }

    /// The id as the store has it now. Creates nothing.
    async fn recorded_id(&self) -> io::Result<StoreId> {
        match self {
            Place::Folder(folder) => folder.id(),
            Place::Bucket(bucket) => bucket.recorded_id().await,
        }
    }

    async fn write(&self, path: &str, from: &mut Reader, limit: u64) -> Result<Measure, CopyError> {
        match self {
            Place::Folder(folder) => folder.write(path, from, limit).await,
            Place::Bucket(bucket) => bucket.write(path, from, limit).await,
        }
    }

    async fn read(&self, path: &str) -> io::Result<Reader> {
        match self {
            Place::Folder(folder) => folder.read(path).await,
            Place::Bucket(bucket) => bucket.read(path).await,
        }
    }

    async fn below(&self, path: &str) -> io::Result<Vec<String>> {
        match self {
            Place::Folder(folder) => folder.below(path).await,
            Place::Bucket(bucket) => bucket.below(path).await,
        }
    }

    /// Removes a blob, if it is there.
    async fn remove(&self, path: &str) -> io::Result<()> {
        match self {
            Place::Folder(folder) => folder.remove(path).await,
            Place::Bucket(bucket) => bucket.remove(path).await,
        }
    }

    /// Removes everything below a path.
    async fn clear(&self, path: &str) -> io::Result<()> {
        match self {
            Place::Folder(folder) => folder.clear(path).await,
            Place::Bucket(bucket) => bucket.clear(path).await,
        }
    }
}

async fn open(path: &Path) -> io::Result<tokio::fs::File> {
    let path = path.to_owned();
    blocking(move || rekindle_files::open(&path, Links::Refused)).await.map(tokio::fs::File::from_std)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
