//! Encodes, decodes and hashes values in the binary format: postcard, preceded by a version byte for stored values.
//!
//! Decoding rejects unknown versions, and allocates at most a small multiple of the input size.

use std::cell::Cell;
use std::convert::Infallible;

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::cluster::features::Level;

const CHUNK_BYTES: usize = 64 << 10;
const MAX_SCRATCH_BYTES: usize = 64 << 10;

thread_local! {
    /// The buffer in which [`versioned`] encodes. One that grew from nothing would be allocated and copied several times.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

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
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    append(Vec::new(), value)
}

/// Encodes a version byte followed by the value.
pub fn versioned<T: Serialize + ?Sized>(version: u8, value: &T) -> Vec<u8> {
    let mut scratch = SCRATCH.take();
    scratch.clear();
    scratch.push(version);
    let scratch = append(scratch, value);
    if scratch.capacity() > MAX_SCRATCH_BYTES {
        return scratch;
    }
    let bytes = scratch.clone();
    SCRATCH.set(scratch);
    bytes
}

/// The BLAKE3 hash of the output of [`versioned`].
pub fn digest<T: Serialize>(version: u8, value: &T) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    in_chunks(version, value, |piece| _ = hasher.update(piece));
    *hasher.finalize().as_bytes()
}

/// Passes the bytes of [`versioned`] to `take`, in chunks of at most [`CHUNK_BYTES`].
pub fn in_chunks<T: Serialize>(version: u8, value: &T, mut take: impl FnMut(&[u8])) {
    let rest = Output { buffer: vec![version], take: Some(&mut take) }.write(value);
    take(&rest);
}

/// Appends a value without a version byte.
pub fn append<T: Serialize + ?Sized>(buffer: Vec<u8>, value: &T) -> Vec<u8> {
    Output { buffer, take: None }.write(value)
}

/// The destination of all encodings. Each further type of destination would compile every `Serialize` again.
struct Output<'a> {
    buffer: Vec<u8>,
    /// Without it, the buffer keeps all bytes.
    take: Option<TakeChunk<'a>>,
}

type TakeChunk<'a> = &'a mut dyn FnMut(&[u8]);

impl Output<'_> {
    /// Returns the bytes that were not taken.
    fn write<T: Serialize + ?Sized>(self, value: &T) -> Vec<u8> {
        // Invariant: no stored or sent type has a sequence of unknown length, and the output cannot fail.
        postcard::serialize_with_flavor(value, self).expect("a value of known lengths has bytes")
    }
}

impl Flavor for Output<'_> {
    type Output = Vec<u8>;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_extend(&mut self, mut bytes: &[u8]) -> Result<(), Infallible> {
        while let Some(take) = &mut self.take
            && self.buffer.len() + bytes.len() > CHUNK_BYTES
        {
            let (first, rest) = bytes.split_at(CHUNK_BYTES - self.buffer.len());
            self.buffer.extend_from_slice(first);
            take(&self.buffer);
            self.buffer.clear();
            bytes = rest;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        if self.buffer.len() == CHUNK_BYTES {
            return self.try_extend(&[byte]);
        }
        self.buffer.push(byte);
        Ok(())
    }

    fn finalize(self) -> Result<Vec<u8>, Infallible> {
        Ok(self.buffer)
    }
}

/// Splits off the version byte.
pub fn split(bytes: &[u8]) -> Result<(u8, &[u8]), DecodeError> {
    let (&version, body) = bytes.split_first().ok_or_else(|| DecodeError::Damaged("no bytes".to_owned()))?;
    Ok((version, body))
}

/// Decodes a value, and returns it with the remaining bytes.
pub fn decode_first<T: DeserializeOwned>(body: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    postcard::take_from_bytes(body).map_err(|error| DecodeError::Damaged(error.to_string()))
}

/// Decodes a value that must consume all of the bytes.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    let (value, rest) = decode_first(body)?;
    if !rest.is_empty() {
        return Err(DecodeError::Damaged(format!("{} bytes too many", rest.len())));
    }
    Ok(value)
}
