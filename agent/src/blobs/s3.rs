//! Blobs in S3, or in what speaks like it. Credentials, region and endpoint come from the usual variables, `AWS_…`.
//!
//! Invariant: an object has its name only once it is whole; the service sees to that.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use object_store::aws::AmazonS3Builder;
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload, RetryConfig};
use rekindle_statemachine::ids::StoreId;
use tokio::io::AsyncWriteExt;
use tokio::sync::OnceCell;
use tokio_util::io::StreamReader;

use super::Reader;
use super::copy::{CopyError, Measure, copy};
use super::http::Http;

/// Says which store it is.
const MARK: &str = "store";

#[derive(Clone, Debug)]
pub(super) struct Bucket {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    id: OnceCell<StoreId>,
}

impl Bucket {
    /// The bucket and the prefix of `s3://BUCKET/PREFIX`. Nothing is asked of the service yet.
    pub(super) fn open(url: &str) -> Result<Self, String> {
        Self::with(AmazonS3Builder::from_env(), url)
    }

    pub(super) fn with(service: AmazonS3Builder, url: &str) -> Result<Self, String> {
        let address = url.trim_start_matches("s3://");
        let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
        let store = service
            .with_http_connector(Http::new())
            .with_retry(retries())
            .with_bucket_name(bucket)
            .build()
            .map_err(|error| error.to_string())?;
        let prefix = Path::parse(prefix.trim_matches('/')).map_err(|error| error.to_string())?;
        Ok(Bucket { store: Arc::new(store), prefix, id: OnceCell::new() })
    }

    fn at(&self, path: &str) -> Path {
        path.split('/').fold(self.prefix.clone(), Path::join)
    }

    /// Of several hosts that ask first, one names the store.
    pub(super) async fn id(&self) -> io::Result<StoreId> {
        let id = self.id.get_or_try_init(|| async {
            let mark = self.at(MARK);
            let text = format!("{:016x}", rand::random_range(1..u64::MAX));
            let new = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
            match self.store.put_opts(&mark, PutPayload::from(text), new).await {
                Ok(_) | Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {}
                Err(error) => return Err(error.into()),
            }
            let text = self.store.get(&mark).await?.bytes().await?;
            let id = std::str::from_utf8(&text).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
            id.map(StoreId)
                .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, format!("its object `{MARK}` is damaged")))
        });
        id.await.copied()
    }

    pub(super) async fn write(&self, path: &str, from: &mut Reader, limit: u64) -> Result<Measure, CopyError> {
        let mut to = BufWriter::new(Arc::clone(&self.store), self.at(path));
        match copy(from, &mut to, limit).await {
            Ok(measure) => {
                to.shutdown().await.map_err(CopyError::To)?;
                Ok(measure)
            }
            Err(error) => {
                // Parts that stay behind have no name; the service can be told to forget them after a while.
                drop(to.abort().await);
                Err(error)
            }
        }
    }

    pub(super) async fn read(&self, path: &str) -> io::Result<Reader> {
        let found = self.store.get(&self.at(path)).await?;
        Ok(Box::new(StreamReader::new(found.into_stream().map_err(io::Error::from))))
    }

    pub(super) async fn below(&self, path: &str) -> io::Result<Vec<String>> {
        let found = self.store.list_with_delimiter(Some(&self.at(path))).await?;
        let objects = found.objects.into_iter().map(|object| object.location);
        let paths = found.common_prefixes.into_iter().chain(objects);
        Ok(paths.filter_map(|path| Some(path.filename()?.to_owned())).collect())
    }

    pub(super) async fn remove(&self, path: &str) -> io::Result<()> {
        match self.store.delete(&self.at(path)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn clear(&self, path: &str) -> io::Result<()> {
        let below = self.store.list(Some(&self.at(path))).map_ok(|object| object.location).boxed();
        self.store.delete_stream(below).try_for_each(|_| async { Ok(()) }).await?;
        Ok(())
    }
}

/// Whoever saves something tries again too, and tells that it did not work.
fn retries() -> RetryConfig {
    RetryConfig { max_retries: 3, retry_timeout: Duration::from_secs(30), ..RetryConfig::default() }
}
