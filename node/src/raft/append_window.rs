//! Limits the bytes that a follower has read from one stream of appends and not yet answered.
//!
//! openraft limits only the number of those requests, to 64. A follower holds each entry three times until it is on disk, so one that
//! catches up on large entries faster than its disk writes them would take hundreds of megabytes.

use std::collections::VecDeque;

use tokio::sync::watch;

/// The size of one batch of the log's writer.
const WINDOW_BYTES: usize = 8 << 20;

/// The sizes of the unanswered requests, oldest first. Clones share them.
#[derive(Clone, Default)]
pub(super) struct AppendWindow(watch::Sender<VecDeque<usize>>);

impl AppendWindow {
    /// Waits until the window is not full. The request itself may have any size.
    pub(super) async fn admit(&self, bytes: usize) {
        let has_space = |sizes: &VecDeque<usize>| sizes.iter().sum::<usize>() < WINDOW_BYTES;
        // The wait fails only without a sender, and this is one.
        drop(self.0.subscribe().wait_for(has_space).await);
        self.0.send_modify(|sizes| sizes.push_back(bytes));
    }

    /// Records the answer to the oldest request.
    pub(super) fn release(&self) {
        self.0.send_modify(|sizes| _ = sizes.pop_front());
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_request_waits_until_enough_earlier_bytes_are_answered() {
        let window = AppendWindow::default();
        window.admit(1).await;
        window.admit(4 * WINDOW_BYTES).await;
        let mut next = pin!(window.admit(1));
        window.release();
        assert!(next.as_mut().now_or_never().is_none());
        window.release();
        assert!(next.now_or_never().is_some());
    }
}
