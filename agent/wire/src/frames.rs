//! Encodes and decodes the frames between an agent and its workers: worker protocol 2, as `agent/wire/README.md` defines it.

mod from_worker;
mod released;
mod start;
mod to_worker;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rekindle_model::{import, limits};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::from_worker::{CallInfo, FromWorker, LinkRequest, PostInfo, StepLimits, Take, credit_cost};
pub use self::start::{Borrowed, FamilyInfo, ForkInfo, LedgerInfo, Restart, RestartKind, Settle, Trace, Undo};
pub use self::to_worker::{Firing, ToWorker};

pub const VERSION: u32 = 3;
/// The SDKs in stored bundles speak protocol 2, in which a worker itself decides lookups, backoffs and the order of its compensations.
pub const VERSIONS: std::ops::RangeInclusive<u32> = 2..=VERSION;
/// The flow-control credit that an instance starts with.
pub const CREDIT_BYTES: u64 = 8 << 20;
pub const INTENT_BYTES: usize = 768 << 10;
/// In the cause of a worker's death, precedes the last lines of its standard error.
pub const STDERR_HEADING: &str = "; its standard error ends with:\n";
/// The content type of a checkpoint that holds a JSON-lines worker's file, after a line of JSON.
pub const FILE_CHECKPOINT: &str = "application/x-rekindle-file-checkpoint";
/// The size of a frame's prefix: the instance id, the header length and the body length.
const PREFIX_BYTES: usize = 16;
const MAX_HEADER_BYTES: usize = 1 << 20;
/// Smaller bodies are copied out of the read buffer, so that keeping them does not keep the buffer.
const MIN_SHARED_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InstanceId(pub u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame<H> {
    pub instance: InstanceId,
    pub header: H,
    pub body: Bytes,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl<H: Serialize> Frame<H> {
    /// Appends everything but the body, which the caller may write without a copy.
    pub fn write_head(&self, out: &mut BytesMut) {
        let start = out.len();
        out.put_u64(self.instance.0);
        out.put_u64(0);
        // Serialization cannot fail: headers hold only strings and numbers, and the buffer grows as needed.
        let _ = serde_json::to_writer(out.writer(), &self.header);
        let lengths = ((out.len() - start - PREFIX_BYTES) as u64) << 32 | self.body.len() as u64;
        out[start + 8..start + PREFIX_BYTES].copy_from_slice(&lengths.to_be_bytes());
    }
}

impl<H: DeserializeOwned> Frame<H> {
    /// Takes the next frame out of the buffer. If the frame is incomplete, reserves capacity for the rest of it.
    pub fn read(buffer: &mut BytesMut) -> Result<Option<Self>, String> {
        Self::read_within(buffer, limits::MESSAGE_BYTES)
    }

    /// Like [`Frame::read`], for a worker that an agent has started. Its checkpoint files may be larger than other bodies.
    pub fn read_hosted(buffer: &mut BytesMut) -> Result<Option<Self>, String> {
        let Some(mut lengths) = buffer.get(size_of::<InstanceId>()..PREFIX_BYTES) else { return Ok(None) };
        let (header_bytes, body_bytes) = (lengths.get_u32() as usize, lengths.get_u32() as usize);
        if header_bytes > MAX_HEADER_BYTES || body_bytes <= limits::MESSAGE_BYTES {
            return Self::read(buffer);
        }
        let Some(header) = buffer.get(PREFIX_BYTES..PREFIX_BYTES + header_bytes) else { return Ok(None) };
        let header: serde_json::Value = serde_json::from_slice(header).unwrap_or_default();
        let is_file = header["content_type"] == FILE_CHECKPOINT || header["content_type"] == import::CHECKPOINT;
        Self::read_within(buffer, if is_file { limits::FILE_CHECKPOINT_BYTES } else { limits::MESSAGE_BYTES })
    }

    fn read_within(buffer: &mut BytesMut, limit: usize) -> Result<Option<Self>, String> {
        let Some(mut prefix) = buffer.get(..PREFIX_BYTES) else { return Ok(None) };
        let instance = InstanceId(prefix.get_u64());
        let (header_bytes, body_bytes) = (prefix.get_u32() as usize, prefix.get_u32() as usize);
        if header_bytes > MAX_HEADER_BYTES || body_bytes > limit {
            return Err(format!(
                "a frame with a header of {header_bytes} bytes and a body of {body_bytes} bytes; the limits are \
                 {MAX_HEADER_BYTES} and {limit}"
            ));
        }
        let length = PREFIX_BYTES + header_bytes + body_bytes;
        if buffer.len() < length {
            buffer.reserve(length - buffer.len());
            return Ok(None);
        }
        let header = serde_json::from_slice(&buffer[PREFIX_BYTES..PREFIX_BYTES + header_bytes])
            .map_err(|error| format!("a frame whose header is malformed: {error}"))?;
        buffer.advance(PREFIX_BYTES + header_bytes);
        let body = buffer.split_to(body_bytes);
        let body = if body_bytes < MIN_SHARED_BYTES { Bytes::copy_from_slice(&body) } else { body.freeze() };
        Ok(Some(Frame { instance, header, body }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_of(header: &str, body: &[u8]) -> BytesMut {
        let mut bytes = BytesMut::new();
        bytes.put_u64(7);
        bytes.put_u32(header.len().try_into().expect("short"));
        bytes.put_u32(body.len().try_into().expect("short"));
        bytes.put_slice(header.as_bytes());
        bytes.put_slice(body);
        bytes
    }

    #[test]
    fn a_frame_is_read_however_it_is_cut() {
        let whole = bytes_of(r#"{"type":"send","to":"b","label":"x","later":1}"#, b"\0\xff");
        let header =
            FromWorker::Send { to: "b".into(), label: "x".into(), content_type: None, place: None, digest: None };
        let expected = Frame { instance: InstanceId(7), header, body: Bytes::from_static(b"\0\xff") };
        for cut in 0..whole.len() {
            let mut buffer = BytesMut::from(&whole[..cut]);
            assert_eq!(Frame::<FromWorker>::read(&mut buffer), Ok(None));
            buffer.put_slice(&whole[cut..]);
            assert_eq!(Frame::read(&mut buffer), Ok(Some(expected.clone())));
            assert!(buffer.is_empty());
        }
    }

    #[test]
    fn a_frame_is_written_as_documented() {
        let mut written = BytesMut::from(&b"before"[..]);
        let header = ToWorker::Credit { bytes: 3 };
        Frame { instance: InstanceId(7), header, body: Bytes::from_static(b"abc") }.write_head(&mut written);
        written.put_slice(b"abc");
        assert_eq!(written[6..], bytes_of(r#"{"type":"credit","bytes":3}"#, b"abc"));
    }

    #[test]
    fn malformed_frames_are_named() {
        let read = |mut bytes: BytesMut| Frame::<FromWorker>::read(&mut bytes).expect_err("malformed");
        assert!(read(bytes_of(r#"{"type":"dance"}"#, b"")).contains("unknown variant `dance`"));
        assert!(read(BytesMut::from(&b"Traceback (most recent call last)"[..])).contains("the limits are"));
    }
}
