//! Tracks whether the leader has checked the apps' clock against real time since its election or the last jump of its own clock, so that no
//! timer starts on a wrong clock.
//!
//! Commands of applications wait for that. A timer that began on a clock that is behind would fire early once the clock is corrected.

use std::sync::Arc;

use rekindle_model::ids::EntryTime;
use tokio::sync::{Notify, watch};

use crate::runtime::clock::{Clock, difference_ms, millis};

/// If the wall clock moves this much against the monotonic clock, the machine was suspended or its clock was set.
const JUMP_MS: u64 = 250;

/// The circumstances in which a check began. It is valid while they last.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    term: u64,
    /// The wall clock minus the monotonic clock.
    skew_ms: i64,
}

pub(crate) struct ClockCheck {
    clock: Arc<dyn Clock>,
    last: watch::Sender<Option<Stamp>>,
    demand: Notify,
}

impl ClockCheck {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        ClockCheck { clock, last: watch::Sender::new(None), demand: Notify::new() }
    }

    pub(crate) fn begin(&self, term: u64) -> Stamp {
        Stamp { term, skew_ms: difference_ms(self.clock.now(), EntryTime(millis(self.clock.elapsed()))) }
    }

    pub(crate) fn complete(&self, stamp: Stamp) {
        self.last.send_replace(Some(stamp));
    }

    pub(crate) fn is_valid(&self, term: u64) -> bool {
        let last = *self.last.borrow();
        last.is_some_and(|last| last.term == term && last.skew_ms.abs_diff(self.begin(term).skew_ms) < JUMP_MS)
    }

    /// Changes whenever a check completes.
    pub(crate) fn completions(&self) -> watch::Receiver<Option<Stamp>> {
        self.last.subscribe()
    }

    /// Requests checks until one is valid.
    pub(crate) async fn wait(&self, term: u64) {
        let mut completions = self.completions();
        while !self.is_valid(term) {
            self.demand.notify_one();
            // The sender lives as long as `self`.
            let _ = completions.changed().await;
        }
    }

    /// Returns when a check is requested.
    pub(crate) async fn requested(&self) {
        self.demand.notified().await;
    }
}
