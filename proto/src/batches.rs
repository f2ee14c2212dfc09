//! Cuts batches of messages between an agent and the leader into pieces that fit any gRPC message limit, and reassembles them.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;

use crate::payload::Format;
use crate::v1::BatchPiece;

const BATCH: Format = Format::wire("batch of application messages", 1);
const CHUNK_BYTES: usize = 1 << 20;
/// Larger than any assignment that the session limits allow.
const MAX_BATCH_BYTES: usize = 1 << 31;

pub fn split<T: Serialize>(messages: &[T]) -> Vec<BatchPiece> {
    let bytes = bytes::Bytes::from(BATCH.encode(messages));
    let count = bytes.len().div_ceil(CHUNK_BYTES);
    let piece = |(chunk, number)| BatchPiece { data: bytes.slice_ref(chunk), more: number < count };
    bytes.chunks(CHUNK_BYTES).zip(1..).map(piece).collect()
}

#[derive(Debug, Default)]
pub struct Assembler {
    begun: Vec<u8>,
}

impl Assembler {
    /// Adds a piece, and returns the batch if that was its last piece.
    pub fn add<T: DeserializeOwned>(&mut self, piece: &BatchPiece) -> Result<Option<Vec<T>>, Status> {
        if self.begun.len() + piece.data.len() > MAX_BATCH_BYTES {
            return Err(Status::invalid_argument(format!("a batch exceeds {MAX_BATCH_BYTES} bytes")));
        }
        if piece.more || !self.begun.is_empty() {
            self.begun.extend_from_slice(&piece.data);
        }
        if piece.more {
            return Ok(None);
        }
        let joined = std::mem::take(&mut self.begun);
        let whole = if joined.is_empty() { &piece.data[..] } else { &joined };
        BATCH.decode(whole).map(Some).map_err(|it| Status::invalid_argument(it.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_of_any_size_arrives_whole() {
        let mut assembler = Assembler::default();
        for length in [0, 1, CHUNK_BYTES - 5, CHUNK_BYTES, 3 * CHUNK_BYTES] {
            let batch = vec!["x".repeat(length)];
            let pieces = split(&batch);
            let arrived: Vec<Vec<String>> = pieces.iter().filter_map(|it| assembler.add(it).expect("valid")).collect();
            assert_eq!(arrived, [batch]);
        }
    }
}
