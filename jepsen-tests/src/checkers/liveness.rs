//! Liveness: after the last fault, every started session must finish, and clients must be served again.

use super::CheckResult;
use super::stalls::Stalls;

/// The status of a session that has completed.
pub const COMPLETED: &str = "completed";

/// Observations from the period after the last fault.
#[derive(Clone, Debug)]
pub struct RecoveryObservations {
    /// The sessions that should have completed, each with its last observed status.
    pub sessions: Vec<(String, String)>,
    /// Milliseconds from the end of the last fault to the first change that was acknowledged; `None` if none was.
    pub first_change_ms: Option<u64>,
    /// How long the harness waited for the sessions, in milliseconds.
    pub waited_ms: u64,
}

/// Checks the period after the faults.
pub fn check(aftermath: &RecoveryObservations) -> CheckResult {
    let mut findings = Vec::new();
    if aftermath.first_change_ms.is_none() {
        findings.push(format!("no change was acknowledged within {} ms of the end of the faults", aftermath.waited_ms));
    }
    for (session, phase) in aftermath.sessions.iter().filter(|(_, phase)| phase != COMPLETED) {
        findings.push(format!(
            "session `{session}` is `{phase}` {} ms after the end of the faults; expected `completed`",
            aftermath.waited_ms
        ));
    }
    CheckResult::from_findings(findings, aftermath.sessions.len() + 1)
}

/// The time span of a fault that leaves a connected majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The fault's name.
    pub fault: String,
    /// The start, in nanoseconds since the run began.
    pub from: u64,
    /// The end, in the same unit.
    pub to: u64,
}

/// Checks progress during faults: a connected majority must make progress, unless the shared disk stalled. `successes`
/// is sorted, and `limit` is in nanoseconds.
pub fn progress(successes: &[u64], spans: &[Span], limit: u64, stalls: &Stalls) -> CheckResult {
    let (mut findings, mut explained) = (Vec::new(), Vec::new());
    for span in spans {
        let inside = successes.iter().copied().filter(|at| (span.from..span.to).contains(at));
        let mut last = span.from;
        for at in inside.chain([span.to]) {
            let (gap, stalled) = (at - last, stalls.within(last, at));
            if gap > limit {
                let text = format!(
                    "during {} at {} ms no change was acknowledged for {} ms, though a majority was connected; \
                     the machine's disk was stalled for {} ms of that",
                    span.fault,
                    span.from / 1_000_000,
                    gap / 1_000_000,
                    stalled / 1_000_000
                );
                let because_of_it = gap - stalled <= limit;
                if because_of_it { &mut explained } else { &mut findings }.push(text);
            }
            last = at;
        }
    }
    CheckResult::from_both(findings, explained, successes.len())
}

/// A period without any success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The time of the last success before the gap, in nanoseconds since the run began.
    pub from: u64,
    /// How long it lasted, in nanoseconds.
    pub length: u64,
}

/// The longest period without a success that overlaps `from..to`, given the times of the successes.
pub fn longest_gap(successes: &[u64], from: u64, to: u64) -> Gap {
    let before = successes.iter().rev().find(|at| **at <= from).copied().unwrap_or(0);
    let mut longest = Gap { from: before, length: 0 };
    let mut last = before;
    for at in successes.iter().copied().filter(|at| *at > before) {
        if last >= to {
            return longest;
        }
        if at - last > longest.length {
            longest = Gap { from: last, length: at - last };
        }
        last = at;
    }
    if last < to && to - last > longest.length {
        longest = Gap { from: last, length: to - last };
    }
    longest
}
