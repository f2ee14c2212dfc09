//! The binary encoding: postcard, preceded by a version byte for stored values.
//!
//! Decoding rejects unknown versions, and allocates at most a small multiple of the input size.

use std::io::{self, BufWriter, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::cluster::features::Level;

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
    /// The data is at a feature level that this build does not support.
    #[error("it has feature level {found}, and the highest supported level is {highest}")]
    Level {
        /// The level found.
        found: Level,
        /// The highest supported level.
        highest: Level,
    },
    /// The data is corrupt.
    #[error("damaged: {0}")]
    Damaged(String),
}

/// Encodes a value without a version byte.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    write(Vec::new(), value)
}

/// Encodes a version byte followed by the value.
pub(crate) fn versioned<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    write(vec![version], value)
}

/// The BLAKE3 hash of the output of [`versioned`].
pub(crate) fn digest<T: Serialize>(version: u8, value: &T) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    in_chunks(version, value, |piece| _ = hasher.update(piece));
    *hasher.finalize().as_bytes()
}

/// Passes the bytes of [`versioned`] to `take`, in chunks of at most [`CHUNK_BYTES`].
pub(crate) fn in_chunks<T: Serialize>(version: u8, value: &T, mut take: impl FnMut(&[u8])) {
    let mut pieces = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(&mut take));
    // Invariant: the callback cannot fail, and postcard can encode every type of this crate.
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
    // Invariant: postcard can encode every type of this crate, and writing to a vector cannot fail.
    postcard::to_extend(value, start).expect("a value of the state has bytes")
}

/// Splits off the version byte.
pub(crate) fn split(bytes: &[u8]) -> Result<(u8, &[u8]), DecodeError> {
    let (&version, body) = bytes.split_first().ok_or_else(|| DecodeError::Damaged("no bytes".to_owned()))?;
    Ok((version, body))
}

/// Decodes a value, and returns it with the remaining bytes.
pub(crate) fn decode_first<T: DeserializeOwned>(body: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    postcard::take_from_bytes(body).map_err(|error| DecodeError::Damaged(error.to_string()))
}

/// Decodes a value that must consume all of the bytes.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    let (value, rest) = decode_first(body)?;
    if !rest.is_empty() {
        return Err(DecodeError::Damaged(format!("{} bytes too many", rest.len())));
    }
    Ok(value)
}
