//! Backpressure on the frames that the agent does not answer.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::channel::oneshot;

use crate::frames::{Port, ToAgent};
use crate::grants::grant::Grant;
use crate::payload::Payload;

const INITIAL_BYTES: i64 = 8 << 20;
const FRAME_COST_BYTES: i64 = 64;

/// The header of a frame that costs credit.
pub(crate) enum Emission {
    Frame(Box<ToAgent>),
    /// A `stream` frame of an attempt that may outlive the connection.
    Item(Arc<Grant>),
}

pub(crate) struct Credit {
    port: Port,
    spent_bytes: i64,
    waiting: VecDeque<(Emission, Payload, oneshot::Sender<()>)>,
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
        self.waiting.push_back((emission, payload, written));
        Some(receiver)
    }

    pub(crate) fn grant(&mut self, bytes: i64) {
        self.spent_bytes = self.spent_bytes.saturating_sub(bytes);
        while self.spent_bytes < INITIAL_BYTES
            && let Some((emission, payload, written)) = self.waiting.pop_front()
        {
            if !written.is_canceled() {
                self.spend(emission, payload);
                let _ = written.send(());
            }
        }
    }

    /// The role is suspended, and no more credit comes. Its attempts need none from now on.
    pub(crate) fn waive(&mut self) {
        self.waiting.retain(|(emission, ..)| matches!(emission, Emission::Item(_)));
        self.grant(i64::MAX);
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.waiting.iter().any(|(.., written)| !written.is_canceled())
    }

    pub(crate) fn forget_waiting(&mut self) {
        self.waiting.clear();
    }

    fn spend(&mut self, emission: Emission, payload: Payload) {
        self.spent_bytes += i64::try_from(payload.data.len()).unwrap_or_default() + FRAME_COST_BYTES;
        match emission {
            Emission::Frame(kind) => self.port.write_with(*kind, payload),
            Emission::Item(grant) => grant.stream(payload),
        }
    }
}
