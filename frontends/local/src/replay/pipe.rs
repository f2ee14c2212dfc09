//! Carries the frames of trial replays to and from the worker or an agent. It writes only while it reads, so neither side blocks the other.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::{Bytes, BytesMut};
use rekindle_wire::frames::{Frame, InstanceId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const READ_BYTES: usize = 256 << 10;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const GONE: &str = "the app's process ended before its sessions were replayed";
const AGENT_GONE: &str = "the connection to the agent has ended";

pub struct Pipe {
    input: Box<dyn AsyncRead + Unpin>,
    output: Box<dyn AsyncWrite + Unpin>,
    received: BytesMut,
    unsent: BytesMut,
    is_to_agent: bool,
}

impl Pipe {
    pub fn new(input: impl AsyncRead + Unpin + 'static, output: impl AsyncWrite + Unpin + 'static) -> Self {
        Pipe {
            input: Box::new(input),
            output: Box::new(output),
            received: BytesMut::new(),
            unsent: BytesMut::new(),
            is_to_agent: false,
        }
    }

    pub(super) fn for_agent(
        input: impl AsyncRead + Unpin + 'static,
        output: impl AsyncWrite + Unpin + 'static,
    ) -> Self {
        Pipe { is_to_agent: true, ..Pipe::new(input, output) }
    }

    pub(super) fn queue(&mut self, frame: &Frame<impl Serialize>) {
        frame.write_head(&mut self.unsent);
        self.unsent.extend_from_slice(&frame.body);
    }

    /// Returns the next frame. Cancelling the call loses nothing.
    pub(super) async fn read<H: DeserializeOwned>(&mut self) -> Result<Frame<H>> {
        let Pipe { input, output, received, unsent, is_to_agent } = self;
        let (peer, gone) = if *is_to_agent { ("agent", AGENT_GONE) } else { ("worker", GONE) };
        loop {
            if let Some(frame) = Frame::read(received).map_err(|error| anyhow!("the {peer} sent {error}"))? {
                return Ok(frame);
            }
            received.reserve(READ_BYTES);
            tokio::select! {
                biased;
                Err(error) = send(output, unsent) => return Err(error).context(gone),
                count = input.read_buf(received) => ensure!(count.context(gone)? > 0, gone),
            }
        }
    }

    /// Sends the last frame, and waits until the peer has disconnected.
    pub(super) async fn close(mut self, header: &impl Serialize) {
        self.queue(&Frame { instance: InstanceId(0), header, body: Bytes::new() });
        let disconnected = async { while self.read::<serde::de::IgnoredAny>().await.is_ok() {} };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, disconnected).await;
    }
}

async fn send(output: &mut (impl AsyncWrite + Unpin), unsent: &mut BytesMut) -> std::io::Result<()> {
    output.write_all_buf(unsent).await?;
    output.flush().await
}
