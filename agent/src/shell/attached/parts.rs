//! Transfers an attached worker's large frames in parts, so that they neither delay the renewals of its lease nor exhaust the agent's
//! memory.
//!
//! A step outcome, output or result above 4 MiB is in transit until the blob store has it. No value counts against a
//! limit for more than 30 s. Messages and checkpoints count only until they have arrived, and then against their
//! session's limits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rekindle_model::limits;
use rekindle_net::attachment::{Close, Code};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

pub(super) const PART_BYTES: usize = 64 << 10;
/// With one more frame of the largest size, and one value on its way to a worker, the total stays below 1 GiB.
const BUDGET_BYTES: usize = 384 << 20;
/// A renewal waits about this long behind parts, however much the network buffers.
const WINDOW: Duration = Duration::from_millis(500);
const MIN_WINDOW_PARTS: u64 = 2;

/// The memory for frames that are incomplete, or wait for an engine or the blob store. All connections share it.
#[derive(Clone)]
pub(super) struct Budget {
    bytes: Arc<Semaphore>,
    /// One connection at a time may exceed the budget, or incomplete frames could fill it and wait for each other.
    exemption: Arc<Semaphore>,
}

impl Budget {
    pub(super) fn new() -> Self {
        Budget { bytes: Arc::new(Semaphore::new(BUDGET_BYTES)), exemption: Arc::new(Semaphore::new(1)) }
    }
}

/// The incomplete frame of one connection.
pub(super) struct Assembly {
    parts: BytesMut,
    budget: Budget,
    share: Option<OwnedSemaphorePermit>,
    exemption: Option<OwnedSemaphorePermit>,
    /// The bytes that the share or the exemption had to cover before the last read.
    reserved_bytes: usize,
}

impl Assembly {
    pub(super) fn new(budget: Budget) -> Self {
        Assembly { parts: BytesMut::new(), budget, share: None, exemption: None, reserved_bytes: 0 }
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

    /// Waits until the budget covers the parts and these unparsed bytes. Small frames never wait.
    pub(super) async fn reserve(&mut self, unparsed: usize) {
        self.reserved_bytes = self.needed_bytes(unparsed);
        let missing = self.reserved_bytes.saturating_sub(self.held_bytes());
        if missing == 0 || self.exemption.is_some() {
            return;
        }
        let Budget { bytes, exemption } = self.budget.clone();
        // The semaphores are never closed.
        tokio::select! {
            biased;
            Ok(more) = bytes.acquire_many_owned(missing.try_into().unwrap_or(u32::MAX)) => match &mut self.share {
                Some(share) => share.merge(more),
                None => self.share = Some(more),
            },
            exemption = exemption.acquire_owned() => self.exemption = exemption.ok(),
        }
    }

    /// Takes out the permits of the frames that have become complete.
    pub(super) fn release(&mut self, unparsed: usize) -> Vec<OwnedSemaphorePermit> {
        // The beginning of the next frame may have arrived with them.
        let is_past_frame = self.needed_bytes(unparsed) < self.reserved_bytes;
        let surplus = self.held_bytes().checked_sub(self.needed_bytes(unparsed));
        let Some(surplus) = surplus.or(is_past_frame.then_some(0)) else { return Vec::new() };
        let surplus = self.share.as_mut().filter(|_| surplus > 0).and_then(|share| share.split(surplus));
        surplus.into_iter().chain(self.exemption.take()).collect()
    }

    fn needed_bytes(&self, unparsed: usize) -> usize {
        (self.parts.len() + unparsed).saturating_sub(PART_BYTES)
    }

    fn held_bytes(&self) -> usize {
        self.share.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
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
    use futures::FutureExt;

    use super::*;

    #[test]
    fn large_frames_take_turns_beyond_a_budget_that_small_frames_do_not_need() {
        let budget = Budget::new();
        let [mut first, mut second, mut third] = [(); 3].map(|()| Assembly::new(budget.clone()));
        let is_read = |assembly: &mut Assembly, bytes| assembly.reserve(bytes).now_or_never().is_some();
        assert!(is_read(&mut first, BUDGET_BYTES));
        assert!(is_read(&mut second, BUDGET_BYTES / 2) && is_read(&mut second, BUDGET_BYTES));
        assert!(is_read(&mut third, PART_BYTES) && !is_read(&mut third, BUDGET_BYTES / 2));
        let queued = second.release(0);
        assert!(!is_read(&mut third, BUDGET_BYTES / 2), "no engine has taken the frame");
        drop(queued);
        assert!(is_read(&mut third, BUDGET_BYTES / 2) && !is_read(&mut second, BUDGET_BYTES / 2));
        drop(first.release(0));
        assert!(is_read(&mut second, BUDGET_BYTES / 2));
    }

    #[test]
    fn the_window_follows_the_speed_of_confirmations() {
        let (mut window, start) = (Window::default(), Instant::now());
        let mut burst = |confirmed, now| (0..100).take_while(|_| window.admit(confirmed, now)).count();
        assert_eq!([0, 2, 4, 8].map(|confirmed| burst(confirmed, start)), [2, 2, 4, 8]);
        assert_eq!(burst(9, start + 2 * WINDOW), 0);
    }
}
