//! What nodes say of themselves must fit together.
//!
//! * Equal index, equal digest: on every node, at every time.
//! * A leader is one *run* of a node. One that was killed and leads again in the term in which it was killed has forgotten entries
//!   that it gave to others. In a term there may be several, one after the other: who leads is told by term and node.
//!   (Term and leadership are not read in one moment: who says only once that it leads a term is not believed.)
//! * Term and applied index of one run of a node never go back.

use std::collections::BTreeMap;

use super::CheckResult;

/// What one node said of itself at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// Nanoseconds since the run began.
    pub at: u64,
    /// The node.
    pub node: u64,
    /// How often it had been started by then.
    pub run: u32,
    /// Its term.
    pub term: u64,
    /// Whether it says that it leads.
    pub leads: bool,
    /// Its applied index.
    pub applied: u64,
    /// The digest of the state at that index; empty if it was not asked for.
    pub digest: String,
}

/// Judges all observations.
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
            // Everything after the first difference differs too.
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
