//! Frames on a worker's socket, including those that pass a body in shared memory.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rekindle_app_core::ProcessId;
use rekindle_statemachine::apps::limits::MESSAGE_BYTES;
use rekindle_wire::frames::{self, Frame, FromWorker, InstanceId, ToWorker};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::mpsc;

use super::shared::SharedBodies;

const READ_BYTES: usize = 64 << 10;
/// Larger bodies are written directly, without a copy into the write buffer.
const MAX_COPIED_BYTES: usize = 32 << 10;
/// The maximum number of descriptors that may arrive before their frames.
const MAX_EARLY_DESCRIPTORS: usize = 4;

pub(super) enum Outgoing {
    Frames(Vec<Frame<ToWorker>>),
    Process(ToProcess),
}

/// Frames addressed to the worker process instead of one of its instances.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(super) enum ToProcess {
    Share,
    Release { buffer: u64, reuse: bool },
}

/// The parts of process-level frames that this module reads.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum FromProcess {
    Hello {
        #[serde(default)]
        shared_memory: bool,
    },
    Shared {
        buffer: u64,
        length: usize,
    },
    #[serde(other)]
    Other,
}

pub(super) struct Reader<'a> {
    socket: ReadHalf<'a>,
    process: ProcessId,
    bodies: &'a Arc<SharedBodies>,
    outgoing: mpsc::UnboundedSender<Outgoing>,
    buffer: BytesMut,
    /// Empty unless the worker shares memory. Receiving descriptors needs an initialised buffer.
    chunk: Vec<u8>,
    descriptors: VecDeque<OwnedFd>,
    /// The body of the next frame.
    shared: Option<Bytes>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        socket: ReadHalf<'a>,
        (process, bodies): (ProcessId, &'a Arc<SharedBodies>),
        outgoing: mpsc::UnboundedSender<Outgoing>,
    ) -> Self {
        let (buffer, chunk, descriptors, shared) = Default::default();
        Reader { socket, process, bodies, outgoing, buffer, chunk, descriptors, shared }
    }

    /// Waits for more bytes. Returns false once the socket has closed.
    pub(super) async fn fill(&mut self) -> bool {
        if self.chunk.is_empty() {
            if self.buffer.capacity() == self.buffer.len() {
                self.buffer.reserve(READ_BYTES);
            }
            return matches!(self.socket.read_buf(&mut self.buffer).await, Ok(1..));
        }
        let count = receive(self.socket.as_ref(), &mut self.chunk, &mut self.descriptors).await.unwrap_or(0);
        self.buffer.extend_from_slice(&self.chunk[..count]);
        count > 0
    }

    /// The next frame that has arrived whole. An error completes the sentence "the worker …".
    pub(super) fn next(&mut self) -> Result<Option<Frame<FromWorker>>, String> {
        let frame = self.parse().map_err(|what| format!("was stopped because it sent {what}"))?;
        match frame {
            Some(Frame { header: FromWorker::Hello { protocol, .. }, .. }) if protocol != frames::VERSION => {
                Err(format!("speaks worker protocol {protocol} instead of {}", frames::VERSION))
            }
            frame => Ok(frame),
        }
    }

    fn parse(&mut self) -> Result<Option<Frame<FromWorker>>, String> {
        let malformed = |error: serde_json::Error| format!("a frame whose header is malformed: {error}");
        if self.descriptors.len() > MAX_EARLY_DESCRIPTORS {
            return Err("descriptors without `shared` frames".to_owned());
        }
        while self.buffer.starts_with(&[0; size_of::<InstanceId>()]) {
            let Some(Frame { instance, header, body }) = Frame::<Value>::read(&mut self.buffer)? else {
                return Ok(None);
            };
            match FromProcess::deserialize(&header).map_err(malformed)? {
                FromProcess::Shared { buffer, length } => {
                    self.shared = Some(self.adopt(buffer, length)?);
                    continue;
                }
                FromProcess::Hello { shared_memory: true } => {
                    self.chunk.resize(READ_BYTES, 0);
                    drop(self.outgoing.send(Outgoing::Process(ToProcess::Share)));
                }
                FromProcess::Hello { .. } | FromProcess::Other => {}
            }
            return Ok(Some(Frame { instance, header: FromWorker::deserialize(&header).map_err(malformed)?, body }));
        }
        Ok(Frame::read(&mut self.buffer)?
            .map(|frame| Frame { body: self.shared.take().unwrap_or(frame.body), ..frame }))
    }

    fn adopt(&mut self, buffer: u64, length: usize) -> Result<Bytes, String> {
        if length > MESSAGE_BYTES {
            return Err(format!("a body of {length} bytes; the limit is {MESSAGE_BYTES}"));
        }
        let file = self.descriptors.pop_front().ok_or("a `shared` frame whose descriptor did not arrive")?;
        let body = self.bodies.adopt((self.process, buffer), file, length);
        body.map_err(|error| format!("shared memory that cannot be mapped: {error}"))
    }
}

async fn receive(socket: &UnixStream, chunk: &mut [u8], descriptors: &mut VecDeque<OwnedFd>) -> io::Result<usize> {
    loop {
        socket.readable().await?;
        let mut count = None;
        let attempt = socket.try_io(Interest::READABLE, || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut ancillary = RecvAncillaryBuffer::new(&mut space);
            let flags = RecvFlags::CMSG_CLOEXEC;
            let bytes = rustix::net::recvmsg(socket, &mut [IoSliceMut::new(chunk)], &mut ancillary, flags)?.bytes;
            count = Some(bytes);
            // A short read has emptied the socket, unless it stopped at descriptors. Knowing that saves a system call.
            let mut is_empty = bytes < chunk.len();
            for message in ancillary.drain() {
                if let RecvAncillaryMessage::ScmRights(files) = message {
                    descriptors.extend(files);
                    is_empty = false;
                }
            }
            if is_empty { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        match (count, attempt) {
            (Some(count), _) => return Ok(count),
            (None, Err(error)) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            (None, _) => {}
        }
    }
}

/// Writes outgoing frames to the socket. Returns if the worker stops reading.
pub(super) async fn write(
    mut socket: WriteHalf<'_>,
    mut outgoing: mpsc::UnboundedReceiver<Outgoing>,
    bodies: &SharedBodies,
) -> io::Result<()> {
    let (mut batches, mut buffer) = (Vec::new(), BytesMut::new());
    while outgoing.recv_many(&mut batches, usize::MAX).await > 0 {
        for batch in batches.drain(..) {
            let frames = match batch {
                Outgoing::Frames(frames) => frames,
                Outgoing::Process(header) => {
                    Frame { instance: InstanceId(0), header, body: Bytes::new() }.write_head(&mut buffer);
                    continue;
                }
            };
            for frame in frames {
                frame.write_head(&mut buffer);
                if frame.body.len() <= MAX_COPIED_BYTES {
                    buffer.extend_from_slice(&frame.body);
                } else {
                    socket.write_all_buf(&mut buffer).await?;
                    // The socket refers to the file's pages until they are read, and only messages are retained for so long.
                    let file = bodies.file_of(&frame.body).filter(|_| matches!(frame.header, ToWorker::Message { .. }));
                    write_large(&mut socket, &frame.body, file).await?;
                }
            }
        }
        socket.write_all_buf(&mut buffer).await?;
    }
    Ok(())
}

async fn write_large(socket: &mut WriteHalf<'_>, body: &Bytes, file: Option<Arc<OwnedFd>>) -> io::Result<()> {
    let mut sent = 0;
    if let Some(file) = file {
        let stream: &UnixStream = socket.as_ref();
        while sent < body.len() {
            let transfer = || Ok(rustix::fs::sendfile(stream, &*file, Some(&mut (sent as u64)), body.len() - sent)?);
            // If the system does not allow the zero-copy transfer, the rest is copied.
            let Ok(count @ 1..) = stream.async_io(Interest::WRITABLE, transfer).await else { break };
            sent += count;
        }
    }
    socket.write_all(&body[sent..]).await
}
