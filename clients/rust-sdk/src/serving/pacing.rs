//! Numbers a connection's lease renewals, and keeps them from queueing behind data in the buffers of the socket or a
//! proxy.

use std::collections::VecDeque;
use std::time::Duration;

use crate::frames::ToAgent;

pub(super) const PART_BYTES: usize = 64 << 10;
const MIN_WINDOW_BYTES: u64 = 2 * PART_BYTES as u64;
const WINDOW: Duration = Duration::from_millis(500);

/// Limits the bytes in transit to those that the agent has lately confirmed. The answer to a renewal confirms all before it.
#[derive(Default)]
pub(super) struct Pacer {
    pub(super) received_parts: u64,
    sent_bytes: u64,
    last: Renewal,
    unanswered: VecDeque<Renewal>,
    /// The times and positions of the confirmations within [`WINDOW`].
    confirmations: VecDeque<(Duration, u64)>,
    confirmed_earlier: u64,
}

#[derive(Clone, Copy, Default)]
struct Renewal {
    number: u64,
    time: Duration,
    position: u64,
}

impl Pacer {
    pub(super) fn may_send(&self) -> bool {
        let confirmed = self.confirmations.back().map_or(0, |(_, position)| *position);
        self.sent_bytes < confirmed + MIN_WINDOW_BYTES.max(confirmed - self.confirmed_earlier)
    }

    /// Returns whether enough was sent to ask for a confirmation.
    pub(super) fn note_sent(&mut self, bytes: usize) -> bool {
        self.sent_bytes += bytes as u64;
        self.sent_bytes - self.last.position >= PART_BYTES as u64
    }

    pub(super) fn renew(&mut self, time: Duration) -> ToAgent {
        self.last = Renewal { number: self.last.number + 1, time, position: self.sent_bytes };
        self.unanswered.push_back(self.last);
        ToAgent::Renew { number: self.last.number, parts: self.received_parts }
    }

    /// Applies `renewed`, and returns when its request was made.
    pub(super) fn confirm(&mut self, number: u64, now: Duration) -> Option<Duration> {
        let answered = self.unanswered.partition_point(|renewal| renewal.number <= number);
        let renewal = self.unanswered.drain(..answered).next_back()?;
        self.confirmations.push_back((now, renewal.position));
        while let Some((_, position)) = self.confirmations.pop_front_if(|(time, _)| now.saturating_sub(*time) > WINDOW)
        {
            self.confirmed_earlier = position;
        }
        Some(renewal.time)
    }
}
