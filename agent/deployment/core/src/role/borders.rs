//! Decides at which loop heads (*borders*) a role checkpoints. All roles choose the same ones without coordination.
//!
//! Borders are numbered: a role counts those that it passes, each message carries its sender's number, and a receiver that is
//! behind takes it over first. So the number says of a border which one it is, also for roles that skip iterations (the
//! index-based checkpoints of Briatico, Ciuffoletti and Simoncini, 1984). Roles save where a multiple of a common step is
//! reached or jumped over, and so at a border that somebody asks for.
//!
//! A role that has no state to save reports now and then how far it got. It takes every second, fourth, eighth… of those
//! borders as it gets faster, so that what it reports is a place at which others saved too.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use super::monitor::Monitor;

/// Minimum interval between the progress reports of a role without state.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Such a role reports earlier after this many events.
const EARLY_REPORT_EVENTS: u64 = 16_384;
/// It also reports earlier when this many bytes of messages are retained for it.
const EARLY_REPORT_BYTES: usize = 8 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Borders {
    /// Roles save at multiples of this.
    every: u64,
    /// The last border that was decided on.
    decided: u64,
    /// The border at or after which the role saved its state last.
    saved: u64,
    /// Of a role without state: how many of the multiples it passes over, as a power of two.
    shift: u32,
    /// When it reported last, and where it stood.
    reported: (Instant, u64),
    /// Everybody saves at this border too, or at the next one that they pass.
    asked: u64,
    /// A role without state reports at all of the multiples: others wait for that.
    all: bool,
    /// While a role is near a limit, all roles also save at multiples of this.
    extra: Option<NonZeroU64>,
}

impl Borders {
    /// For a role that goes on after border `passed` and `position` events.
    pub(crate) fn new(every: u64, passed: u64, position: u64, now: Instant) -> Self {
        Borders {
            every: every.max(1),
            decided: passed,
            saved: passed,
            shift: 0,
            reported: (now, position),
            asked: 0,
            all: false,
            extra: None,
        }
    }

    /// Whether others wait for the reports of a role without state.
    pub(crate) fn report_all(&mut self, all: bool) {
        self.all = all;
    }

    /// Somebody wants all roles to save at this border.
    pub(crate) fn ask(&mut self, border: u64) {
        self.asked = self.asked.max(border);
    }

    /// Sets the additional checkpoint interval that applies while a role is near a limit.
    pub(crate) fn save_every(&mut self, extra: Option<NonZeroU64>) {
        self.extra = extra;
    }

    /// Whether the state is to be saved at border `number`. Asked again for the same border, the answer is no.
    pub(crate) fn saves_at(&mut self, number: u64) -> bool {
        let before = self.decide(number);
        self.is_asked(before, number) || number / self.every > before / self.every
    }

    /// Whether a role without state, which has done `position` events and for which `bytes` are kept, reports at border
    /// `number`.
    pub(crate) fn reports_at(&mut self, number: u64, position: u64, bytes: usize, now: Instant) -> bool {
        let before = self.decide(number);
        if self.is_asked(before, number) || (self.all && number / self.every > before / self.every) {
            return true;
        }
        let (last, done) = self.reported;
        let waited = now.saturating_duration_since(last);
        // The longer the last report is ago, the more borders will do.
        let eased =
            u32::try_from(waited.as_millis() / MIN_REPORT_INTERVAL.as_millis()).unwrap_or(u32::MAX).saturating_sub(1);
        let shift = self.shift.saturating_sub(eased);
        let step = self.every.saturating_mul(1 << shift);
        if number / step <= before / step {
            return false;
        }
        let is_time = waited >= MIN_REPORT_INTERVAL
            || position.saturating_sub(done) >= EARLY_REPORT_EVENTS
            || bytes >= EARLY_REPORT_BYTES;
        if is_time {
            self.shift = shift;
            self.reported = (now, position);
        } else {
            self.shift = (shift + 1).min(u64::BITS / 2);
        }
        is_time
    }

    /// Whether no border at which all save lies between a state that was saved at border `before` and one at border `number`. Others have
    /// no state that goes with the second one, so it is no use to wait for them.
    fn is_between(&self, before: u64, number: u64) -> bool {
        self.every > 1 && number / self.every == before / self.every
    }

    /// The role saves its state at or after border `number`; whether that [is between](Self::is_between) those at which all do.
    pub(crate) fn saves_between(&mut self, number: u64) -> bool {
        let before = std::mem::replace(&mut self.saved, number);
        self.is_between(before, number)
    }

    /// Those of the positions at which a role has saved its state that are not [between](Self::is_between) common borders.
    pub(crate) fn counting(&self, monitor: &Monitor, saved: &[u64]) -> Vec<u64> {
        let Some(machine) = monitor.machine().filter(|_| self.all && self.every > 1) else { return saved.to_vec() };
        let mut before = monitor.history().base.border;
        let counts = |position: &u64| {
            let Ok(place) = monitor.history().at(machine, *position) else { return true };
            let at_border = machine.state(place.state.unwrap_or(machine.initial)).is_some_and(|state| state.border);
            !(self.is_between(std::mem::replace(&mut before, place.border), place.border) && at_border)
        };
        saved.iter().copied().filter(counts).collect()
    }

    fn is_asked(&self, before: u64, number: u64) -> bool {
        (before < self.asked && self.asked <= number) || self.extra.is_some_and(|every| number / every > before / every)
    }

    /// Border `number` is decided on; gives the last one before it that was.
    fn decide(&mut self, number: u64) -> u64 {
        let before = self.decided;
        self.decided = number.max(before);
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_multiple_that_is_reached_or_jumped_over_counts_once() {
        let now = Instant::now();
        let mut borders = Borders::new(10, 0, 0, now);
        let saved: Vec<u64> =
            [3, 9, 10, 10, 11, 19, 35, 36, 40].into_iter().filter(|at| borders.saves_at(*at)).collect();
        assert_eq!(saved, [10, 35, 40]);
        // A process that starts again at border 35 does not save there once more.
        let mut again = Borders::new(10, 35, 0, now);
        assert!(!again.saves_at(35) && again.saves_at(40));
    }

    #[test]
    fn everybody_saves_at_a_border_that_is_asked_for() {
        let now = Instant::now();
        for (passed, first) in [(&[4, 5, 6, 7][..], 6), (&[4, 9], 9)] {
            let mut borders = Borders::new(100, 3, 0, now);
            borders.ask(6);
            let saved: Vec<u64> = passed.iter().copied().filter(|at| borders.saves_at(*at)).collect();
            assert_eq!(saved, [first]);
            // A role without state reports there, however short ago it did.
            let mut borders = Borders::new(1, 3, 0, now);
            borders.ask(6);
            let reported: Vec<u64> = passed.iter().copied().filter(|at| borders.reports_at(*at, *at, 0, now)).collect();
            assert_eq!(reported, [first]);
        }
    }

    #[test]
    fn a_fast_role_reports_at_fewer_borders_and_a_slow_one_at_all() {
        let start = Instant::now();
        let mut borders = Borders::new(1, 0, 0, start);
        let fast = |at: &u64| borders.reports_at(*at, *at, 0, start + Duration::from_millis(*at));
        let reported: Vec<u64> = (1..=2_000).filter(fast).collect();
        assert!(reported.len() < 12, "{reported:?}");
        let common = reported.windows(2).map(|pair| (pair[1] - pair[0]).trailing_zeros()).min();
        assert!(common >= Some(5), "others report there too: {reported:?}");
        let slow = |at: &u64| borders.reports_at(*at, *at, 0, start + Duration::from_secs(*at));
        let reported: Vec<u64> = (2_001..2_100).filter(slow).collect();
        assert!(reported.ends_with(&[2_096, 2_097, 2_098, 2_099]), "{reported:?}");
        assert!(borders.reports_at(2_100, 2_100, EARLY_REPORT_BYTES, start), "much is kept");
    }
}
