//! Coverage counters for simulation runs.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use super::faults::Fault;

/// How often each kind of fault was injected, and how often it had an effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    faults: BTreeMap<Fault, (u64, u64)>,
    /// Steps of all runs.
    pub steps: u64,
    /// Entries of all logs.
    pub entries: u64,
    /// Recoveries after which a session resumed.
    pub recoveries: u64,
    /// Positions that had to be read from a disk.
    pub asked_of_disks: u64,
    /// Disks that were detected as outdated copies.
    pub older_disks: u64,
    /// Processes that found their checkpoint missing.
    pub lost_states: u64,
    /// Step requests that returned a recorded result.
    pub steps_remembered: u64,
    /// Step requests for which an earlier attempt's outcome was unknown.
    pub steps_unknown: u64,
    /// Times that an external role's answers were withdrawn because its question changed.
    pub withdrawn_answers: u64,
    /// Checkpoint requests of roles near a limit.
    pub checkpoint_requests: u64,
}

impl Coverage {
    pub(super) fn count(&mut self, fault: Fault, bit: bool) {
        let (done, hit) = self.faults.entry(fault).or_default();
        (*done, *hit) = (*done + 1, *hit + u64::from(bit));
    }

    /// Kinds of faults that never had an effect.
    pub fn missing(&self) -> Vec<String> {
        let missed = |fault: &Fault| self.faults.get(fault).is_none_or(|(_, hit)| *hit == 0);
        Fault::ALL.into_iter().chain(Fault::OTHERS).filter(missed).map(|fault| format!("{fault:?}")).collect()
    }
}

impl AddAssign<&Coverage> for Coverage {
    fn add_assign(&mut self, other: &Coverage) {
        for (fault, (done, hit)) in &other.faults {
            let sum = self.faults.entry(*fault).or_default();
            *sum = (sum.0 + done, sum.1 + hit);
        }
        self.steps += other.steps;
        self.entries += other.entries;
        self.recoveries += other.recoveries;
        self.asked_of_disks += other.asked_of_disks;
        self.older_disks += other.older_disks;
        self.lost_states += other.lost_states;
        self.steps_remembered += other.steps_remembered;
        self.steps_unknown += other.steps_unknown;
        self.withdrawn_answers += other.withdrawn_answers;
        self.checkpoint_requests += other.checkpoint_requests;
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Coverage { faults, steps, entries, recoveries, asked_of_disks, older_disks, lost_states, .. } = self;
        writeln!(f, "{steps} steps, {entries} entries, {recoveries} recoveries")?;
        writeln!(
            f,
            "{asked_of_disks} positions from disks, {older_disks} older copies of disks, {lost_states} states lost"
        )?;
        let (remembered, unknown) = (self.steps_remembered, self.steps_unknown);
        writeln!(f, "{remembered} steps returned a recorded result, and {unknown} had an unknown outcome")?;
        let (withdrawn, requests) = (self.withdrawn_answers, self.checkpoint_requests);
        writeln!(f, "{withdrawn} withdrawn answers, {requests} checkpoint requests near a limit")?;
        let faults = faults.iter().map(|(fault, (done, hit))| format!("{fault:?} {hit} of {done}"));
        write!(f, "faults with an effect: {}", faults.collect::<Vec<_>>().join(", "))
    }
}
