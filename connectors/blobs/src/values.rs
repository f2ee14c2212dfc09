//! Saves and loads the large values of app sessions in the blob store, as `CLUSTER-apps/NAME`. They are outside the cluster's own
//! directory, in which the janitor deletes everything that belongs to no session of a deployment file.
//!
//! A restored cluster inherits references that name an earlier cluster. It keeps copies of those values in its own directory, under the
//! same names, so each of the two clusters can delete its own.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use rekindle_model::ids::StoreId;
use rekindle_model::limits::FILE_CHECKPOINT_BYTES;
use rekindle_model::values::blobs::{Name, Reference, value_directory};
use rekindle_model::values::payload::Payload;
use rekindle_net::backoff::Backoff;
use rekindle_net::encryption;
use tokio::time::{Instant, sleep};

use super::copy::{ContentDigest, CopyError, copy};
use super::keys::Locked;
use super::{Backend, Blobs, FetchError, Reader, UNNAMED_CLUSTER, describe};

/// Attempts at a transfer before its failure is reported.
const MAX_ATTEMPTS: usize = 6;
/// Delay before the first retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Suffix of the file that an interrupted write leaves behind.
const PARTIAL_SUFFIX: &str = ".part";
/// An empty object that keeps a cluster's directory in a bucket after its last value is gone.
const MARKER: &str = "used";
/// How long a session waits for its agent to get a key. That outlasts a rolling restart of the agents.
const KEY_TIMEOUT: Duration = Duration::from_mins(15);
const KEY_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Blobs {
    fn own_directory(&self) -> String {
        value_directory(self.cluster_path())
    }

    pub(super) fn own_path(&self, name: Name) -> String {
        format!("{}/{name}", self.own_directory())
    }

    /// Stores a value durably and returns the reference to it. Retries for a few seconds.
    pub async fn save_value(&self, name: Name, value: &Payload) -> Result<Payload, String> {
        self.0.has_written.send_replace(true);
        let path = self.own_path(name);
        let (mut backoff, mut attempts) = (Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF), 1..MAX_ATTEMPTS);
        let _turn = self.0.transfers.acquire().await;
        loop {
            match self.write_value(&path, value.data.clone()).await {
                Ok(ContentDigest { bytes, hash }) => {
                    let (cluster, content_type) = (self.cluster_path().to_owned(), value.content_type.clone());
                    return Ok(Reference { cluster, name, content_type, bytes, hash }.payload());
                }
                Err(CopyError::TooLong) => return Err(format!("a value has at most {FILE_CHECKPOINT_BYTES} bytes")),
                Err(_) if attempts.next().is_some() => sleep(backoff.next_wait()).await,
                Err(CopyError::From(error) | CopyError::To(error)) => {
                    return Err(format!("cannot write to the blob store {}: {}", self.url(), describe(&error)));
                }
            }
        }
    }

    async fn write_value(&self, path: &str, data: Bytes) -> Result<ContentDigest, CopyError> {
        if let Backend::Directory(folder) = &self.0.backend
            && !encryption::is_enabled()
        {
            return folder.write_all(path, data).await.map_err(CopyError::To);
        }
        self.0.backend.id().await.map_err(CopyError::To)?;
        let from: Reader = Box::new(io::Cursor::new(data));
        self.write(path, from, FILE_CHECKPOINT_BYTES as u64).await
    }

    /// Reads a value and verifies it. Retries for a few seconds.
    pub async fn load_value(&self, reference: &Reference) -> Result<Payload, String> {
        let (mut backoff, mut attempts) = (Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF), 1..MAX_ATTEMPTS);
        let _turn = self.0.transfers.acquire().await;
        loop {
            match self.read_value(reference).await {
                Ok(data) => return Ok(Payload { content_type: reference.content_type.clone(), data: data.into() }),
                Err(FetchError::Failed(_)) if attempts.next().is_some() => sleep(backoff.next_wait()).await,
                Err(FetchError::Failed(why) | FetchError::Lost(why) | FetchError::Elsewhere(why)) => return Err(why),
            }
        }
    }

    /// Like [`Blobs::load_value`], but waits while this agent lacks the value's key: it may be about to restart with that key, or
    /// another agent may wrap the data key for it.
    pub async fn await_value(&self, reference: &Reference) -> Result<Payload, String> {
        let why = match self.load_value(reference).await {
            Err(why) if self.is_locked(reference).await => why,
            outcome => return outcome,
        };
        tracing::warn!(why, "a session waits until this agent can decrypt a value");
        let deadline = Instant::now() + KEY_TIMEOUT;
        while Instant::now() < deadline && self.is_locked(reference).await {
            sleep(KEY_POLL_INTERVAL).await;
        }
        self.load_value(reference).await
    }

    async fn is_locked(&self, reference: &Reference) -> bool {
        let Ok(path) = self.locate(reference).await else { return false };
        let error = self.read(&path).await.err();
        error.as_ref().and_then(io::Error::get_ref).is_some_and(|cause| cause.downcast_ref::<Locked>().is_some())
    }

    /// The path of this cluster's copy, or else that of the original.
    async fn locate(&self, reference: &Reference) -> io::Result<String> {
        let (own, original) = (self.own_path(reference.name), reference.path());
        Ok(if own == original || self.0.backend.exists(&own).await? { own } else { original })
    }

    /// Gives this cluster its own copy of an earlier cluster's value, unless it has one or the value is lost.
    pub async fn inherit_value(&self, reference: &Reference) -> Result<(), String> {
        if self.has(&self.own_path(reference.name)).await? {
            return Ok(());
        }
        match self.read_value(reference).await {
            Ok(data) => {
                let value = Payload { content_type: reference.content_type.clone(), data: data.into() };
                self.save_value(reference.name, &value).await.map(drop)
            }
            Err(FetchError::Lost(why)) => {
                tracing::warn!(why, "cannot copy a value of the cluster from which this one was restored");
                Ok(())
            }
            Err(FetchError::Failed(why) | FetchError::Elsewhere(why)) => Err(why),
        }
    }

    /// Whether the store has a value, or a cluster's directory of values, at this path.
    pub async fn has(&self, path: &str) -> Result<bool, String> {
        if path.split('/').any(|part| matches!(part, "" | "..")) {
            return Err(format!("`{path}` is not a path in the blob store"));
        }
        self.0.backend.exists(path).await.map_err(|error| self.unreadable(&error))
    }

    /// The id that the store got at its creation.
    pub async fn id(&self) -> Result<StoreId, String> {
        self.0.backend.id().await.map_err(|error| self.unreadable(&error))
    }

    /// Returns when the store has this cluster's directory, or when this process begins to write a value.
    pub async fn await_use(&self) -> Result<(), String> {
        if !self.has(&self.own_directory()).await? {
            drop(self.0.has_written.subscribe().wait_for(|has_written| *has_written).await);
        }
        Ok(())
    }

    /// The paths of the values in other clusters' directories.
    pub async fn paths_of_others(&self) -> Result<Vec<String>, String> {
        let mut clusters = self.0.backend.list("").await.map_err(|error| self.unreadable(&error))?;
        clusters.retain(|it| it.ends_with(&value_directory("")) && *it != self.own_directory());
        let mut paths = Vec::new();
        for cluster in clusters {
            let files =
                self.0.backend.list_nested(&cluster, &|_| true).await.map_err(|error| self.unreadable(&error))?;
            paths.extend(files.iter().filter_map(|file| value_name(file)).map(|name| format!("{cluster}/{name}")));
        }
        Ok(paths)
    }

    fn unreadable(&self, error: &io::Error) -> String {
        format!("cannot read from the blob store {}: {}", self.url(), describe(error))
    }

    pub(super) async fn read_value(&self, reference: &Reference) -> Result<Vec<u8>, FetchError> {
        let url = self.url();
        let unreadable = |error: io::Error| FetchError::Failed(self.unreadable(&error));
        let path = self.locate(reference).await.map_err(unreadable)?;
        let failed = |error: io::Error| match error.kind() {
            ErrorKind::NotFound => FetchError::Lost(format!(
                "a large value is missing from the blob store: {url}/{path}\nhint: all agents need the same `--blobs`"
            )),
            _ => unreadable(error),
        };
        let length = usize::try_from(reference.bytes).unwrap_or(usize::MAX).min(FILE_CHECKPOINT_BYTES);
        let expected = ContentDigest { bytes: reference.bytes, hash: reference.hash };
        if let Backend::Directory(folder) = &self.0.backend
            && !encryption::is_enabled()
        {
            // A blob that differs may be encrypted and not damaged.
            let (data, digest) = folder.read_all(&path, length).await.map_err(failed)?;
            if digest == expected {
                return Ok(data);
            }
        }
        let (mut from, mut data) = (self.read(&path).await.map_err(failed)?, Vec::with_capacity(length));
        let copied = copy(&mut from, &mut data, length as u64).await;
        match copied {
            Ok(digest) if digest == expected => Ok(data),
            Ok(_) | Err(CopyError::TooLong) => Err(FetchError::Lost(format!("the blob {url}/{path} is damaged"))),
            Err(CopyError::From(error) | CopyError::To(error)) => Err(failed(error)),
        }
    }

    /// The values in the wanted directories, including partly written ones. Empty for a cluster without an identity, because those blobs
    /// may belong to another cluster.
    pub async fn values(&self, is_wanted: impl Fn(&str) -> bool + Sync) -> Result<Vec<Name>, String> {
        if self.cluster_path() == UNNAMED_CLUSTER {
            return Ok(Vec::new());
        }
        let files = self.0.backend.list_nested(&self.own_directory(), &is_wanted).await;
        Ok(files.map_err(|error| describe(&error))?.iter().filter_map(|file| value_name(file)).collect())
    }

    /// The values in one directory, including partly written ones.
    pub async fn values_in(&self, directory: &str) -> Result<Vec<Name>, String> {
        let files = self.0.backend.list(&format!("{}/{directory}", self.own_directory())).await;
        let files = files.map_err(|error| describe(&error))?;
        Ok(files.iter().filter_map(|file| value_name(&format!("{directory}/{file}"))).collect())
    }

    /// Deletes garbage, unless a backup holds the store.
    pub async fn delete_values(&self, names: &[Name]) -> Result<(), String> {
        if names.is_empty() || self.is_held().await {
            return Ok(());
        }
        self.remove_values(names).await
    }

    /// Like [`Blobs::delete_values`], but fails if a backup holds the store.
    pub async fn erase_values(&self, names: &[Name]) -> Result<(), String> {
        if self.is_held().await {
            return Err(format!("a backup is reading {}, or the store cannot be listed", self.url()));
        }
        self.remove_values(names).await
    }

    async fn remove_values(&self, names: &[Name]) -> Result<(), String> {
        if matches!(self.0.backend, Backend::Bucket(_)) && !names.is_empty() {
            // An erasure recognises the cluster's store by that directory.
            let marker = format!("{}/{MARKER}", self.own_directory());
            self.0.backend.write_text(&marker, String::new()).await.map_err(|error| describe(&error))?;
        }
        for name in names {
            let path = self.own_path(*name);
            self.0.backend.remove(&path).await.map_err(|error| describe(&error))?;
            if let Backend::Directory(folder) = &self.0.backend {
                folder.remove(&format!("{path}{PARTIAL_SUFFIX}")).await.map_err(|error| describe(&error))?;
                folder.remove_empty_parent(&path).await;
            }
        }
        Ok(())
    }
}

fn value_name(file: &str) -> Option<Name> {
    file.trim_end_matches(PARTIAL_SUFFIX).parse().ok()
}
