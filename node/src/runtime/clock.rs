//! Provides the clocks from which the leader takes the timestamps of Raft log entries.
//!
//! Invariants
//! * entry time, which drives budgets and request expiry, advances by the time elapsed on the leader's monotonic clock
//!   since the last entry;
//! * the wall clock of the node that proposes a cluster's first entry only sets the origin.
//!
//! Applications need real time, which `membership/clock_sync.rs` derives from entry time.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rekindle_model::ids::EntryTime;

/// A machine's wall clock and monotonic clock.
pub trait Clock: Send + Sync + 'static {
    /// The wall clock. It may jump or be years off, so it counts only if a majority of the nodes confirms it.
    fn now(&self) -> EntryTime;

    /// Monotonic time since a fixed, arbitrary origin.
    fn elapsed(&self) -> Duration;
}

/// The machine's clocks.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    origin: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        SystemClock { origin: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> EntryTime {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        EntryTime(millis(since))
    }

    fn elapsed(&self) -> Duration {
        self.origin.elapsed()
    }
}

/// This node's estimate of the cluster's time, from the entries that it has applied.
///
/// Every node keeps one, so that time advances while there is no leader, and is available when this node becomes
/// leader.
#[derive(Default)]
pub(crate) struct ClusterTime {
    anchor: Mutex<Option<Anchor>>,
}

/// An entry's timestamp, and when it was applied here. The anchor that yields the latest time is kept, since a delayed
/// entry would set the clock back.
#[derive(Clone, Copy)]
struct Anchor {
    time: EntryTime,
    at: Duration,
    /// The time is from this node's wall clock, because no entry was applied yet.
    is_guess: bool,
}

impl Anchor {
    fn after(self, elapsed: Duration) -> EntryTime {
        EntryTime(self.time.0.saturating_add(millis(elapsed.saturating_sub(self.at))))
    }
}

impl ClusterTime {
    /// Records that an entry with timestamp `time` was applied.
    pub(crate) fn applied(&self, time: EntryTime, clock: &dyn Clock) {
        let at = clock.elapsed();
        let mut anchor = self.anchor.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = anchor.filter(|anchor| anchor.after(at) >= time && !(anchor.is_guess && anchor.time > time));
        *anchor = Some(kept.map_or(Anchor { time, at, is_guess: false }, |kept| Anchor { is_guess: false, ..kept }));
    }

    /// The time of an entry that is proposed now.
    pub(crate) fn now(&self, clock: &dyn Clock) -> EntryTime {
        let at = clock.elapsed();
        let mut anchor = self.anchor.lock().unwrap_or_else(PoisonError::into_inner);
        anchor.get_or_insert_with(|| Anchor { time: clock.now(), at, is_guess: true }).after(at)
    }
}

/// `later - earlier` in milliseconds.
pub(crate) fn difference_ms(later: EntryTime, earlier: EntryTime) -> i64 {
    later.0.wrapping_sub(earlier.0).cast_signed()
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEARS: u64 = 10 * 366 * 24 * 3600 * 1000;
    const NOW: u64 = 50 * 365 * 24 * 3600 * 1000;

    /// A clock that the test sets.
    #[derive(Default)]
    struct FakeClock(Mutex<(u64, u64)>);

    impl FakeClock {
        fn set(&self, wall: u64, elapsed: u64) {
            *self.0.lock().expect("no panic") = (wall, elapsed);
        }
    }

    impl Clock for FakeClock {
        fn now(&self) -> EntryTime {
            EntryTime(self.0.lock().expect("no panic").0)
        }

        fn elapsed(&self) -> Duration {
            Duration::from_millis(self.0.lock().expect("no panic").1)
        }
    }

    #[test]
    fn time_advances_monotonically_regardless_of_the_wall_clock() {
        let (clock, time) = (FakeClock::default(), ClusterTime::default());
        clock.set(NOW, 0);
        assert_eq!(time.now(&clock), EntryTime(NOW), "the first entry says where time begins");
        for (passed, wall) in [(10, NOW + YEARS), (20, NOW - YEARS), (30, 0), (40, u64::MAX), (50, NOW)] {
            clock.set(wall, passed);
            assert_eq!(time.now(&clock), EntryTime(NOW + passed));
        }
    }

    #[test]
    fn a_new_leader_continues_from_the_previous_leaders_time() {
        let (clock, time) = (FakeClock::default(), ClusterTime::default());
        for (at, applied) in [(7, NOW), (107, NOW + 100)] {
            clock.set(NOW - YEARS, at);
            time.applied(EntryTime(applied), &clock);
        }
        clock.set(NOW - YEARS, 1_107);
        assert_eq!(time.now(&clock), EntryTime(NOW + 1_100), "nobody led for a second, which counts");
    }

    #[test]
    fn a_delayed_entry_does_not_set_time_back() {
        let (clock, time) = (FakeClock::default(), ClusterTime::default());
        clock.set(0, 1_000);
        time.applied(EntryTime(NOW), &clock);
        // Applied a second after it was proposed.
        clock.set(0, 2_100);
        time.applied(EntryTime(NOW + 100), &clock);
        assert_eq!(time.now(&clock), EntryTime(NOW + 1_100));
        // An entry with a shorter delay than the first moves the estimate forward.
        clock.set(0, 2_200);
        time.applied(EntryTime(NOW + 1_250), &clock);
        assert_eq!(time.now(&clock), EntryTime(NOW + 1_250));
    }

    #[test]
    fn a_wall_clock_that_was_read_before_the_first_entry_does_not_count() {
        let (clock, time) = (FakeClock::default(), ClusterTime::default());
        clock.set(NOW + YEARS, 0);
        time.now(&clock);
        time.applied(EntryTime(NOW), &clock);
        assert_eq!(time.now(&clock), EntryTime(NOW));
    }

    /// An earlier release may have left such a log, if its leader's clock was years ahead.
    #[test]
    fn a_log_from_the_future_does_not_stop_time() {
        let (clock, time) = (FakeClock::default(), ClusterTime::default());
        clock.set(NOW, 0);
        time.applied(EntryTime(NOW + YEARS), &clock);
        clock.set(NOW, 5);
        assert_eq!(time.now(&clock), EntryTime(NOW + YEARS + 5));
    }
}
