//! Keeps large frames from delaying renewals, and from exhausting the agent's memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rekindle_net::attachment::{Close, Code};
use rekindle_statemachine::apps::limits;
use tokio::time::Instant;

pub(super) const PART_BYTES: usize = 64 << 10;
/// The incomplete frames of all connections may take this much memory.
const BUDGET_BYTES: usize = 1 << 30;
/// A renewal waits about this long behind parts, however much the network buffers.
const WINDOW: Duration = Duration::from_millis(500);
const MIN_WINDOW_PARTS: u64 = 2;

/// The incomplete frame of one connection.
pub(super) struct Assembly {
    parts: BytesMut,
    /// The bytes of all connections, and this one's share of them.
    total: Arc<AtomicUsize>,
    share: usize,
}

impl Assembly {
    pub(super) fn new(total: Arc<AtomicUsize>) -> Self {
        Assembly { parts: BytesMut::new(), total, share: 0 }
    }

    pub(super) fn add(&mut self, part: &[u8]) -> Result<(), Close> {
        if self.parts.len() + part.len() > limits::MESSAGE_BYTES {
            return Err(Close::new(
                Code::Malformed,
                format!("sent a body of more than {} bytes", limits::MESSAGE_BYTES),
            ));
        }
        self.parts.extend_from_slice(part);
        Ok(())
    }

    /// The whole body that ends with these bytes.
    pub(super) fn finish(&mut self, rest: Bytes) -> Result<Bytes, Close> {
        if self.parts.is_empty() {
            return Ok(rest);
        }
        self.add(&rest)?;
        Ok(std::mem::take(&mut self.parts).freeze())
    }

    /// Counts the parts and these unparsed bytes against the budget. Small frames always pass.
    pub(super) fn account(&mut self, unparsed: usize) -> Result<(), Close> {
        self.total.fetch_sub(self.share, Ordering::Relaxed);
        self.share = (self.parts.len() + unparsed).saturating_sub(PART_BYTES);
        if self.total.fetch_add(self.share, Ordering::Relaxed) + self.share > BUDGET_BYTES && self.share > 0 {
            let cause = format!("exceeds the agent's limit of {} MiB for incomplete frames", BUDGET_BYTES >> 20);
            return Err(Close::new(Code::Overloaded, cause));
        }
        Ok(())
    }
}

impl Drop for Assembly {
    fn drop(&mut self) {
        self.total.fetch_sub(self.share, Ordering::Relaxed);
    }
}

/// Limits the parts on their way to a worker to as many as it has confirmed within [`WINDOW`].
#[derive(Default)]
pub(super) struct Window {
    sent: u64,
    confirmed: u64,
    /// When each of the recent parts was confirmed.
    recent: VecDeque<Instant>,
}

impl Window {
    /// Counts a part if it may be sent. The worker has received `confirmed` so far.
    pub(super) fn admit(&mut self, confirmed: u64, now: Instant) -> bool {
        let confirmed = confirmed.clamp(self.confirmed, self.sent);
        self.recent.extend((std::mem::replace(&mut self.confirmed, confirmed)..confirmed).map(|_| now));
        while self.recent.pop_front_if(|at| *at + WINDOW < now).is_some() {}
        let is_open = self.sent - confirmed < MIN_WINDOW_PARTS.max(self.recent.len() as u64);
        self.sent += u64::from(is_open);
        is_open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_one_budget_that_small_frames_do_not_need() {
        let total = Arc::default();
        let [mut first, mut second, mut third] = [(); 3].map(|()| Assembly::new(Arc::clone(&total)));
        assert!(first.account(BUDGET_BYTES).is_ok());
        assert!(second.account(BUDGET_BYTES / 2).is_err_and(|close| close.code == Code::Overloaded));
        assert!(third.account(PART_BYTES).is_ok());
        drop(first);
        assert!(second.account(BUDGET_BYTES / 2).is_ok());
    }

    #[test]
    fn the_window_follows_the_speed_of_confirmations() {
        let (mut window, start) = (Window::default(), Instant::now());
        let mut burst = |confirmed, now| (0..100).take_while(|_| window.admit(confirmed, now)).count();
        assert_eq!([0, 2, 4, 8].map(|confirmed| burst(confirmed, start)), [2, 2, 4, 8]);
        assert_eq!(burst(9, start + 2 * WINDOW), 0);
    }
}
