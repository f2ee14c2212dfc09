//! Exponential backoff with jitter, for the retries of network calls in nodes, agents and the CLI.
//!
//! The pure cores and the SDKs compute their own delays.

use std::iter;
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

/// Capped exponential backoff with jitter. Each delay is random between half and all of a span that doubles up to the
/// cap, so clients that failed together do not retry together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff(Exponential);

impl Backoff {
    /// The first delay is at most `first`, and none exceeds `longest`.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Backoff(Exponential::new(first, longest))
    }

    /// The next wait.
    pub fn next_wait(&mut self) -> Duration {
        self.next_with_jitter(rand::random())
    }

    /// The next delay, with randomness supplied by the caller: `jitter` is from 0 to 1.
    pub fn next_with_jitter(&mut self, jitter: f64) -> Duration {
        self.0.advance().mul_f64(0.5 + jitter.clamp(0.0, 1.0) / 2.0)
    }

    /// The next delay, but at least `retry_after`, which is capped at the maximum delay.
    pub fn next_at_least(&mut self, retry_after: Duration) -> Duration {
        self.next_wait().max(retry_after.min(self.0.longest()))
    }

    /// Resets the backoff after a success.
    pub fn reset(&mut self) {
        self.0.reset();
    }

    /// An endless iterator over the following delays.
    pub fn waits(mut self) -> impl Iterator<Item = Duration> + Send + 'static {
        iter::repeat_with(move || self.next_wait())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
    const MAX_BACKOFF: Duration = Duration::from_millis(100);

    #[test]
    fn waits_double_up_to_the_cap_and_can_be_reset() {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        let waits: Vec<u128> = (0..6).map(|_| backoff.next_with_jitter(1.0).as_millis()).collect();
        assert_eq!(waits, [10, 20, 40, 80, 100, 100]);
        backoff.reset();
        assert_eq!(backoff.next_with_jitter(0.0), INITIAL_BACKOFF / 2);
    }

    #[test]
    fn jitter_spreads_each_wait_over_its_upper_half() {
        for wait in Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF).waits().skip(4).take(100) {
            assert!((MAX_BACKOFF / 2..=MAX_BACKOFF).contains(&wait), "{wait:?}");
        }
    }

    #[test]
    fn a_requested_minimum_is_honored_up_to_the_cap() {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        assert_eq!(backoff.next_at_least(Duration::from_millis(50)), Duration::from_millis(50));
        assert_eq!(backoff.next_at_least(Duration::from_secs(50)), MAX_BACKOFF);
    }
}
