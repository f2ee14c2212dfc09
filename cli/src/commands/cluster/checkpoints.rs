//! Writes, verifies and restores the blob section of a cluster backup: the checkpoints and app values that are too large for the log. This
//! section follows the cluster's state in the file.
//!
//! Layout: [`CHECKPOINTS`]; for each blob that the state refers to, in its order, the length of the store's URL (2 bytes, little-endian),
//! the URL and the blob; then BLAKE3 of all that. A blob that could not be copied has an empty URL and no data. A state without blobs
//! is followed by nothing.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use blake3::Hasher;
use futures::future::join_all;
use rekindle_agent::{BlobError, BlobOwner, BlobStore};
use rekindle_console::terminal::stderr_log::say;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_net::encryption::{self, FileReader};
use rekindle_node::backup::{CHECKPOINTS, Contents, Restored, StoredBlob};

/// How often to renew the hold that suspends deletion in a store. Much shorter than a hold's lifetime.
const RENEW_INTERVAL: Duration = Duration::from_mins(1);

/// The blob stores that a backup reads.
pub(super) struct Stores {
    open: Vec<(String, BlobStore)>,
    /// The errors of the stores that could not be opened.
    unusable: Vec<String>,
}

/// Why a checkpoint is not in a backup.
pub(super) struct Missing {
    pub(super) message: String,
    /// True if the store was reached and lacks the checkpoint; false if it was unreachable.
    pub(super) is_gone: bool,
}

impl Stores {
    pub(super) fn open(urls: BTreeSet<String>) -> Self {
        let mut stores = Stores { open: Vec::new(), unusable: Vec::new() };
        for url in urls {
            match BlobStore::open(&url) {
                Ok(store) => stores.open.push((url, store)),
                Err(error) => stores.unusable.push(error.to_string()),
            }
        }
        stores
    }

    /// Runs `work` with a hold on these stores, which keeps agents from deleting blobs in them.
    pub(super) async fn while_held<T>(&self, work: impl Future<Output = T>) -> T {
        self.hold().await;
        let outcome = tokio::select! {
            outcome = work => outcome,
            never = self.renew() => match never {},
        };
        join_all(self.open.iter().map(|(_, store)| store.release())).await;
        outcome
    }

    async fn renew(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            self.hold().await;
        }
    }

    async fn hold(&self) {
        for error in join_all(self.open.iter().map(|(_, store)| store.hold())).await.into_iter().filter_map(Result::err)
        {
            say(&format!("warning: cannot suspend the deletion of checkpoints during the backup: {error}"));
        }
    }

    /// Appends the checkpoints of a state to its file, using `scratch` for one of them at a time. Returns those that are missing.
    pub(super) async fn append(&self, contents: &Contents, file: impl Write, scratch: &Path) -> Result<Vec<Missing>> {
        let mut missing = Vec::new();
        if contents.blobs.is_empty() {
            return Ok(missing);
        }
        let mut file = Hashed::new(file);
        file.write_all(CHECKPOINTS)?;
        for stored in &contents.blobs {
            let directory = tempfile::tempdir_in(scratch)?;
            let copy = directory.path().join("checkpoint");
            match self.fetch(&contents.identity, stored, &copy).await {
                Ok((url, data)) => {
                    file.write_all(&u16::try_from(url.len())?.to_le_bytes())?;
                    file.write_all(url.as_bytes())?;
                    match data {
                        Some(data) => file.write_all(&data)?,
                        None => _ = io::copy(&mut File::open(copy)?, &mut file)?,
                    }
                }
                Err(reason) => {
                    file.write_all(&[0; 2])?;
                    missing.push(reason);
                }
            }
        }
        let checksum = file.hasher.finalize();
        file.write_all(checksum.as_bytes())?;
        Ok(missing)
    }

    /// Reads a blob from the store that has it. Returns that store's URL, and the data unless it is in the file `to`.
    async fn fetch(&self, identity: &str, stored: &StoredBlob, to: &Path) -> Result<(&str, Option<Vec<u8>>), Missing> {
        let (mut reasons, mut is_gone) = (self.unusable.clone(), false);
        for (url, store) in &self.open {
            let copied = match stored {
                // The file would not be encrypted.
                StoredBlob::Checkpoint { session, role, blob } if encryption::is_enabled() => {
                    store.read_blob(&owner(identity, session, *role), blob).await.map(Some)
                }
                StoredBlob::Checkpoint { session, role, blob } => {
                    store.export_blob(&owner(identity, session, *role), blob, to).await.map(|()| None)
                }
                StoredBlob::Value(reference) => store.read_value(&decode_identity(identity), reference).await.map(Some),
            };
            let error = match copied {
                Ok(data) => return Ok((url.as_str(), data)),
                Err(error) => error,
            };
            drop(std::fs::remove_file(to));
            is_gone |= matches!(error, BlobError::Gone(_));
            reasons.push(error.to_string());
        }
        let reasons =
            if reasons.is_empty() { "no connected agent has a blob store".to_owned() } else { reasons.join("; ") };
        let message = match stored {
            StoredBlob::Checkpoint { session: (id, _), .. } => {
                format!("cannot copy a checkpoint of session `{id}`: {reasons}")
            }
            StoredBlob::Value(_) => format!("cannot copy a large value of an app, or archived sessions: {reasons}"),
        };
        Err(Missing { message, is_gone })
    }
}

/// A checkpoint in a backup file.
pub(super) struct Included<'a> {
    stored: &'a StoredBlob,
    /// The store that it was copied from.
    pub(super) url: String,
    offset: u64,
}

/// Reads all checkpoints of a file and checks that no byte has changed.
pub(super) fn verify<'a>(path: &Path, contents: &'a Contents) -> Result<Vec<Included<'a>>> {
    read(path, contents).with_context(|| format!("{} cannot be used", path.display()))
}

fn read<'a>(path: &Path, contents: &'a Contents) -> Result<Vec<Included<'a>>> {
    const TRUNCATED: &str = "it is truncated: its checkpoints are incomplete";
    let mut file = FileReader::open(path)?;
    file.skip_to(contents.state_end)?;
    let (mut file, mut included) = (BufReader::new(file), Vec::new());
    if file.fill_buf()?.is_empty() {
        return Ok(included);
    }
    let mut file = Hashed::new(file);
    file.read_exact(&mut [0; CHECKPOINTS.len()]).context(TRUNCATED)?;
    for stored in &contents.blobs {
        let mut length = [0; 2];
        file.read_exact(&mut length).context(TRUNCATED)?;
        let mut url = vec![0; u16::from_le_bytes(length).into()];
        file.read_exact(&mut url).context(TRUNCATED)?;
        if !url.is_empty() {
            let offset = contents.state_end + file.hasher.count();
            ensure!(io::copy(&mut (&mut file).take(stored.bytes()), &mut io::sink())? == stored.bytes(), TRUNCATED);
            included.push(Included { stored, url: String::from_utf8_lossy(&url).into_owned(), offset });
        }
    }
    let mut checksum = Vec::new();
    file.inner.take(blake3::OUT_LEN as u64 + 1).read_to_end(&mut checksum)?;
    if file.hasher.finalize() != *checksum {
        bail!("it is damaged: the checksum of its checkpoints does not match");
    }
    Ok(included)
}

/// Writes a new cluster's copies of the checkpoints to the store at `url`.
pub(super) async fn restore(path: &Path, included: &[&Included<'_>], new: &Restored, url: &str) -> Result<()> {
    let (store, identity) = (BlobStore::create(url)?, &new.identity);
    let mut reader = FileReader::open(path)?;
    for Included { stored, offset, .. } in included {
        reader.skip_to(*offset)?;
        let file = reader.clone();
        match stored {
            StoredBlob::Checkpoint { session, role, blob } => {
                store.put_from(&owner(identity, session, *role), blob, file).await?;
            }
            StoredBlob::Value(reference) => {
                store.put_value(&decode_identity(identity), reference, file).await?;
            }
        }
    }
    Ok(())
}

/// `identity` is in hexadecimal digits.
fn decode_identity(identity: &str) -> Vec<u8> {
    hex::decode(identity).unwrap_or_default()
}

fn owner(identity: &str, session: &(SessionId, Generation), role: u16) -> BlobOwner {
    let cluster = decode_identity(identity);
    BlobOwner { cluster, session: session.clone(), role: rekindle_protocol::image::RoleId(role) }
}

/// Hashes all bytes that pass through.
struct Hashed<T> {
    inner: T,
    hasher: Hasher,
}

impl<T> Hashed<T> {
    fn new(inner: T) -> Self {
        Hashed { inner, hasher: Hasher::new() }
    }
}

impl<T: Read> Read for Hashed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

impl<T: Write> Write for Hashed<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
