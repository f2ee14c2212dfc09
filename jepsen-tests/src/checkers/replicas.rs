//! Checks that the nodes' status reports are consistent.
//!
//! * The same applied index has the same digest, on every node and at every time.
//! * A leader is one *run* of a node. A node that is killed and leads again in the same term may have lost entries that
//!   it replicated. A term can have several leaders in succession, so a leader is identified by term and node. (Term
//!   and leadership are not read atomically, so a single report of leading a term is ignored.)
//! * The term and applied index of one run of a node never decrease.

use std::collections::BTreeMap;

use super::CheckResult;

/// One status report of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// Nanoseconds since the run began.
    pub at: u64,
    /// The node.
    pub node: u64,
    /// The number of times that the node had been started, which identifies its process.
    pub run: u32,
    /// Its term.
    pub term: u64,
    /// Whether the node reports itself as the leader.
    pub leads: bool,
    /// Its applied index.
    pub applied: u64,
    /// The digest of the state at that index; empty if it was not requested.
    pub digest: String,
}

/// Checks all observations.
pub fn check(observations: &[Observation]) -> CheckResult {
    let mut findings = Vec::new();
    let mut digests: BTreeMap<u64, (&str, u64)> = BTreeMap::new();
    let mut leaders: BTreeMap<(u64, u64), u32> = BTreeMap::new();
    let mut last: BTreeMap<(u64, u32), (u64, u64)> = BTreeMap::new();
    let mut diverged = false;
    let mut claims: BTreeMap<(u64, u32, u64), usize> = BTreeMap::new();
    for seen in observations.iter().filter(|seen| seen.leads) {
        *claims.entry((seen.node, seen.run, seen.term)).or_default() += 1;
    }
    for seen in observations {
        let Observation { node, run, term, .. } = *seen;
        if !seen.digest.is_empty() {
            let (digest, first) = *digests.entry(seen.applied).or_insert((seen.digest.as_str(), node));
            // Report only the first divergence, since all later digests differ too.
            if digest != seen.digest && !diverged {
                diverged = true;
                findings.push(format!(
                    "at index {} node {node} has the digest {}, node {first} has {digest}",
                    seen.applied, seen.digest
                ));
            }
        }
        if seen.leads && claims[&(node, run, term)] > 1 {
            let first = *leaders.entry((term, node)).or_insert(run);
            if first != run {
                findings
                    .push(format!("node {node} leads term {term} again after a restart (run {first}, then run {run})"));
            }
        }
        let (highest, applied) = last.entry((node, run)).or_insert((term, seen.applied));
        if term < *highest || seen.applied < *applied {
            findings.push(format!(
                "node {node} regressed from term {highest}, index {applied} to term {term}, index {}",
                seen.applied
            ));
        }
        (*highest, *applied) = (term, seen.applied);
    }
    findings.sort();
    findings.dedup();
    CheckResult::from_findings(findings, observations.len())
}
