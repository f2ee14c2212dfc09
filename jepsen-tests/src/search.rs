//! Runs many seeds of the [simulation](crate::sim), and reports the first one that violates an invariant.

use std::fmt::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::sim::{self, Case, CaseRunner, Coverage, Outcome, Violation};

/// The result of a search over seeds.
#[derive(Debug)]
pub struct SearchResult {
    /// Seeds that were run.
    pub seeds: u64,
    /// Their combined coverage.
    pub coverage: Coverage,
    /// The lowest failing seed that was found, and its violation.
    pub failed: Option<(u64, Violation)>,
    /// How long it took.
    pub took: Duration,
}

/// The kinds of fault to inject; a seed's other faults are skipped.
#[derive(Debug)]
pub struct FaultFilter(Vec<String>);

impl FaultFilter {
    /// Parses `all`, `none`, or a comma-separated list of `known` names. Case and hyphens are ignored, so `kill-leader`
    /// matches `KillLeader`.
    pub fn read(list: &str, known: Vec<String>) -> Result<Self, String> {
        let plain = |name: &str| name.trim().replace('-', "").to_lowercase();
        let find = |name: &str| {
            let found = known.iter().find(|known| plain(known) == plain(name)).cloned();
            found.ok_or_else(|| format!("unknown fault `{name}`; valid values: all, none, {}", known.join(", ")))
        };
        match list {
            "all" => Ok(FaultFilter(known)),
            "none" => Ok(FaultFilter(Vec::new())),
            _ => list.split(',').map(find).collect::<Result<_, _>>().map(FaultFilter),
        }
    }

    /// Disables the faults of a case that this filter excludes. `planned` lists its faults by number and kind.
    pub fn narrow(&self, case: &Case, planned: Vec<(usize, String)>) -> Case {
        let others = planned.into_iter().filter(|(_, kind)| !self.0.contains(kind)).map(|(number, _)| number);
        Case { seed: case.seed, without: case.without.iter().copied().chain(others).collect() }
    }
}

/// Runs `count` seeds starting at `first` on `threads` threads, until one fails. No case starts after `within` has elapsed.
pub fn search(
    play: impl Fn(&Case) -> Outcome + Sync,
    first: u64,
    count: u64,
    threads: usize,
    within: Duration,
) -> SearchResult {
    let (next, stop) = (AtomicU64::new(first), AtomicBool::new(false));
    let sum = Mutex::new((0, Coverage::default(), None));
    let start = Instant::now();
    let run = || {
        let (mut seeds, mut coverage, mut failed) = (0, Coverage::default(), None);
        while !stop.load(Ordering::Relaxed) && start.elapsed() < within {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed.wrapping_sub(first) >= count {
                break;
            }
            let outcome = play(&Case::from(seed));
            seeds += 1;
            coverage += &outcome.coverage;
            if let Some(violation) = outcome.violation {
                failed = Some((seed, violation));
                stop.store(true, Ordering::Relaxed);
            }
        }
        let mut sum = sum.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        sum.0 += seeds;
        sum.1 += &coverage;
        sum.2 = sum.2.take().into_iter().chain(failed).min_by_key(|(seed, _)| *seed);
    };
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(run))));
    let (seeds, coverage, failed) = sum.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    SearchResult { seeds, coverage, failed, took: start.elapsed() }
}

/// A readable trace of a failing case, after shrinking it to as few faults as possible.
pub fn tell(runner: &CaseRunner, case: &Case) -> String {
    let smallest = sim::shrink(|case| runner.run(case, false), case);
    let outcome = runner.run(&smallest, true);
    let mut text = outcome.trace.join("\n");
    match &outcome.violation {
        // Writing to a string does not fail.
        Some(found) => drop(write!(text, "\n\nseed {smallest}\nviolated: {}: {}\n", found.invariant, found.what)),
        None => drop(write!(text, "\n\nseed {smallest}: all invariants hold\n")),
    }
    text
}
