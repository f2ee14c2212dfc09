//! Accounts for stalls of the machine's disk.
//!
//! All nodes of a run share one disk. While it stalls, no majority can commit, which is not Rekindle's fault. The
//! harness therefore writes to it constantly, and attributes a finding to the disk only if it disappears once the time
//! that those writes waited is subtracted.
//!
//! Invariant: only delays are excused. No disk stall explains two digests for one index.

use super::CheckResult;

/// Exit status of a node whose disk failed or hung.
const EXIT_DISK_FAILED: i32 = 12;
/// A lower bound on the time after which a node's disk write times out.
const MIN_WRITE_TIMEOUT_NS: u64 = 8_000_000_000;
/// How long after a node's exit the harness may detect it.
const MAX_DETECTION_DELAY_NS: u64 = 5_000_000_000;

/// The periods in which the disk stalled, in nanoseconds of the run; sorted and disjoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stalls(pub Vec<(u64, u64)>);

/// A process that exited without being killed by a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    /// When the exit was detected, in nanoseconds since the run began.
    pub at: u64,
    /// When it was restarted; `u64::MAX` if it was not.
    pub back: u64,
    /// Its exit status; `None` for a signal.
    pub status: Option<i32>,
    /// A description for the report.
    pub text: String,
}

impl Stalls {
    /// How long the disk stalled within `from..to`.
    pub fn within(&self, from: u64, to: u64) -> u64 {
        self.0.iter().map(|stall| stall.1.min(to).saturating_sub(stall.0.max(from))).sum()
    }

    /// Whether a node exited because of a stall: just before the exit, one of the harness's own writes blocked for at
    /// least `MIN_WRITE_TIMEOUT_NS`.
    fn ended(&self, end: &End) -> bool {
        let long = |(from, to): &(u64, u64)| {
            to - from >= MIN_WRITE_TIMEOUT_NS && *from < end.at && to + MAX_DETECTION_DELAY_NS >= end.at
        };
        end.status == Some(EXIT_DISK_FAILED) && self.0.iter().any(long)
    }

    /// The stalls, extended by the downtime of the nodes that they caused to exit.
    #[must_use]
    pub fn with_ends(&self, ends: &[End]) -> Self {
        let away = ends.iter().filter(|end| self.ended(end)).map(|end| (end.at, end.back));
        let mut all: Vec<(u64, u64)> = self.0.iter().copied().chain(away).collect();
        all.sort_unstable();
        let mut apart: Vec<(u64, u64)> = Vec::new();
        for next in all {
            match apart.last_mut() {
                Some(last) if next.0 <= last.1 => last.1 = last.1.max(next.1),
                Some(_) | None => apart.push(next),
            }
        }
        Stalls(apart)
    }
}

/// Checks the unexpected exits of processes.
pub fn ends(ends: &[End], stalls: &Stalls) -> CheckResult {
    let (excused, wrong): (Vec<&End>, Vec<&End>) = ends.iter().partition(|end| stalls.ended(end));
    let texts = |ends: Vec<&End>| ends.into_iter().map(|end| end.text.clone()).collect();
    CheckResult::from_both(texts(wrong), texts(excused), ends.len() + 1)
}
