//! Queues the frames that the role instances of a connection send to the agent, and writes them to its socket.

use std::io;

use tokio::io::{AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::mpsc;

use super::codec::{self, BUFFER_BYTES};
use super::masking;
use super::to_agent::ToAgent;
use crate::payload::Payload;

/// An instance, a header and a body.
pub(crate) type Outgoing = (u64, ToAgent, Payload);

/// The frames that wait for the socket. Each instance's credit bounds its share.
#[derive(Clone)]
pub(crate) struct Outbox(mpsc::UnboundedSender<Outgoing>);

impl Outbox {
    /// Returns the outbox, and the future that writes its frames.
    pub(crate) fn new(socket: impl AsyncWrite + Unpin) -> (Self, impl Future<Output = io::Result<()>>) {
        let (outbox, mut frames) = Self::channel();
        let writer = async move {
            let mut socket = BufWriter::with_capacity(BUFFER_BYTES, socket);
            while let Some((instance, kind, payload)) = frames.recv().await {
                codec::write(&mut socket, instance, kind, payload).await?;
                if frames.is_empty() {
                    socket.flush().await?;
                }
            }
            Ok(())
        };
        (outbox, writer)
    }

    pub(crate) fn channel() -> (Self, mpsc::UnboundedReceiver<Outgoing>) {
        let (sender, frames) = mpsc::unbounded_channel();
        (Outbox(sender), frames)
    }

    pub(crate) fn to(&self, instance: u64) -> Port {
        Port { instance, outbox: self.clone() }
    }
}

/// The outbox of one instance.
#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) instance: u64,
    outbox: Outbox,
}

impl Port {
    /// Returns when the connection has ended.
    pub(crate) async fn closed(&self) {
        self.outbox.0.closed().await;
    }

    pub(crate) fn write(&self, kind: ToAgent) {
        self.write_with(kind, Payload::default());
    }

    pub(crate) fn write_with(&self, mut kind: ToAgent, mut payload: Payload) {
        masking::mask_frame(&mut kind, &mut payload);
        // The reader notices the end of the connection.
        let _ = self.outbox.0.send((self.instance, kind, payload));
    }
}
