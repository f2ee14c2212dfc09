//! Bytes of values: a version where they are kept, then postcard.
//!
//! Decoding refuses what it does not know, and allocates no more than a small multiple of what it reads.

use std::io::{self, BufWriter, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::features::Level;

const CHUNK_BYTES: usize = 64 << 10;

/// Why bytes could not be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// Written by another version of this program.
    #[error("format version {found}, this program reads {known} and earlier ones")]
    Version {
        /// The version found.
        found: u8,
        /// The version that this program writes.
        known: u8,
    },
    /// Of a feature level that is not spoken here.
    #[error("it has feature level {found}, and the highest supported level is {highest}")]
    Level {
        /// The level found.
        found: Level,
        /// The highest that is spoken.
        highest: Level,
    },
    /// Not what an encoder wrote.
    #[error("damaged: {0}")]
    Damaged(String),
}

/// A value's bytes without a version.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    write(Vec::new(), value)
}

/// A version, then the value.
pub(crate) fn versioned<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    write(vec![version], value)
}

/// BLAKE3 of what [`versioned`] gives.
pub(crate) fn digest<T: Serialize>(version: u8, value: &T) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    in_chunks(version, value, |piece| _ = hasher.update(piece));
    *hasher.finalize().as_bytes()
}

/// Passes the bytes of [`versioned`] to `take`, in chunks of at most [`CHUNK_BYTES`].
pub(crate) fn in_chunks<T: Serialize>(version: u8, value: &T, mut take: impl FnMut(&[u8])) {
    let mut pieces = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(&mut take));
    // Invariant: a taker takes everything, and postcard writes every type of this crate.
    pieces.write_all(&[version]).expect("everything is taken");
    postcard::to_io(value, &mut pieces).expect("a value of the state has bytes");
    pieces.flush().expect("everything is taken");
}

struct ChunkWriter<'a>(&'a mut dyn FnMut(&[u8]));

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        bytes.chunks(CHUNK_BYTES).for_each(&mut *self.0);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write<T: Serialize>(start: Vec<u8>, value: &T) -> Vec<u8> {
    // Invariant: postcard writes every type of this crate, and a vector takes what fits into memory.
    postcard::to_extend(value, start).expect("a value of the state has bytes")
}

/// The version that bytes begin with, and the rest.
pub(crate) fn split(bytes: &[u8]) -> Result<(u8, &[u8]), DecodeError> {
    let (&version, body) = bytes.split_first().ok_or_else(|| DecodeError::Damaged("no bytes".to_owned()))?;
    Ok((version, body))
}

/// Reads a value, and gives the bytes after it.
pub(crate) fn decode_first<T: DeserializeOwned>(body: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    postcard::take_from_bytes(body).map_err(|error| DecodeError::Damaged(error.to_string()))
}

/// Reads a value that takes all of the bytes.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    let (value, rest) = decode_first(body)?;
    if !rest.is_empty() {
        return Err(DecodeError::Damaged(format!("{} bytes too many", rest.len())));
    }
    Ok(value)
}
