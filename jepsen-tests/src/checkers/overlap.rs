//! Checks that no role runs twice at once.
//!
//! The evidence is the runs' own logs: when they started, what they did, and whether another run of the role could act
//! at their start. A run lived at least until its last line, so any overlap that is found is real.

use std::collections::BTreeMap;

use super::CheckResult;
use crate::outside::{Line, WorkerAction};

/// Checks the logs of all workers. Each run's lines must be in order.
pub fn check(lines: &[Line]) -> CheckResult {
    let mut findings = Vec::new();
    // The first and the last line of each run.
    let mut runs: BTreeMap<(&str, &str, u64), (&Line, &Line)> = BTreeMap::new();
    for line in lines {
        runs.entry((&line.session, &line.role, line.run)).or_insert((line, line)).1 = line;
        if let WorkerAction::Start { alone: false, .. } = line.what {
            findings.push(format!("{} started while another run of the role could act", describe(line)));
        }
    }
    // Compare each run with the earlier one of its role whose last line is latest.
    let mut latest: BTreeMap<(&str, &str), &Line> = BTreeMap::new();
    for (&(session, role, _), &(first, last)) in &runs {
        let earlier = latest.entry((session, role)).or_insert(first);
        if earlier.at > first.at {
            let micros = (earlier.at - first.at) / 1000;
            findings.push(format!("{} acted {micros} µs after run {} had started", describe(earlier), first.run));
        }
        if last.at > earlier.at {
            *earlier = last;
        }
    }
    CheckResult::from_findings(findings, runs.len())
}

fn describe(Line { session, role, run, pid, host, .. }: &Line) -> String {
    format!("session `{session}`: run {run} of role `{role}` (process {pid} on {host})")
}
