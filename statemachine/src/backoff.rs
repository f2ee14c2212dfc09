//! Exponential backoff without a clock or randomness. `rekindle_net::backoff` adds jitter to it.

use std::time::Duration;

/// A duration that doubles with each use, up to a cap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exponential {
    first: Duration,
    longest: Duration,
    current: Duration,
}

impl Exponential {
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Exponential { first, longest, current: first }
    }

    pub fn current(&self) -> Duration {
        self.current
    }

    pub fn longest(&self) -> Duration {
        self.longest
    }

    /// Returns the current duration, and doubles it.
    pub fn advance(&mut self) -> Duration {
        let next = self.current.saturating_mul(2).min(self.longest);
        std::mem::replace(&mut self.current, next)
    }

    /// Whether it has grown since the last reset.
    pub fn has_grown(&self) -> bool {
        self.current > self.first
    }

    pub fn reset(&mut self) {
        self.current = self.first;
    }
}
