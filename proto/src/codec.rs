//! Protocol buffers for gRPC, with little memory for each call.
//!
//! The library's own codec takes 8 KiB to read and 8 KiB to write, on both sides of every call. Most messages have a hundred bytes,
//! and the buffers grow for the others.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::BufferSettings;
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

const INITIAL_BUFFER_BYTES: usize = 512;
/// Stream messages that are ready together are flushed to the connection once they reach this size.
const BATCH_BYTES: usize = 32 << 10;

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
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(INITIAL_BUFFER_BYTES, BATCH_BYTES))
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstCodec::<T, U>::raw_decoder(BufferSettings::new(INITIAL_BUFFER_BYTES, BATCH_BYTES))
    }
}
