//! Streams bytes from a reader to a writer, computing their size and hash. Holds one chunk in memory at a time.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const CHUNK_BYTES: usize = 256 << 10;

/// The size and hash that identify a blob's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ContentDigest {
    pub(super) bytes: u64,
    /// BLAKE3.
    pub(super) hash: [u8; 32],
}

impl ContentDigest {
    pub(super) fn of(data: &[u8]) -> Self {
        ContentDigest { bytes: data.len() as u64, hash: *blake3::hash(data).as_bytes() }
    }
}

/// Why a copy failed.
#[derive(Debug)]
pub(super) enum CopyError {
    /// The source exceeds the limit.
    TooLong,
    /// Reading failed.
    From(io::Error),
    /// Writing failed.
    To(io::Error),
}

/// Copies everything, up to `limit` bytes.
pub(super) async fn copy(
    from: &mut (impl AsyncRead + Unpin + ?Sized),
    to: &mut (impl AsyncWrite + Unpin),
    limit: u64,
) -> Result<ContentDigest, CopyError> {
    let (mut hasher, mut bytes, mut chunk) = (blake3::Hasher::new(), 0, vec![0; CHUNK_BYTES]);
    loop {
        let count = from.read(&mut chunk).await.map_err(CopyError::From)?;
        if count == 0 {
            to.flush().await.map_err(CopyError::To)?;
            return Ok(ContentDigest { bytes, hash: *hasher.finalize().as_bytes() });
        }
        bytes += count as u64;
        if bytes > limit {
            return Err(CopyError::TooLong);
        }
        hasher.update(&chunk[..count]);
        to.write_all(&chunk[..count]).await.map_err(CopyError::To)?;
    }
}
