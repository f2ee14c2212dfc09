//! Writes and reads blobs, which are encrypted if this process has a root key. Sizes and hashes are always those of the plaintext.
//!
//! An encrypted blob is a mark that derives from its name, the id of a data key, and frames. The store keeps the wrapped data keys as
//! `keys/ID-RANDOM`.
//!
//! Invariants
//! * a data key is durable before a blob uses it;
//! * no copy of a key is overwritten, and one is removed only after its replacement is durable, so agents need no coordination.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, PoisonError};

use blake3::Hasher;
use bytes::Bytes;
use futures::stream;
use rekindle_net::encryption::{self, Cipher, DataKey, FRAME_BYTES, Frames};
use tokio::io::AsyncReadExt;
use tokio_util::io::StreamReader;

use super::copy::{ContentDigest, CopyError};
use super::{Blobs, Reader, describe};

const KEYS: &str = "keys";
const HEADER_BYTES: u64 = 32 + 16;
/// Far above the size of a wrapped key.
const MAX_KEY_BYTES: u64 = 1 << 10;

/// The data keys that this process has unwrapped, by id.
pub(super) type Keys = tokio::sync::Mutex<BTreeMap<String, Cipher>>;

/// A blob's path without its cluster, which a restore changes.
fn name_of(path: &str) -> &str {
    path.split_once('/').map_or(path, |(_, name)| name)
}

fn mark(path: &str) -> [u8; 32] {
    blake3::derive_key("rekindle encrypted blob 1", name_of(path).as_bytes())
}

async fn at_most(from: &mut Reader, count: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(count).read_to_end(&mut bytes).await?;
    Ok(bytes)
}

impl Blobs {
    pub(super) async fn write(&self, path: &str, mut from: Reader, limit: u64) -> Result<ContentDigest, CopyError> {
        if !encryption::is_enabled() {
            return self.0.backend.write(path, &mut from, limit).await;
        }
        let cipher = self.key_for_writing().await.map_err(CopyError::To)?;
        let header = io::Cursor::new([&mark(path)[..], cipher.id().as_bytes()].concat());
        let hasher = Arc::new(Mutex::new(Hasher::new()));
        let start = (from, Frames::new(cipher, name_of(path)), Arc::clone(&hasher));
        let frames = stream::try_unfold(start, move |(mut from, mut frames, hasher)| async move {
            let chunk = at_most(&mut from, FRAME_BYTES as u64).await?;
            let count = hasher.lock().unwrap_or_else(PoisonError::into_inner).update(&chunk).count();
            if count > limit {
                return Err(io::Error::from(ErrorKind::FileTooLarge));
            }
            if chunk.is_empty() {
                return Ok(None);
            }
            let frame = Bytes::from(frames.encrypt(&chunk));
            Ok(Some((frame, (from, frames, hasher))))
        });
        let mut encrypted: Reader = Box::new(header.chain(StreamReader::new(Box::pin(frames))));
        let written = self.0.backend.write(path, &mut encrypted, u64::MAX).await;
        let hasher = hasher.lock().unwrap_or_else(PoisonError::into_inner);
        if hasher.count() > limit {
            return Err(CopyError::TooLong);
        }
        written.map(|_| ContentDigest { bytes: hasher.count(), hash: *hasher.finalize().as_bytes() })
    }

    /// The plaintext ends at a damaged frame, which the caller's check of the hash then reports.
    pub(super) async fn read(&self, path: &str) -> io::Result<Reader> {
        let mut from = self.0.backend.read(path).await?;
        let header = at_most(&mut from, HEADER_BYTES).await?;
        let id = header.strip_prefix(&mark(path)[..]).map(|id| String::from_utf8_lossy(id).into_owned());
        let Some(id) = id else { return Ok(Box::new(io::Cursor::new(header).chain(from))) };
        // A missing key must not look like a missing blob.
        let cipher = self.key(&id).await.map_err(|error| io::Error::other(describe(&error)))?;
        let start = (from, Frames::new(cipher, name_of(path)));
        let chunks = stream::try_unfold(start, |(mut from, mut frames)| async move {
            let prefix = at_most(&mut from, 4).await?;
            let Ok(length) = Frames::length(&prefix) else { return Ok::<_, io::Error>(None) };
            let record = at_most(&mut from, length).await?;
            let Ok(chunk) = frames.decrypt(&record) else { return Ok(None) };
            Ok(Some((Bytes::from(chunk), (from, frames))))
        });
        Ok(Box::new(StreamReader::new(Box::pin(chunks))))
    }

    /// Wraps the store's data keys with the first root key. Keys that this process cannot unwrap may belong to another cluster.
    pub async fn rewrap_keys(&self) -> io::Result<()> {
        let mut keys = self.0.keys.lock().await;
        for (name, stored) in self.stored_keys().await? {
            let Ok(key) = DataKey::open(&stored) else { continue };
            if key.wrapped.as_bytes() != stored.as_slice() {
                self.store_key(&key).await?;
                self.0.backend.remove(&format!("{KEYS}/{name}")).await?;
            }
            keys.insert(key.cipher.id(), key.cipher);
        }
        Ok(())
    }

    async fn key(&self, id: &str) -> io::Result<Cipher> {
        let mut keys = self.0.keys.lock().await;
        if let Some(cipher) = keys.get(id) {
            return Ok(cipher.clone());
        }
        let mut failure =
            io::Error::other(format!("the blob is encrypted, and the store lacks its `{KEYS}/` directory"));
        for (name, stored) in self.stored_keys().await? {
            if name.starts_with(id) {
                match DataKey::open(&stored) {
                    Ok(key) => return Ok(keys.entry(id.to_owned()).or_insert(key.cipher).clone()),
                    Err(error) => failure = error.into(),
                }
            }
        }
        Err(failure)
    }

    async fn key_for_writing(&self) -> io::Result<Cipher> {
        let mut keys = self.0.keys.lock().await;
        if let Some(cipher) = keys.values().next() {
            return Ok(cipher.clone());
        }
        let stored = self.stored_keys().await?;
        let known = stored.iter().find_map(|(_, stored)| DataKey::open(stored).ok());
        let key = if let Some(key) = known {
            key
        } else {
            let key = DataKey::create()?.ok_or_else(|| io::Error::other("encryption is off"))?;
            self.store_key(&key).await?;
            key
        };
        keys.insert(key.cipher.id(), key.cipher.clone());
        Ok(key.cipher)
    }

    /// The name and content of each complete copy.
    async fn stored_keys(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        let mut stored = Vec::new();
        for name in self.0.backend.list(KEYS).await? {
            if name.contains('.') {
                continue;
            }
            let path = format!("{KEYS}/{name}");
            let mut from = match self.0.backend.read(&path).await {
                // Another agent has rewrapped it.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                from => from?,
            };
            let wrapped = at_most(&mut from, MAX_KEY_BYTES).await?;
            stored.push((name, wrapped));
        }
        Ok(stored)
    }

    async fn store_key(&self, key: &DataKey) -> io::Result<()> {
        let path = format!("{KEYS}/{}-{:016x}", key.cipher.id(), rand::random::<u64>());
        let mut from: Reader = Box::new(io::Cursor::new(key.wrapped.clone().into_bytes()));
        match self.0.backend.write(&path, &mut from, MAX_KEY_BYTES).await {
            Ok(_) => Ok(()),
            Err(CopyError::From(error) | CopyError::To(error)) => Err(error),
            Err(CopyError::TooLong) => Err(ErrorKind::FileTooLarge.into()),
        }
    }
}
