//! Flow control: makes a role wait if it sends messages and outputs faster than the agent takes them.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::channel::oneshot;

use super::stop::is_in_cleanup;
use crate::frames::{Port, ToAgent};
use crate::grants::grant::Grant;
use crate::payload::Payload;

const INITIAL_BYTES: i64 = 8 << 20;
const FRAME_COST_BYTES: i64 = 64;

/// The header of a frame that costs credit.
pub(crate) enum Emission {
    Frame(Box<ToAgent>),
    /// The `callback` frame of a link, and the `send` that must follow it directly.
    Question(Box<(ToAgent, ToAgent)>),
    /// A `stream` frame of an attempt that may outlive the connection.
    Item(Arc<Grant>),
}

struct Waiting {
    emission: Emission,
    payload: Payload,
    written: oneshot::Sender<()>,
    is_protected: bool,
}

pub(crate) struct Credit {
    port: Port,
    spent_bytes: i64,
    waiting: VecDeque<Waiting>,
}

impl Credit {
    pub(crate) fn new(port: Port) -> Self {
        Credit { port, spent_bytes: 0, waiting: VecDeque::new() }
    }

    /// Writes the frame, or returns a receiver that completes when it is written. Dropping that withdraws the frame.
    pub(crate) fn emit(&mut self, emission: Emission, payload: Payload) -> Option<oneshot::Receiver<()>> {
        if self.spent_bytes < INITIAL_BYTES {
            self.spend(emission, payload);
            return None;
        }
        let (written, receiver) = oneshot::channel();
        self.waiting.push_back(Waiting { emission, payload, written, is_protected: is_in_cleanup() });
        Some(receiver)
    }

    pub(crate) fn grant(&mut self, bytes: i64) {
        self.spent_bytes = self.spent_bytes.saturating_sub(bytes);
        while self.spent_bytes < INITIAL_BYTES
            && let Some(Waiting { emission, payload, written, .. }) = self.waiting.pop_front()
        {
            if !written.is_canceled() {
                self.spend(emission, payload);
                let _ = written.send(());
            }
        }
    }

    /// The role is suspended, and no more credit comes. Its attempts need none from now on.
    pub(crate) fn waive(&mut self) {
        self.waiting.retain(|waiting| matches!(waiting.emission, Emission::Item(_)));
        self.grant(i64::MAX);
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.waiting.iter().any(|waiting| !waiting.written.is_canceled())
    }

    /// Fails the calls of the role that a stop ends.
    pub(crate) fn stop(&mut self) {
        self.waiting.retain(|waiting| match &waiting.emission {
            Emission::Frame(kind) => match **kind {
                ToAgent::Send { .. } => false,
                ToAgent::Stream { step: Some(_) } => true,
                _ => waiting.is_protected,
            },
            Emission::Question(_) => false,
            Emission::Item(_) => true,
        });
    }

    pub(crate) fn forget_waiting(&mut self) {
        self.waiting.clear();
    }

    fn spend(&mut self, emission: Emission, payload: Payload) {
        self.spent_bytes += i64::try_from(payload.data.len()).unwrap_or_default() + FRAME_COST_BYTES;
        match emission {
            Emission::Frame(kind) => self.port.write_with(*kind, payload),
            Emission::Question(frames) => {
                let (link, send) = *frames;
                self.port.write(link);
                self.port.write_with(send, payload);
            }
            Emission::Item(grant) => grant.stream(payload),
        }
    }
}
