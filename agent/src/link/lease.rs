//! Tracks the agent's lease, without which it may run no worker.
//!
//! A lease counts from when its request was sent, so it always ends here no later than on the leader. Workers are
//! frozen shortly before that. Only the cluster knows whether the lease has really ended: the leader does not expire it
//! if that would help no session.

use std::collections::VecDeque;
use std::time::Duration;

use rekindle_keeper::messages::since_boot;
use rekindle_os::load::Load;
use tokio::time::Instant;

/// A leader that leaves a renewal unanswered for this long is abandoned; by then another has been elected, if possible.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(360);
/// An agent that runs sessions probes a leader that has been silent for this long. Waiting for the next renewal would
/// notice a new leader far too late.
const LEADER_PROBE_DELAY: Duration = Duration::from_millis(180);
/// Workers are stopped when `ttl / MARGIN_DIVISOR` of the lease is left, because stopping them takes time.
const MARGIN_DIVISOR: u32 = 5;

/// An instant on both the monotonic clock and the boot clock, which also runs during suspend. A response may be read
/// long after it arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    pub(crate) at: Instant,
    pub(crate) since_boot: Duration,
}

impl Moment {
    pub(crate) fn now() -> Self {
        Moment { at: Instant::now(), since_boot: since_boot() }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Lease {
    ttl: Duration,
    /// When the last granted request was sent.
    since: Option<Moment>,
    /// Unanswered requests of this stream and when they were sent, oldest first.
    asked: VecDeque<(u64, Moment)>,
    last_number: u64,
    renew_at: Option<Instant>,
    /// When the last message arrived on this stream.
    last_received: Option<Instant>,
    /// This host's load. Under overload, a late response does not show that the leader has failed, and reconnecting adds work.
    pub(crate) load: Load,
}

impl Lease {
    /// Records a new stream, whose `hello` (request 0) was sent at `hello_at`. The caller times out the response to it.
    pub(crate) fn attached(&mut self, hello_at: Moment) {
        self.asked = VecDeque::from([(0, hello_at)]);
        self.last_number = 0;
        (self.renew_at, self.last_received) = (None, None);
    }

    /// The leader granted the request of that number.
    pub(crate) fn granted(&mut self, number: u64, ttl_ms: u64, now: Instant) {
        let Some(&(_, sent)) = self.asked.iter().find(|(asked, _)| *asked == number) else { return };
        self.asked.retain(|(asked, _)| *asked > number);
        self.ttl = Duration::from_millis(ttl_ms);
        self.since = self.since.max(Some(sent));
        self.renew_at = Some(now + self.ttl / 3);
    }

    /// Records a message from the leader, which shows that it is responsive.
    pub(crate) fn on_message(&mut self, now: Instant) {
        self.last_received = Some(now);
    }

    /// Records that a renewal is sent now, and returns its number.
    pub(crate) fn renew(&mut self, now: Moment) -> u64 {
        self.last_number += 1;
        self.asked.push_back((self.last_number, now));
        self.renew_at = Some(now.at + self.ttl / 3);
        self.last_number
    }

    /// When to send the next renewal. An agent that runs sessions sends it sooner, to detect a failed leader.
    pub(crate) fn renew_at(&self, runs_sessions: bool) -> Option<Instant> {
        let probe_at = self
            .last_received
            .filter(|_| runs_sessions && self.asked.is_empty())
            .map(|last_received| last_received + LEADER_PROBE_DELAY * self.load.slowdown());
        self.renew_at.map(|at| probe_at.map_or(at, |probe_at| probe_at.min(at)))
    }

    /// When workers must be frozen.
    pub(crate) fn lapses_at(&self) -> Option<Instant> {
        self.since.map(|since| since.at + self.usable_ttl())
    }

    /// The same instant, as time since boot.
    pub(crate) fn lapses_since_boot(&self) -> Option<Duration> {
        self.since.map(|since| since.since_boot.saturating_add(self.usable_ttl()))
    }

    fn usable_ttl(&self) -> Duration {
        self.ttl.saturating_sub(self.ttl / MARGIN_DIVISOR)
    }

    /// When the leader counts as unresponsive.
    pub(crate) fn overdue_at(&self) -> Option<Instant> {
        let (_, sent) = self.asked.front().filter(|(number, _)| *number > 0)?;
        Some(
            self.last_received.map_or(sent.at, |last_received| last_received.max(sent.at))
                + RENEWAL_TIMEOUT * self.load.slowdown(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The moment `after` the start, on a machine that was not suspended.
    fn moment(start: Instant, after: Duration) -> Moment {
        Moment { at: start + after, since_boot: 100 * SECOND + after }
    }

    #[test]
    fn the_lease_runs_from_when_it_was_requested() {
        let start = Instant::now();
        let mut lease = Lease::default();
        assert_eq!(lease.lapses_at(), None);
        lease.attached(moment(start, Duration::ZERO));
        lease.granted(0, 10_000, start + SECOND);
        assert_eq!(lease.lapses_at(), Some(start + 8 * SECOND));
        assert_eq!(lease.renew(moment(start, 4 * SECOND)), 1);
        assert_eq!(lease.renew(moment(start, 5 * SECOND)), 2);
        assert_eq!(lease.overdue_at(), Some(start + 4 * SECOND + RENEWAL_TIMEOUT));
        lease.granted(1, 10_000, start + 6 * SECOND);
        assert_eq!(lease.lapses_at(), Some(start + 12 * SECOND));
        assert_eq!(lease.overdue_at(), Some(start + 5 * SECOND + RENEWAL_TIMEOUT));
        lease.granted(2, 10_000, start + 7 * SECOND);
        assert_eq!(lease.overdue_at(), None);
    }

    #[test]
    fn unmatched_grants_do_not_extend_the_lease() {
        let start = Instant::now();
        let mut lease = Lease::default();
        lease.attached(moment(start, Duration::ZERO));
        lease.granted(0, 10_000, start);
        lease.renew(moment(start, 2 * SECOND));
        // The stream breaks; a grant for its renewal is ignored on the next stream.
        lease.attached(moment(start, 3 * SECOND));
        lease.granted(1, 10_000, start + 4 * SECOND);
        assert_eq!(lease.lapses_at(), Some(start + 8 * SECOND));
        lease.granted(0, 10_000, start + 4 * SECOND);
        lease.granted(0, 10_000, start + 8 * SECOND);
        assert_eq!(lease.lapses_at(), Some(start + 11 * SECOND));
    }

    #[test]
    fn time_in_which_the_machine_was_suspended_counts() {
        let start = Instant::now();
        let mut lease = Lease::default();
        lease.attached(moment(start, Duration::ZERO));
        lease.granted(0, 10_000, start);
        lease.renew(moment(start, SECOND));
        // The grant was read an hour late, during a suspend that the monotonic clock did not count.
        lease.granted(1, 10_000, start + 2 * SECOND);
        assert_eq!(lease.lapses_since_boot(), Some(109 * SECOND));
    }

    #[test]
    fn an_agent_with_sessions_abandons_a_silent_leader_however_long_the_lease_is() {
        let start = Instant::now();
        let mut lease = Lease::default();
        lease.attached(moment(start, Duration::ZERO));
        lease.on_message(start);
        lease.granted(0, 30_000, start);
        assert_eq!(
            (lease.renew_at(false), lease.renew_at(true)),
            (Some(start + 10 * SECOND), Some(start + LEADER_PROBE_DELAY))
        );
        lease.renew(moment(start, LEADER_PROBE_DELAY));
        assert_eq!(lease.renew_at(true), Some(start + LEADER_PROBE_DELAY + 10 * SECOND), "one question is enough");
        assert_eq!(lease.overdue_at(), Some(start + LEADER_PROBE_DELAY + RENEWAL_TIMEOUT));
    }

    #[test]
    fn a_leader_that_sends_other_messages_is_not_unresponsive() {
        let start = Instant::now();
        let mut lease = Lease::default();
        lease.attached(moment(start, Duration::ZERO));
        lease.granted(0, 10_000, start);
        lease.renew(moment(start, SECOND));
        lease.on_message(start + 3 * SECOND);
        assert_eq!(lease.overdue_at(), Some(start + 3 * SECOND + RENEWAL_TIMEOUT));
    }

    #[test]
    fn an_overloaded_agent_probes_less_often_and_waits_longer_but_stops_its_workers_on_time() {
        let start = Instant::now();
        let mut lease = Lease { load: Load(30), ..Lease::default() };
        lease.attached(moment(start, Duration::ZERO));
        lease.on_message(start);
        lease.granted(0, 3_000, start);
        assert_eq!(lease.renew_at(true), Some(start + SECOND));
        lease.renew(moment(start, SECOND));
        assert_eq!(lease.overdue_at(), Some(start + SECOND + 10 * RENEWAL_TIMEOUT));
        assert_eq!(lease.lapses_at(), Some(start + 12 * SECOND / 5));
    }
}
