//! Tracks the lease of each connection to an agent. The worker starts no step of a connection whose lease has expired.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::time::ClockId;

use crate::frames::Outbox;

/// Cancelled steps have a fifth of the lease in which to end.
const MARGIN_DIVISOR: u32 = 5;

/// Linux's monotonic clock stops while the machine is suspended.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

/// The time since the machine has started. Without a clock, every lease counts as expired.
pub(crate) fn now() -> Duration {
    CLOCK.now().map_or(Duration::MAX, Duration::from)
}

pub(crate) struct Lease {
    /// `None` on an embedded cluster, where it lasts as long as the connection.
    pub(crate) length: Option<Duration>,
    state: Mutex<State>,
}

struct State {
    /// When the last request was sent that the agent has answered.
    contact: Duration,
    has_ended: bool,
    /// The attempts that the connection has begun or reclaimed, and whose code has not ended.
    running: usize,
}

impl Lease {
    pub(crate) fn new(length_ms: u64, requested: Duration) -> Self {
        let length = (length_ms > 0).then(|| Duration::from_millis(length_ms));
        Lease { length, state: Mutex::new(State { contact: requested, has_ended: false, running: 0 }) }
    }

    /// The time until shortly before `limit` has passed without contact.
    pub(crate) fn time_left(&self, limit: Duration) -> Duration {
        let margin = self.length.unwrap_or_default() / MARGIN_DIVISOR;
        self.state().contact.saturating_add(limit.saturating_sub(margin)).saturating_sub(now())
    }

    /// Ends the lease if its time has passed, as it has when a frozen process continues.
    pub(crate) fn is_valid(&self) -> bool {
        if self.length.is_some_and(|length| self.time_left(length).is_zero()) {
            self.end();
        }
        !self.state().has_ended
    }

    /// Applies the answer to a renewal that was sent at this time.
    pub(crate) fn extend(&self, requested: Duration) {
        self.state().contact = requested;
    }

    pub(crate) fn end(&self) {
        let mut state = self.state();
        if !std::mem::replace(&mut state.has_ended, true) && self.length.is_none() {
            state.contact = now();
        }
    }

    /// Whether no step of this connection runs, now or later.
    pub(crate) fn is_settled(&self) -> bool {
        let state = self.state();
        state.has_ended && state.running == 0
    }

    pub(super) fn add_attempt(&self) {
        self.state().running += 1;
    }

    pub(super) fn remove_attempt(&self) {
        self.state().running -= 1;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Those of one worker.
#[derive(Default)]
pub(crate) struct Connections(Mutex<Vec<(Arc<Lease>, Outbox)>>);

impl Connections {
    pub(crate) fn add(&self, lease: Arc<Lease>, outbox: Outbox) {
        self.pruned().push((lease, outbox));
    }

    pub(crate) fn open(&self) -> Vec<(Arc<Lease>, Outbox)> {
        self.pruned().clone()
    }

    fn pruned(&self) -> MutexGuard<'_, Vec<(Arc<Lease>, Outbox)>> {
        let mut connections = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        connections.retain(|(lease, _)| lease.is_valid());
        connections
    }
}
