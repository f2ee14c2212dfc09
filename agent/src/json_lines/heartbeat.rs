//! Detects a stalled worker: one that is not waiting for the agent but writes nothing.
//!
//! It counts ticks instead of time, because the adapter is frozen together with its worker while the agent has no lease.

use std::time::Duration;

use rekindle_launch::json_lines::Stall;
use rekindle_wire::json_lines::WorkerLine;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

const TICKS_PER_TIMEOUT: u32 = 10;
/// A starting worker has this many timeouts for its first heartbeat.
const START_TIMEOUTS: u32 = 10;

pub(super) struct Heartbeat {
    stall: Stall,
    ticks: Interval,
    ticks_left: u32,
}

impl Heartbeat {
    pub(super) fn new(stall: Stall) -> Self {
        let period = (Duration::from_millis(stall.timeout_ms) / TICKS_PER_TIMEOUT).max(Duration::from_millis(1));
        let mut ticks = interval_at(Instant::now(), period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Heartbeat { stall, ticks, ticks_left: START_TIMEOUTS * TICKS_PER_TIMEOUT }
    }

    /// Records the lines that the worker has written to standard output, and whether it has written to standard error.
    pub(super) fn note(&mut self, lines: &[(WorkerLine, usize)], has_logged: bool) {
        let is_beat =
            |(line, _): &(WorkerLine, usize)| self.stall.alive_by_log || !matches!(line, WorkerLine::Log { .. });
        if lines.iter().any(is_beat) || (has_logged && self.stall.alive_by_log) {
            self.ticks_left = TICKS_PER_TIMEOUT;
        }
    }

    /// Waits for one tick. If the time is up, returns the end of the sentence "the worker …". Cancel-safe.
    pub(super) async fn tick(&mut self) -> Result<(), String> {
        self.ticks.tick().await;
        self.ticks_left = self.ticks_left.checked_sub(1).ok_or_else(|| {
            let timeout = humantime::format_duration(Duration::from_millis(self.stall.timeout_ms));
            format!("was killed because it could act but was silent for {timeout} (`stall_timeout`)")
        })?;
        Ok(())
    }
}
