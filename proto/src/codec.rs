//! Implements a gRPC codec for protocol buffers that allocates only small buffers for each call.
//!
//! The library's own codec takes 8 KiB to read and 8 KiB to write, on both sides of every call. Most messages have a hundred bytes,
//! and the buffers grow for the others.

use std::any::TypeId;
use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};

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

impl<T: Encode, U: Decode> tonic::codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Codec<T, ()>;
    type Decoder = Codec<(), U>;

    fn encoder(&mut self) -> Self::Encoder {
        Codec::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        Codec::default()
    }
}

impl<T: Encode> Encoder for Codec<T, ()> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(INITIAL_BUFFER_BYTES, BATCH_BYTES)
    }
}

impl<U: Decode> Decoder for Codec<(), U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        U::read(buffer).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(INITIAL_BUFFER_BYTES, BATCH_BYTES)
    }
}

/// A message that can be sent.
pub trait Encode: Send + Sync + 'static {
    fn write(&self, buffer: &mut EncodeBuf<'_>);
}

impl<T: Message + 'static> Encode for T {
    fn write(&self, buffer: &mut EncodeBuf<'_>) {
        // A buffer that grew by itself would double for the fields that follow a large value.
        buffer.reserve(self.encoded_len());
        self.encode_raw(buffer);
    }
}

/// A message that can be received.
pub trait Decode: Sized + Send + 'static {
    fn read(buffer: &mut DecodeBuf<'_>) -> Result<Self, Status>;
}

impl<U: Message + Default + 'static> Decode for U {
    fn read(buffer: &mut DecodeBuf<'_>) -> Result<U, Status> {
        // The library has only one limit per service.
        if TypeId::of::<U>() == TypeId::of::<crate::v1::AppCalls>() && buffer.remaining() > MAX_CALLS_BYTES {
            return Err(Status::out_of_range(format!("the message exceeds {MAX_CALLS_BYTES} bytes")));
        }
        decode(buffer.copy_to_bytes(buffer.remaining()))
    }
}

pub(crate) fn decode<U: Message + Default>(bytes: Bytes) -> Result<U, Status> {
    U::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}
