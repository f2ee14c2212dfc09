//! The heartbeats of an attempt.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_millis(100);

/// The first report is sent at once, and then the latest one per interval.
#[derive(Default)]
pub(crate) struct Pulse {
    state: Mutex<State>,
    delayed: Notify,
}

#[derive(Default)]
struct State {
    progress: Option<String>,
    is_unsent: bool,
    sent_at: Option<Instant>,
    last_beat: Option<Instant>,
    is_silent: bool,
}

impl Pulse {
    /// `progress` is that of an earlier attempt.
    pub(super) fn new(progress: Option<String>) -> Self {
        Pulse { state: Mutex::new(State { progress, ..State::default() }), delayed: Notify::new() }
    }

    pub(crate) fn progress(&self) -> Option<String> {
        self.state().progress.clone()
    }

    /// Returns whether the progress may be sent now. Without one, the last one stays.
    pub(crate) fn beat(&self, progress: Option<String>) -> bool {
        let mut state = self.state();
        state.last_beat = Some(Instant::now());
        if progress.is_some() && progress != state.progress {
            (state.progress, state.is_unsent) = (progress, true);
        }
        let is_due = state.sent_at.is_none_or(|at| at.elapsed() >= INTERVAL);
        if state.is_unsent && !is_due {
            self.delayed.notify_one();
        }
        is_due
    }

    /// Holds the lock, so that the reports of several threads keep their order.
    pub(super) fn flush(&self, send: impl FnOnce(String)) {
        let mut state = self.state();
        if std::mem::take(&mut state.is_unsent) {
            state.sent_at = Some(Instant::now());
            send(state.progress.clone().unwrap_or_default());
        }
    }

    /// Calls `flush` for the reports that have to wait. It never returns.
    pub(super) async fn pace<T>(&self, flush: impl Fn()) -> T {
        loop {
            self.delayed.notified().await;
            sleep(INTERVAL).await;
            flush();
        }
    }

    /// Returns once there was no heartbeat for `limit`.
    pub(super) async fn silence(&self, limit: Option<Duration>) {
        let Some(limit) = limit else { return std::future::pending().await };
        let mut left = limit;
        while !left.is_zero() {
            sleep(left).await;
            left = self.state().last_beat.map_or(Duration::ZERO, |at| limit.saturating_sub(at.elapsed()));
        }
        self.state().is_silent = true;
    }

    pub(super) fn is_silent(&self) -> bool {
        self.state().is_silent
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
