//! Reads and writes the frames on an attached worker's connection, between the opening `attach` frame and the final `close`.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rekindle_model::values::blobs::REFERENCE;
use rekindle_model::values::payload::truncated;
use rekindle_net::attachment::{Close, Code, encode};
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::parts::{PART_BYTES, Window};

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
        #[serde(default)]
        parts: u64,
    },
    Part {
        #[serde(skip)]
        body: Bytes,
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
    Blocked {
        text: String,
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
    Attached {
        connection: &'a str,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        parts: bool,
        lease_ms: u64,
        reserves: bool,
    },
    Renewed {
        number: u64,
    },
    Part,
}

/// What the writer has to know of the worker's `renew` frames.
#[derive(Clone, Copy, Default)]
pub(super) struct Renewals {
    /// How many were granted, and the number of the last of them.
    pub(super) granted: u64,
    pub(super) number: u64,
    /// How many parts the worker has received.
    pub(super) parts: u64,
}

/// Takes the next frame out of the buffer, if it has arrived whole.
pub(super) fn parse(buffer: &mut BytesMut) -> Result<Option<Incoming>, Close> {
    let malformed = |what: String| Close::new(Code::Malformed, truncated(format!("sent {what}")));
    if buffer.starts_with(&[0; size_of::<InstanceId>()]) {
        return Ok(Frame::read(buffer).map_err(malformed)?.map(|Frame { header, body, .. }| match header {
            Incoming::Part { .. } => Incoming::Part { body },
            header => header,
        }));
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
    /// Set if large bodies are split.
    window: Option<Window>,
    /// How many renewals have been answered.
    answered: u64,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(super) fn new(socket: W, connection: &str, lease_ms: u64, parts: bool, reserves: bool) -> Self {
        let buffer = BytesMut::from(&encode(&Outgoing::Attached { connection, lease_ms, parts, reserves })[..]);
        Writer {
            socket,
            buffer,
            window: (parts && lease_ms > 0).then(Window::default),
            answered: 0,
            timeout: if lease_ms == 0 { Duration::MAX } else { WRITE_TIMEOUT },
        }
    }

    /// Writes until the sender of `renewals` is dropped, and then ends with a whole frame. Renewals overtake queued frames.
    pub(super) async fn run(
        mut self,
        mut outgoing: mpsc::UnboundedReceiver<Vec<Frame<ToWorker>>>,
        mut renewals: watch::Receiver<Renewals>,
        mut prepare: impl FnMut(&mut Vec<Frame<ToWorker>>) -> Result<(), Close>,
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
            batches.iter_mut().try_for_each(&mut prepare)?;
            for mut frame in batches.drain(..).flatten() {
                if !self.write_parts(&mut frame.body, &mut renewals).await? {
                    return self.flush().await;
                }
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

    fn renew(&mut self, renewals: &mut watch::Receiver<Renewals>) {
        let Renewals { granted, number, .. } = *renewals.borrow_and_update();
        if std::mem::replace(&mut self.answered, granted) != granted {
            self.buffer.extend(encode(&Outgoing::Renewed { number }));
        }
    }

    /// Sends all but the end of a large body. Returns false if the connection ends meanwhile.
    async fn write_parts(&mut self, body: &mut Bytes, renewals: &mut watch::Receiver<Renewals>) -> Result<bool, Close> {
        while self.window.is_some() && body.len() > PART_BYTES {
            self.renew(renewals);
            let confirmed = renewals.borrow().parts;
            let is_admitted = self.window.as_mut().is_some_and(|window| window.admit(confirmed, Instant::now()));
            if is_admitted {
                let part = Frame { instance: InstanceId(0), header: Outgoing::Part, body: body.split_to(PART_BYTES) };
                part.write_head(&mut self.buffer);
                self.buffer.extend_from_slice(&part.body);
            }
            self.flush().await?;
            if !is_admitted && renewals.changed().await.is_err() {
                return Ok(false);
            }
        }
        Ok(true)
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
