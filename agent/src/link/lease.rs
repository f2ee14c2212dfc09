//! The agent's side of its lease.
//!
//! A lease runs from when the message was sent that asked for it, so this side never believes it longer than the leader
//! does. Workers are stopped a little before its end. Whether it is over then only the cluster can tell: it may not have ended
//! it, because nobody would have been helped.

use std::collections::VecDeque;
use std::time::Duration;

use rekindle_keeper::messages::since_boot;
use rekindle_os::load::Load;
use tokio::time::Instant;

/// A leader that leaves a renewal unanswered for so long is left: another one leads by then, if one can.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(360);
/// Whoever depends on the leader asks one that has said nothing for so long: by the next renewal another one would have led for long.
const LEADER_PROBE_DELAY: Duration = Duration::from_millis(180);
/// Workers are stopped when `ttl / MARGIN_DIVISOR` of the lease is left, because stopping them takes time.
const MARGIN_DIVISOR: u32 = 5;

/// When something was, also on the clock that goes on while the machine is suspended: an answer may be read long after it came.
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
    /// When the last request was sent that was granted.
    since: Option<Moment>,
    /// Unanswered requests of this stream and when they were sent, oldest first.
    asked: VecDeque<(u64, Moment)>,
    last_number: u64,
    renew_at: Option<Instant>,
    /// When the last message arrived on this stream.
    last_received: Option<Instant>,
    /// Of this host. Under overload a late answer says nothing about the leader, and reconnecting adds work.
    pub(crate) load: Load,
}

impl Lease {
    /// A new stream; its `hello`, number 0, was sent then. It is the caller's to wait for the answer to it.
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

    /// Whether this stream's leader has granted the lease.
    pub(crate) fn is_granted(&self) -> bool {
        self.asked.front().is_none_or(|(number, _)| *number > 0)
    }

    /// A renewal is sent now; gives its number.
    pub(crate) fn renew(&mut self, now: Moment) -> u64 {
        self.last_number += 1;
        self.asked.push_back((self.last_number, now));
        self.renew_at = Some(now.at + self.ttl / 3);
        self.last_number
    }

    /// When to ask for it again. Who runs sessions asks sooner, to know that the leader is still there.
    pub(crate) fn renew_at(&self, runs_sessions: bool) -> Option<Instant> {
        let probe_at = self
            .last_received
            .filter(|_| runs_sessions && self.asked.is_empty())
            .map(|last_received| last_received + LEADER_PROBE_DELAY * self.load.slowdown());
        self.renew_at.map(|at| probe_at.map_or(at, |probe_at| probe_at.min(at)))
    }

    /// When workers have to be stopped.
    pub(crate) fn lapses_at(&self) -> Option<Instant> {
        self.since.map(|since| since.at + self.usable_ttl())
    }

    /// The same as the time since the machine started.
    pub(crate) fn lapses_since_boot(&self) -> Option<Duration> {
        self.since.map(|since| since.since_boot.saturating_add(self.usable_ttl()))
    }

    fn usable_ttl(&self) -> Duration {
        self.ttl.saturating_sub(self.ttl / MARGIN_DIVISOR)
    }

    /// When the leader counts as hanging.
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

    /// So long after the start, on a machine that was not suspended.
    fn moment(start: Instant, after: Duration) -> Moment {
        Moment { at: start + after, since_boot: 100 * SECOND + after }
    }

    #[test]
    fn the_lease_runs_from_when_it_was_asked_for() {
        let start = Instant::now();
        let mut lease = Lease::default();
        assert_eq!(lease.lapses_at(), None);
        lease.attached(moment(start, Duration::ZERO));
        assert!(!lease.is_granted());
        lease.granted(0, 10_000, start + SECOND);
        assert!(lease.is_granted());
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
    fn answers_out_of_place_do_not_extend_it() {
        let start = Instant::now();
        let mut lease = Lease::default();
        lease.attached(moment(start, Duration::ZERO));
        lease.granted(0, 10_000, start);
        lease.renew(moment(start, 2 * SECOND));
        // The stream breaks; the answer to its renewal says nothing on the next one.
        lease.attached(moment(start, 3 * SECOND));
        lease.granted(1, 10_000, start + 4 * SECOND);
        assert_eq!(lease.lapses_at(), Some(start + 8 * SECOND));
        assert!(!lease.is_granted());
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
        // The answer lay here for an hour that one of the clocks has not noticed.
        lease.granted(1, 10_000, start + 2 * SECOND);
        assert_eq!(lease.lapses_since_boot(), Some(109 * SECOND));
    }

    #[test]
    fn who_runs_sessions_leaves_a_silent_leader_however_long_the_lease_is() {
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
    fn a_leader_that_says_other_things_does_not_hang() {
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
