//! Writes and reads blobs, which are encrypted if this process has a root key. Sizes and hashes are always those of the plaintext.
//!
//! An encrypted blob is a mark that derives from its name, the id of a data key, and frames.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, PoisonError};

use blake3::Hasher;
use bytes::Bytes;
use futures::stream;
use rekindle_net::encryption::{self, FRAME_BYTES, Frames};
use tokio::io::AsyncReadExt;
use tokio_util::io::StreamReader;

use super::copy::{ContentDigest, CopyError};
use super::{Blobs, Reader};

const HEADER_BYTES: u64 = 32 + 16;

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
        let cipher = self.key(&id).await?;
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
}
