//! The machine under the cluster.
//!
//! All nodes of a run share one disk. When that takes no writes, no majority can commit, and a run says nothing of
//! Rekindle. So the harness writes there itself all the time, and a finding is put down to the disk only if it would be
//! none without the time in which those writes waited too.
//!
//! Invariant: only waiting is excused. No disk makes two digests of one index.

use super::CheckResult;

/// Exit status of a node whose disk failed or hung.
const EXIT_DISK_FAILED: i32 = 12;
/// A node waits longer than this before a write times out.
const MIN_WRITE_TIMEOUT_NS: u64 = 8_000_000_000;
/// How long after a node's exit the harness may detect it.
const MAX_DETECTION_DELAY_NS: u64 = 5_000_000_000;

/// When the disk took no writes: from and to, in nanoseconds of the run, in order and apart from each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stalls(pub Vec<(u64, u64)>);

/// A process that ended though no fault ended it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    /// When it was noticed, in nanoseconds of the run.
    pub at: u64,
    /// When it was started again; the greatest number if it was not.
    pub back: u64,
    /// Its exit status; `None` for a signal.
    pub status: Option<i32>,
    /// For people.
    pub text: String,
}

impl Stalls {
    /// How much of a time the disk stood still.
    pub fn within(&self, from: u64, to: u64) -> u64 {
        self.0.iter().map(|stall| stall.1.min(to).saturating_sub(stall.0.max(from))).sum()
    }

    /// Whether a node that ended had waited for the disk: one write of the harness waited for as long, just before.
    fn ended(&self, end: &End) -> bool {
        let long = |(from, to): &(u64, u64)| {
            to - from >= MIN_WRITE_TIMEOUT_NS && *from < end.at && to + MAX_DETECTION_DELAY_NS >= end.at
        };
        end.status == Some(EXIT_DISK_FAILED) && self.0.iter().any(long)
    }

    /// The same, with the times for which nodes were away that had ended so.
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

/// Judges ends of processes.
pub fn ends(ends: &[End], stalls: &Stalls) -> CheckResult {
    let (excused, wrong): (Vec<&End>, Vec<&End>) = ends.iter().partition(|end| stalls.ended(end));
    let texts = |ends: Vec<&End>| ends.into_iter().map(|end| end.text.clone()).collect();
    CheckResult::from_both(texts(wrong), texts(excused), ends.len() + 1)
}
