//! Coverage counters for runs with real nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use super::faults::Fault;

/// How often each fault kind was injected and had an effect, and other counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    faults: BTreeMap<String, (u64, u64)>,
    /// Replies to clients.
    pub answers: u64,
    /// Committed entries.
    pub entries: u64,
    /// Requests that appeared in the log more than once.
    pub repeated: u64,
    /// Elected leaders.
    pub leaders: u64,
    /// Leaders that were not the first of their term.
    pub not_first: u64,
    /// Snapshots that a node resumed from instead of replaying the log.
    pub snapshots: u64,
    /// Nodes that stopped after detecting disk corruption.
    pub damaged: u64,
    /// App sessions that have ended, not counting children.
    pub app_sessions: u64,
    /// Recoveries of those app sessions.
    pub app_recoveries: u64,
    /// Offloaded sessions that an entry has loaded.
    pub loads: u64,
    /// Runs whose history could not be checked within the checker's limits.
    pub undecided: u64,
    /// The longest time, in milliseconds, that a healed majority took to acknowledge a write.
    pub longest_wait_ms: u64,
}

impl Coverage {
    pub(super) fn count(&mut self, fault: Fault, bit: bool) {
        let (done, hit) = self.faults.entry(fault.to_string()).or_default();
        (*done, *hit) = (*done + 1, *hit + u64::from(bit));
    }

    /// Fault kinds that never had an effect at this cluster size.
    pub fn missing(&self, nodes: usize) -> Vec<String> {
        let names = Fault::all(nodes).into_iter().map(|fault| fault.to_string());
        names.filter(|name| self.faults.get(name).is_none_or(|(_, hit)| *hit == 0)).collect()
    }
}

impl AddAssign<&Coverage> for Coverage {
    fn add_assign(&mut self, other: &Coverage) {
        for (fault, (done, hit)) in &other.faults {
            let sum = self.faults.entry(fault.clone()).or_default();
            *sum = (sum.0 + done, sum.1 + hit);
        }
        self.answers += other.answers;
        self.entries += other.entries;
        self.repeated += other.repeated;
        self.leaders += other.leaders;
        self.not_first += other.not_first;
        self.snapshots += other.snapshots;
        self.damaged += other.damaged;
        self.app_sessions += other.app_sessions;
        self.app_recoveries += other.app_recoveries;
        self.loads += other.loads;
        self.undecided += other.undecided;
        self.longest_wait_ms = self.longest_wait_ms.max(other.longest_wait_ms);
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Coverage { answers, entries, repeated, leaders, not_first, snapshots, damaged, undecided, .. } = self;
        writeln!(f, "{answers} responses, {entries} entries, {repeated} retried requests")?;
        writeln!(f, "{leaders} leaders, {not_first} of them not the first of their term, {snapshots} snapshots sent")?;
        writeln!(f, "a healed majority resumed within {} ms", self.longest_wait_ms)?;
        writeln!(f, "{damaged} nodes exited on disk corruption")?;
        writeln!(f, "{} app sessions with {} recoveries", self.app_sessions, self.app_recoveries)?;
        writeln!(f, "{undecided} histories could not be checked")?;
        let faults = self.faults.iter().map(|(fault, (done, hit))| format!("{fault} {hit} of {done}"));
        write!(f, "faults with an effect: {}", faults.collect::<Vec<_>>().join(", "))
    }
}
