//! Reads and writes the bytes of the frames that a worker exchanges with its agent.

use std::io;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::from_agent::Frame;
use crate::payload::{Payload, VALUE_BYTES};

const HEADER_BYTES: usize = 1 << 20;
pub(crate) const BUFFER_BYTES: usize = 64 << 10;

/// A header with the keys that many types share.
#[derive(Serialize, Deserialize)]
struct Header<H> {
    #[serde(flatten)]
    kind: H,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    content_type: String,
    #[serde(default, skip_serializing)]
    now: u64,
}

/// Reads the next frame; `None` when the agent has closed the socket.
pub(crate) async fn read(socket: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Option<Frame>> {
    read_as(socket).await
}

/// Like [`read`], for a peer that has further types of frames.
pub(crate) async fn read_as<K: DeserializeOwned>(
    socket: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Option<Frame<K>>> {
    if socket.fill_buf().await?.is_empty() {
        return Ok(None);
    }
    let instance = socket.read_u64().await?;
    let (header_bytes, body_bytes) = (socket.read_u32().await? as usize, socket.read_u32().await? as usize);
    if header_bytes > HEADER_BYTES || body_bytes > VALUE_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a frame exceeds the size limits"));
    }
    let mut bytes = vec![0; header_bytes + body_bytes];
    socket.read_exact(&mut bytes).await?;
    let Header { kind, content_type, now } = serde_json::from_slice(&bytes[..header_bytes])?;
    let payload = Payload { content_type, data: Bytes::from(bytes).slice(header_bytes..) };
    Ok(Some(Frame { instance, kind, now_ms: now, payload }))
}

/// Returns the size of the header and the body. Does not flush.
pub(crate) async fn write(
    socket: &mut (impl AsyncWrite + Unpin),
    instance: u64,
    kind: impl Serialize,
    Payload { content_type, data }: Payload,
) -> io::Result<usize> {
    let header = serde_json::to_vec(&Header { kind, content_type, now: 0 })?;
    socket.write_u64(instance).await?;
    socket.write_u64((header.len() as u64) << 32 | data.len() as u64).await?;
    socket.write_all(&header).await?;
    socket.write_all(&data).await?;
    Ok(header.len() + data.len())
}
