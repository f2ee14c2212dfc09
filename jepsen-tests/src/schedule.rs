//! The schedule of faults, derived only from a seed.
//!
//! Targets are drawn as numbers and resolved when the fault begins, because the leader at that time is not known in
//! advance.

use std::time::Duration;

use crate::checkers::attached::TAKEOVER_MS;
use crate::faults::Fault;

/// A seeded pseudo-random number generator (`SplitMix64`), the same in every release and on every machine.
#[derive(Clone, Debug)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        SeededRng(seed)
    }

    /// The next number.
    pub fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number below `limit`, which must not be 0.
    pub fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.roll() % limit as u64).unwrap_or(0)
    }

    /// A random duration between `from` and `to`.
    pub fn between(&mut self, from: Duration, to: Duration) -> Duration {
        let spread = u64::try_from(to.saturating_sub(from).as_millis()).unwrap_or(u64::MAX).max(1);
        from + Duration::from_millis(self.roll() % spread)
    }

    /// A random permutation of the numbers below `limit`.
    pub fn shuffled(&mut self, limit: usize) -> Vec<usize> {
        let mut numbers: Vec<usize> = (0..limit).collect();
        for place in (1..limit).rev() {
            numbers.swap(place, self.below(place + 1));
        }
        numbers
    }
}

/// One fault of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    /// Its start time, relative to the start of the run.
    pub at: Duration,
    /// How long it lasts; zero for an instantaneous fault.
    pub lasts: Duration,
    pub fault: Fault,
    /// The random number that selects its target.
    pub draw: u64,
}

/// No fault starts before this: clients and sessions start up, and the fault-free throughput is measured.
pub const WARMUP: Duration = Duration::from_secs(5);
const MIN_FAULT_DURATION: Duration = Duration::from_millis(1500);
const MAX_FAULT_DURATION: Duration = Duration::from_secs(5);
/// An attached worker's outage may end within its lease, before the takeover, or after it.
const MAX_ATTACHED_FAULT_DURATION: Duration = Duration::from_millis(TAKEOVER_MS * 7 / 4);
const FAULT_GAP_RANGE: (Duration, Duration) = (Duration::from_millis(1500), Duration::from_millis(3500));

/// The faults of a run: one at a time, each kind as often as the others, with time to recover in between.
pub fn plan(seed: u64, duration: Duration, faults: &[Fault]) -> Vec<PlannedFault> {
    let mut dice = SeededRng::new(seed);
    let mut plan = Vec::new();
    let mut at = WARMUP;
    if faults.is_empty() {
        return plan;
    }
    loop {
        for place in dice.shuffled(faults.len()) {
            let fault = faults[place];
            let longest = if fault.hits_attached() { MAX_ATTACHED_FAULT_DURATION } else { MAX_FAULT_DURATION };
            let lasts = if fault.is_instant() { Duration::ZERO } else { dice.between(MIN_FAULT_DURATION, longest) };
            let planned = PlannedFault { at, lasts, fault, draw: dice.roll() };
            at += lasts + dice.between(FAULT_GAP_RANGE.0, FAULT_GAP_RANGE.1);
            if planned.at + lasts > duration {
                return plan;
            }
            plan.push(planned);
        }
    }
}

/// Formats the schedule as `--schedule` expects it, one fault per line.
pub fn text(plan: &[PlannedFault]) -> String {
    plan.iter()
        .map(|planned| {
            let (at, lasts) = (planned.at.as_millis(), planned.lasts.as_millis());
            format!("{at} {lasts} {} {}\n", planned.fault, planned.draw)
        })
        .collect()
}

/// Parses the output of [`text`]. Lines that begin with `#` are comments.
pub fn read(text: &str) -> Result<Vec<PlannedFault>, String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| {
            let malformed = || format!("invalid line `{line}`; expected: begin-ms length-ms fault draw");
            let [at, lasts, name, draw]: [&str; 4] =
                line.split_whitespace().collect::<Vec<_>>().try_into().map_err(|_| malformed())?;
            let fault = Fault::named(name).ok_or_else(malformed)?;
            let millis = |text: &str| text.parse().map(Duration::from_millis).map_err(|_| malformed());
            Ok(PlannedFault {
                at: millis(at)?,
                lasts: millis(lasts)?,
                fault,
                draw: draw.parse().map_err(|_| malformed())?,
            })
        })
        .collect()
}
