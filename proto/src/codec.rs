//! Protocol buffers for gRPC, with little memory for each call.
//!
//! The library's own codec takes 8 KiB to read and 8 KiB to write, on both sides of every call. Most messages have a hundred bytes,
//! and the buffers grow for the others.

use std::any::TypeId;
use std::marker::PhantomData;

use bytes::Buf;
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

const INITIAL_BUFFER_BYTES: usize = 512;
/// Stream messages that are ready together are flushed to the connection once they reach this size.
const BATCH_BYTES: usize = 32 << 10;
/// The limit of an `AppCalls` message. Decoding can multiply its size by a hundred, and its service's limit fits a blob.
const MAX_CALLS_BYTES: usize = 1 << 20;

/// Writes `T` and reads `U`.
#[derive(Debug)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Codec(PhantomData)
    }
}

impl<T: Message + Send + 'static, U: Message + Default + Send + 'static> tonic::codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = LimitedDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(INITIAL_BUFFER_BYTES, BATCH_BYTES))
    }

    fn decoder(&mut self) -> LimitedDecoder<U> {
        let max_bytes =
            if TypeId::of::<U>() == TypeId::of::<crate::v1::AppCalls>() { MAX_CALLS_BYTES } else { usize::MAX };
        let inner = ProstCodec::<T, U>::raw_decoder(BufferSettings::new(INITIAL_BUFFER_BYTES, BATCH_BYTES));
        LimitedDecoder { inner, max_bytes }
    }
}

/// Applies the size limit of a message type. The library has only one limit per service.
#[derive(Debug)]
pub struct LimitedDecoder<U> {
    inner: ProstDecoder<U>,
    max_bytes: usize,
}

impl<U: Message + Default> Decoder for LimitedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        if buffer.remaining() > self.max_bytes {
            return Err(Status::out_of_range(format!("the message exceeds {} bytes", self.max_bytes)));
        }
        self.inner.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.inner.buffer_settings()
    }
}
