//! Reads and writes the frames on a hosted worker's socket, including those that pass a body in shared memory.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use rekindle_agent_core::ProcessId;
use rekindle_model::limits::MESSAGE_BYTES;
use rekindle_os::extensions::{RECEIVE_FLAGS, SEND_FLAGS, send_file};
use rekindle_wire::frames::{self, Frame, FromWorker, InstanceId, ToWorker};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, SendAncillaryBuffer, SendAncillaryMessage};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::mpsc;

use super::shared::{Buffers, File, Loans, Retire, SharedBodies};

const READ_BYTES: usize = 64 << 10;
/// Larger bodies are written directly, without a copy into the write buffer.
const MAX_COPIED_BYTES: usize = 32 << 10;
/// The maximum number of descriptors that may arrive before their frames.
const MAX_EARLY_DESCRIPTORS: usize = 4;

pub(crate) enum Outgoing {
    Frames(Vec<Frame<ToWorker>>),
    Process(ToProcess),
}

/// Frames addressed to the worker process instead of one of its instances.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum ToProcess {
    Share {
        mapping: bool,
    },
    Release {
        buffer: u64,
        reuse: bool,
    },
    /// The attached file begins with the body of the next frame.
    Lent {
        loan: u64,
        file: u64,
        length: usize,
    },
    /// Answers `fetch`.
    Fetched {
        #[serde(skip)]
        body: Bytes,
    },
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
    /// The worker accepts `lent`, and sends `freed`.
    Mapping,
    Freed {
        buffer: u64,
    },
    Returned {
        loan: u64,
        reuse: bool,
    },
    /// The worker could not receive the loan's descriptor.
    Fetch {
        loan: u64,
    },
    #[serde(other)]
    Other,
}

pub(super) struct Reader<'a> {
    socket: ReadHalf<'a>,
    buffers: Buffers,
    loans: &'a Loans,
    outgoing: mpsc::UnboundedSender<Outgoing>,
    buffer: BytesMut,
    /// Empty unless the worker shares memory. Receiving descriptors needs an initialised buffer.
    chunk: Vec<u8>,
    descriptors: VecDeque<OwnedFd>,
    /// The body of the next frame.
    shared: Option<Bytes>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(
        socket: ReadHalf<'a>,
        (process, bodies): (ProcessId, &Arc<SharedBodies>),
        loans: &'a Loans,
        outgoing: mpsc::UnboundedSender<Outgoing>,
    ) -> Self {
        let (buffer, chunk, descriptors, shared) = Default::default();
        let owner = outgoing.clone();
        let retire: Retire =
            Arc::new(move |buffer| drop(owner.send(Outgoing::Process(ToProcess::Release { buffer, reuse: false }))));
        let buffers = Buffers::new(process, Arc::clone(bodies), retire);
        Reader { socket, buffers, loans, outgoing, buffer, chunk, descriptors, shared }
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
    pub(crate) fn next(&mut self) -> Result<Option<Frame<FromWorker>>, String> {
        let frame = self.parse().map_err(|what| format!("was stopped because it sent {what}"))?;
        match frame {
            Some(Frame { header: FromWorker::Hello { protocol, .. }, .. }) if !frames::VERSIONS.contains(&protocol) => {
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
                FromProcess::Shared { buffer, length } => self.shared = Some(self.adopt(buffer, length)?),
                FromProcess::Mapping => {
                    self.buffers.keep_mappings();
                    self.loans.enable();
                }
                FromProcess::Freed { buffer } => self.buffers.free(buffer),
                FromProcess::Returned { loan, reuse } => drop(self.end_loan(loan, reuse)?),
                FromProcess::Fetch { loan } => self.reply(ToProcess::Fetched { body: self.end_loan(loan, true)? }),
                other @ (FromProcess::Hello { .. } | FromProcess::Other) => {
                    if matches!(other, FromProcess::Hello { shared_memory: true }) {
                        self.chunk.resize(READ_BYTES, 0);
                        self.reply(ToProcess::Share { mapping: true });
                    }
                    let header = FromWorker::deserialize(&header).map_err(malformed)?;
                    return Ok(Some(Frame { instance, header, body }));
                }
            }
        }
        Ok(Frame::read_hosted(&mut self.buffer)?
            .map(|frame| Frame { body: self.shared.take().unwrap_or(frame.body), ..frame }))
    }

    fn reply(&self, header: ToProcess) {
        drop(self.outgoing.send(Outgoing::Process(header)));
    }

    fn end_loan(&self, loan: u64, reuse: bool) -> Result<Bytes, String> {
        self.loans.end(loan, reuse).ok_or_else(|| format!("a frame about loan {loan}, which it does not hold"))
    }

    fn adopt(&mut self, buffer: u64, length: usize) -> Result<Bytes, String> {
        if length > MESSAGE_BYTES {
            return Err(format!("a body of {length} bytes; the limit is {MESSAGE_BYTES}"));
        }
        let file = self.descriptors.pop_front().ok_or("a `shared` frame whose descriptor did not arrive")?;
        let body = self.buffers.adopt(buffer, file, length);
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
            let bytes =
                rustix::net::recvmsg(socket, &mut [IoSliceMut::new(chunk)], &mut ancillary, RECEIVE_FLAGS)?.bytes;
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

/// Writes outgoing frames to the socket, as `prepare` leaves them. Returns if the worker stops reading.
pub(super) async fn write(
    mut socket: WriteHalf<'_>,
    mut outgoing: mpsc::UnboundedReceiver<Outgoing>,
    bodies: &SharedBodies,
    loans: &Loans,
    mut prepare: impl FnMut(&mut Vec<Frame<ToWorker>>),
) -> io::Result<()> {
    let (mut batches, mut buffer) = (Vec::new(), BytesMut::new());
    while outgoing.recv_many(&mut batches, usize::MAX).await > 0 {
        for batch in batches.drain(..) {
            let mut frames = match batch {
                Outgoing::Frames(frames) => frames,
                Outgoing::Process(ToProcess::Fetched { body }) => {
                    let frame =
                        Frame { instance: InstanceId(0), header: ToProcess::Fetched { body: Bytes::new() }, body };
                    frame.write_head(&mut buffer);
                    socket.write_all_buf(&mut buffer).await?;
                    socket.write_all(&frame.body).await?;
                    continue;
                }
                Outgoing::Process(header) => {
                    Frame { instance: InstanceId(0), header, body: Bytes::new() }.write_head(&mut buffer);
                    continue;
                }
            };
            prepare(&mut frames);
            for frame in frames {
                if frame.body.len() <= MAX_COPIED_BYTES {
                    frame.write_head(&mut buffer);
                    buffer.extend_from_slice(&frame.body);
                    continue;
                }
                // The socket refers to the file's pages until they are read, and only messages are retained for so long.
                let file = bodies.file_of(&frame.body).filter(|_| matches!(frame.header, ToWorker::Message { .. }));
                if let Some(file) = &file
                    && lend(socket.as_ref(), &mut buffer, &frame, file, loans).await
                {
                    continue;
                }
                frame.write_head(&mut buffer);
                socket.write_all_buf(&mut buffer).await?;
                write_large(&mut socket, &frame.body, file).await?;
            }
        }
        socket.write_all_buf(&mut buffer).await?;
    }
    Ok(())
}

/// Sends `buffer`, and then the frame with its file in place of its body. The bytes that the socket does not take at once stay in `buffer`.
/// Returns false, with nothing sent, if the worker or the system does not accept the descriptor.
async fn lend(
    socket: &UnixStream,
    buffer: &mut BytesMut,
    frame: &Frame<ToWorker>,
    file: &Arc<File>,
    loans: &Loans,
) -> bool {
    let Some(loan) = loans.begin(&frame.body, file) else { return false };
    let earlier_bytes = buffer.len();
    let header = ToProcess::Lent { loan, file: file.number, length: frame.body.len() };
    Frame { instance: InstanceId(0), header, body: Bytes::new() }.write_head(buffer);
    Frame { instance: frame.instance, header: &frame.header, body: Bytes::new() }.write_head(buffer);
    let transfer = || {
        let descriptors = [file.descriptor.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
        Ok(rustix::net::sendmsg(socket, &[IoSlice::new(&buffer[..])], &mut ancillary, SEND_FLAGS)?)
    };
    let Ok(sent) = socket.async_io(Interest::WRITABLE, transfer).await else {
        buffer.truncate(earlier_bytes);
        loans.end(loan, true);
        return false;
    };
    buffer.advance(sent);
    true
}

async fn write_large(socket: &mut WriteHalf<'_>, body: &Bytes, file: Option<Arc<File>>) -> io::Result<()> {
    let mut sent = 0;
    if let Some(file) = file {
        let stream: &UnixStream = socket.as_ref();
        while sent < body.len() {
            let transfer = || send_file(stream.as_fd(), file.descriptor.as_fd(), sent as u64, body.len() - sent);
            // If the system does not allow the zero-copy transfer, the rest is copied.
            let Ok(count @ 1..) = stream.async_io(Interest::WRITABLE, transfer).await else { break };
            sent += count;
        }
    }
    socket.write_all(&body[sent..]).await
}
