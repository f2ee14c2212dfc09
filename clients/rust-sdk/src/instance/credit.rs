//! Backpressure on the frames that the agent does not answer.

use std::collections::VecDeque;

use futures::channel::oneshot;

use crate::frames::{Port, ToAgent};
use crate::payload::Payload;

const INITIAL_BYTES: i64 = 8 << 20;
const FRAME_COST_BYTES: i64 = 64;

#[derive(Default)]
pub(crate) struct Credit {
    spent_bytes: i64,
    waiting: VecDeque<(ToAgent, Payload, oneshot::Sender<()>)>,
}

impl Credit {
    /// Writes the frame, or returns a receiver that completes when it is written. Dropping that withdraws the frame.
    pub(crate) fn emit(&mut self, port: &Port, kind: ToAgent, payload: Payload) -> Option<oneshot::Receiver<()>> {
        if self.spent_bytes < INITIAL_BYTES {
            self.spend(port, kind, payload);
            return None;
        }
        let (written, receiver) = oneshot::channel();
        self.waiting.push_back((kind, payload, written));
        Some(receiver)
    }

    pub(crate) fn grant(&mut self, port: &Port, bytes: i64) {
        self.spent_bytes -= bytes;
        while self.spent_bytes < INITIAL_BYTES
            && let Some((kind, payload, written)) = self.waiting.pop_front()
        {
            if !written.is_canceled() {
                self.spend(port, kind, payload);
                let _ = written.send(());
            }
        }
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.waiting.iter().any(|(.., written)| !written.is_canceled())
    }

    pub(crate) fn forget_waiting(&mut self) {
        self.waiting.clear();
    }

    fn spend(&mut self, port: &Port, kind: ToAgent, payload: Payload) {
        self.spent_bytes += i64::try_from(payload.data.len()).unwrap_or_default() + FRAME_COST_BYTES;
        port.write_with(kind, payload);
    }
}
