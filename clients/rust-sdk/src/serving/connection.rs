//! Reads and writes the frames of one connection to an agent. The frames of role instances are dropped once its lease has ended.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, mpsc};

use super::dialing::{Reader, Writer};
use super::pacing::{PART_BYTES, Pacer};
use crate::frames::{self, Close, Frame, FromAgent, Outgoing, ToAgent};
use crate::grants::lease;
use crate::host::Attachment;
use crate::payload::{Payload, VALUE_BYTES};

pub(super) struct Connection {
    pub(super) attachment: Attachment,
    is_paced: bool,
    state: Mutex<State>,
    /// Wakes the writer.
    changed: Notify,
}

#[derive(Default)]
struct State {
    pacer: Pacer,
    /// The worker's own frames, which pass those of instances.
    urgent: Vec<ToAgent>,
}

impl Connection {
    pub(super) fn new(attachment: Attachment, accepts_parts: bool) -> Self {
        let is_paced = accepts_parts && attachment.lease.length.is_some();
        Connection { attachment, is_paced, state: Mutex::default(), changed: Notify::new() }
    }

    pub(super) fn send(&self, frame: ToAgent) {
        self.state().urgent.push(frame);
        self.changed.notify_one();
    }

    pub(super) fn renew(&self) {
        if self.attachment.lease.length.is_some() {
            let frame = self.state().pacer.renew(lease::now());
            self.send(frame);
        }
    }

    pub(super) async fn read(&self, mut socket: Reader, router: mpsc::UnboundedSender<Frame>) -> io::Result<Close> {
        let Attachment { lease, table } = &self.attachment;
        let mut parts = Vec::new();
        while let Some(mut frame) = frames::read(&mut socket).await? {
            match frame.kind {
                FromAgent::Close(close) => return Ok(close),
                FromAgent::Recorded { grants } => table.delete(&grants),
                FromAgent::Renewed { number } => {
                    if let Some(requested) = self.state().pacer.confirm(number, lease::now()) {
                        lease.extend(requested);
                    }
                    self.changed.notify_one();
                }
                FromAgent::Part if parts.len() > VALUE_BYTES => {
                    return Ok(Close::lost("a frame exceeds the size limits"));
                }
                FromAgent::Part => {
                    parts.extend_from_slice(&frame.payload.data);
                    self.state().pacer.received_parts += 1;
                    self.renew();
                }
                _ => {
                    if frame.instance != 0 && !parts.is_empty() {
                        parts.extend_from_slice(&frame.payload.data);
                        frame.payload.data = std::mem::take(&mut parts).into();
                    }
                    let _ = router.send(frame);
                }
            }
        }
        Ok(Close::lost("the connection was closed"))
    }

    /// Returns only if the socket fails.
    pub(super) async fn write(
        &self,
        mut socket: Writer,
        mut queue: mpsc::UnboundedReceiver<Outgoing>,
    ) -> io::Result<()> {
        let mut next = None;
        loop {
            let urgent = std::mem::take(&mut self.state().urgent);
            for frame in urgent {
                frames::write(&mut socket, 0, frame, Payload::default()).await?;
            }
            next = next.or_else(|| queue.try_recv().ok());
            let may_send = self.attachment.lease.is_valid() && self.state().pacer.may_send();
            if let Some(frame) = next.take_if(|_| may_send) {
                next = self.write_part(&mut socket, frame).await?;
                continue;
            }
            socket.flush().await?;
            tokio::select! {
                () = self.changed.notified() => {}
                Some(frame) = queue.recv(), if next.is_none() => next = Some(frame),
            }
        }
    }

    /// Returns the rest of a large frame.
    async fn write_part(
        &self,
        socket: &mut Writer,
        (instance, kind, mut payload): Outgoing,
    ) -> io::Result<Option<Outgoing>> {
        let (bytes, rest) = if self.is_paced && payload.data.len() > PART_BYTES {
            let part = Payload { data: payload.data.split_to(PART_BYTES), ..Payload::default() };
            (frames::write(socket, 0, ToAgent::Part, part).await?, Some((instance, kind, payload)))
        } else {
            (frames::write(socket, instance, kind, payload).await?, None)
        };
        if self.is_paced && self.state().pacer.note_sent(bytes) {
            self.renew();
        }
        Ok(rest)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
