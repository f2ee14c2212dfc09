//! Reads and writes the frames between `attach` and `close`.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rekindle_net::attachment::{Close, Code, encode};
use rekindle_statemachine::apps::blobs::REFERENCE;
use rekindle_statemachine::apps::payload::truncated;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

/// A worker has to read this much within the timeout. Larger bodies are written without a copy.
const CHUNK_BYTES: usize = 256 << 10;
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A frame from the worker. All but `Instance` concern the connection.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
#[expect(clippy::large_enum_variant, reason = "nearly all are frames, which a box would slow down")]
pub(super) enum Incoming {
    Renew {
        number: u64,
    },
    Reserved {
        count: usize,
    },
    Drain {
        grace_ms: u64,
    },
    Ended {
        connection: String,
    },
    Log {
        level: String,
        text: String,
    },
    #[serde(skip)]
    Instance(Frame<FromWorker>),
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Outgoing<'a> {
    Attached { connection: &'a str, lease_ms: u64, reserves: bool },
    Renewed { number: u64 },
}

/// Takes the next frame out of the buffer, if it has arrived whole.
pub(super) fn parse(buffer: &mut BytesMut) -> Result<Option<Incoming>, Close> {
    let malformed = |what: String| Close::new(Code::Malformed, truncated(format!("sent {what}")));
    if buffer.starts_with(&[0; size_of::<InstanceId>()]) {
        return Ok(Frame::read(buffer).map_err(malformed)?.map(|frame| frame.header));
    }
    match Frame::<FromWorker>::read(buffer).map_err(malformed)? {
        // The agent would resolve the reference, which could name a value of any session.
        Some(frame) if frame.header.content_type().is_some_and(|it| it.starts_with(REFERENCE)) => {
            Err(malformed(format!("a body of the reserved type `{REFERENCE}`")))
        }
        frame => Ok(frame.map(Incoming::Instance)),
    }
}

pub(super) fn lost() -> Close {
    Close::new(Code::Unavailable, "exited or lost its connection")
}

pub(super) struct Writer<W> {
    socket: W,
    buffer: BytesMut,
    timeout: Duration,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(super) fn new(socket: W, connection: &str, lease_ms: u64, reserves: bool) -> Self {
        let buffer = BytesMut::from(&encode(&Outgoing::Attached { connection, lease_ms, reserves })[..]);
        Writer { socket, buffer, timeout: if lease_ms == 0 { Duration::MAX } else { WRITE_TIMEOUT } }
    }

    /// Writes until the sender of `renewals` is dropped, and then ends with a whole frame. Renewals overtake queued frames.
    pub(super) async fn run(
        mut self,
        mut outgoing: mpsc::UnboundedReceiver<Vec<Frame<ToWorker>>>,
        mut renewals: watch::Receiver<u64>,
    ) -> Result<(), Close> {
        let mut batches = Vec::new();
        loop {
            self.flush().await?;
            tokio::select! {
                biased;
                changed = renewals.changed() => match changed {
                    Ok(()) => self.renew(&mut renewals),
                    Err(_) => return Ok(()),
                },
                _ = outgoing.recv_many(&mut batches, usize::MAX) => {}
            }
            for frame in batches.drain(..).flatten() {
                frame.write_head(&mut self.buffer);
                if self.buffer.len() + frame.body.len() <= CHUNK_BYTES {
                    self.buffer.extend_from_slice(&frame.body);
                    continue;
                }
                self.flush().await?;
                self.write(frame.body).await?;
                match renewals.has_changed() {
                    Ok(true) => self.renew(&mut renewals),
                    Ok(false) => {}
                    Err(_) => return Ok(()),
                }
            }
        }
    }

    fn renew(&mut self, renewals: &mut watch::Receiver<u64>) {
        self.buffer.extend(encode(&Outgoing::Renewed { number: *renewals.borrow_and_update() }));
    }

    async fn flush(&mut self) -> Result<(), Close> {
        let buffered = self.buffer.split().freeze();
        self.write(buffered).await
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), Close> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            let writing = async {
                self.socket.write_all(chunk).await?;
                self.socket.flush().await
            };
            let unread = |_| Close::new(Code::Overloaded, format!("did not read its connection for {WRITE_TIMEOUT:?}"));
            timeout(self.timeout, writing).await.map_err(unread)?.map_err(|_: io::Error| lost())?;
        }
        Ok(())
    }
}
