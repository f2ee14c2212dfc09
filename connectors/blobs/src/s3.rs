//! A blob store in S3 or a compatible service. Credentials, region and endpoint come from the usual `AWS_…` variables.
//!
//! Invariant: an object is visible only once it is complete, which the service guarantees.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload};
use rekindle_model::ids::StoreId;
use tokio::io::AsyncWriteExt;
use tokio::sync::OnceCell;
use tokio_util::io::StreamReader;

use super::copy::{ContentDigest, CopyError, copy};
use super::{Filter, Reader, s3_settings};

/// The object that holds the store's id.
const ID_OBJECT: &str = "store";
/// Parts that are uploaded at a time. Each must finish within the read timeout, and they share the bandwidth.
const MAX_CONCURRENT_PARTS: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Bucket {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    id: OnceCell<StoreId>,
}

impl Bucket {
    /// Parses `s3://BUCKET/PREFIX`. No request is sent yet.
    pub(super) fn open(url: &str) -> Result<Self, String> {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        Self::with(std::env::vars_os().map(|(name, value)| (text(name), text(value))), url)
    }

    pub(super) fn with(variables: impl IntoIterator<Item = (String, String)>, url: &str) -> Result<Self, String> {
        let address = url.trim_start_matches("s3://");
        let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
        let store = s3_settings::client(bucket, variables)?;
        let prefix = Path::parse(prefix.trim_matches('/')).map_err(|error| error.to_string())?;
        Ok(Bucket { store: Arc::new(store), prefix, id: OnceCell::new() })
    }

    fn at(&self, path: &str) -> Path {
        path.split('/').filter(|part| !part.is_empty()).fold(self.prefix.clone(), Path::join)
    }

    /// Reads the id, and creates it only if there is none: some servers ignore `If-None-Match` and would overwrite it.
    pub(super) async fn id(&self) -> io::Result<StoreId> {
        let id = self.id.get_or_try_init(|| async {
            match self.recorded_id().await {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.create_id().await?;
                    self.recorded_id().await
                }
                known => known,
            }
        });
        id.await.copied()
    }

    pub(super) async fn recorded_id(&self) -> io::Result<StoreId> {
        let text = self.store.get(&self.at(ID_OBJECT)).await?.bytes().await?;
        let id = std::str::from_utf8(&text).ok().and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
        id.map(StoreId)
            .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, format!("its object `{ID_OBJECT}` is damaged")))
    }

    /// Creates the store's id. If several hosts race, one wins.
    async fn create_id(&self) -> io::Result<()> {
        let (mark, id) = (self.at(ID_OBJECT), PutPayload::from(format!("{:016x}", rand::random_range(1..u64::MAX))));
        let new = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
        match self.store.put_opts(&mark, id.clone(), new).await {
            Ok(_) | Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {}
            // The server, or the client's configuration, has no conditional writes.
            Err(error)
                if matches!(error, Error::NotImplemented { .. })
                    || error.to_string().contains("501 Not Implemented") =>
            {
                self.store.put(&mark, id).await?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    pub(super) async fn write(&self, path: &str, from: &mut Reader, limit: u64) -> Result<ContentDigest, CopyError> {
        let mut to = BufWriter::new(Arc::clone(&self.store), self.at(path)).with_max_concurrency(MAX_CONCURRENT_PARTS);
        match copy(from, &mut to, limit).await {
            Ok(digest) => {
                to.shutdown().await.map_err(CopyError::To)?;
                Ok(digest)
            }
            Err(error) => {
                // If the abort fails, the leftover parts are invisible, and a lifecycle rule can expire them.
                drop(to.abort().await);
                Err(error)
            }
        }
    }

    pub(super) async fn read(&self, path: &str) -> io::Result<Reader> {
        let found = self.store.get(&self.at(path)).await?;
        Ok(Box::new(StreamReader::new(found.into_stream().map_err(io::Error::from))))
    }

    pub(super) async fn exists(&self, path: &str) -> io::Result<bool> {
        self.id().await?;
        match self.store.head(&self.at(path)).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => {
                let mut below = self.store.list(Some(&self.at(path)));
                Ok(below.try_next().await?.is_some())
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let found = self.store.list_with_delimiter(Some(&self.at(path))).await?;
        let objects = found.objects.into_iter().map(|object| object.location);
        let paths = found.common_prefixes.into_iter().chain(objects);
        Ok(paths.filter_map(|path| Some(path.filename()?.to_owned())).collect())
    }

    /// Uses one request for each thousand objects, however many directories they are in.
    pub(super) async fn list_nested(&self, path: &str, is_wanted: &Filter<'_>) -> io::Result<Vec<String>> {
        let prefix = self.at(path);
        let mut objects = self.store.list(Some(&prefix));
        let mut found = Vec::new();
        while let Some(object) = objects.try_next().await? {
            let parts: Vec<_> = object.location.prefix_match(&prefix).into_iter().flatten().collect();
            if let [directory, name] = &parts[..]
                && is_wanted(directory.as_ref())
            {
                found.push(format!("{}/{}", directory.as_ref(), name.as_ref()));
            }
        }
        Ok(found)
    }

    pub(super) async fn remove(&self, path: &str) -> io::Result<()> {
        match self.store.delete(&self.at(path)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn clear(&self, path: &str) -> io::Result<()> {
        let list = self.store.list(Some(&self.at(path))).map_ok(|object| object.location).boxed();
        self.store.delete_stream(list).try_for_each(|_| async { Ok(()) }).await?;
        Ok(())
    }
}
