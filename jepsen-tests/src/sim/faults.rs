//! The fault plan of a run, generated from the seed before the run starts.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::faults::Fault as Shape;
use crate::schedule::SeededRng;

/// A kind of fault. Those with a duration end by themselves, or when the node is healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A network partition.
    Cut(Shape),
    /// All of a node's connections are reset once.
    Reconnect,
    /// Network latency increases.
    SlowNetwork,
    /// A node is paused.
    Pause,
    /// A node is killed and restarted later.
    Kill,
    /// The leader is killed and restarted immediately.
    KillLeader,
    /// All nodes are killed at once.
    KillAll,
    /// A machine loses power, so unsynced writes may be lost.
    PowerLoss,
    /// All machines lose power at once.
    Blackout,
    /// Syncs take much longer.
    SlowDisk,
    /// A disk is full.
    FullDisk,
    /// One write of a node fails.
    FailingWrite,
    /// A machine's wall clock jumps by years.
    ClockJump,
    /// The leader is asked to transfer leadership.
    Transfer,
    /// A node is removed. After it exits, a new node joins from its machine.
    Remove,
    /// A node loses its disk, and is replaced.
    Replace,
    /// Data on a disk becomes unreadable. A node that stops because of this is replaced.
    Damage,
}

impl Fault {
    /// A run has at most one of these.
    const MEMBERSHIP_FAULTS: [Fault; 4] = [Fault::Transfer, Fault::Remove, Fault::Replace, Fault::Damage];

    /// The faults that are possible at this cluster size.
    pub(super) fn all(nodes: usize) -> Vec<Fault> {
        Fault::accidents(nodes).into_iter().chain(Fault::MEMBERSHIP_FAULTS).collect()
    }

    fn accidents(nodes: usize) -> Vec<Fault> {
        let shapes =
            [Shape::Halves, Shape::MajorityRing, Shape::Bridge, Shape::TwoLeaves, Shape::OneWay, Shape::IsolatedLeader];
        let cuts = shapes.into_iter().filter(|shape| shape.nodes() <= nodes).map(Fault::Cut);
        let others = [
            Fault::Reconnect,
            Fault::SlowNetwork,
            Fault::Pause,
            Fault::Kill,
            Fault::KillLeader,
            Fault::KillAll,
            Fault::PowerLoss,
            Fault::Blackout,
            Fault::SlowDisk,
            Fault::FullDisk,
            Fault::FailingWrite,
            Fault::ClockJump,
        ];
        cuts.chain(others).collect()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Cut(shape) => shape.fmt(f),
            other => fmt::Debug::fmt(other, f),
        }
    }
}

/// One fault of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PlannedFault {
    /// Identifies the fault, so that it can be excluded.
    pub(super) number: usize,
    /// When it is injected, measured from the end of bootstrap.
    pub(super) at: Duration,
    pub(super) fault: Fault,
    /// Seeds the choice of target.
    pub(super) draw: u64,
    /// Its duration.
    pub(super) lasts: Duration,
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PlannedFault { number, fault, draw, lasts, .. } = self;
        write!(f, "fault {number}: {fault} (draw {}, {} ms)", draw % 1_000, lasts.as_millis())
    }
}

/// How long faults are injected.
pub(super) const FAULT_PERIOD: Duration = Duration::from_secs(3);

/// Generates a run's faults in time order, excluding those in `without`.
pub(super) fn plan(dice: &mut SeededRng, nodes: usize, without: &BTreeSet<usize>) -> Vec<PlannedFault> {
    let possible = Fault::accidents(nodes);
    let count = [0, 1, 2, 3, 4, 6, 8, 12][dice.below(8)];
    let mut faults: Vec<PlannedFault> = (0..count)
        .map(|number| {
            let fault = possible[dice.below(possible.len())];
            let lasts = Duration::from_millis([5, 100, 400, 1_500, 5_000][dice.below(5)]);
            PlannedFault { number, at: dice.between(Duration::ZERO, FAULT_PERIOD), fault, draw: dice.roll(), lasts }
        })
        .collect();
    // Overlapping faults find more bugs than isolated ones.
    for at in 1..faults.len() {
        if dice.below(3) == 0 {
            faults[at].at = faults[at - 1].at + dice.between(Duration::ZERO, Duration::from_millis(30));
        }
    }
    if let Some(&fault) = Fault::MEMBERSHIP_FAULTS.get(dice.below(9)) {
        // Start just before another fault, so that it hits a half-finished membership change.
        let before = faults.first().map_or(FAULT_PERIOD, |other| other.at.min(FAULT_PERIOD));
        let at = before.saturating_sub(dice.between(Duration::ZERO, Duration::from_millis(300)));
        faults.push(PlannedFault { number: count, at, fault, draw: dice.roll(), lasts: Duration::from_millis(100) });
    }
    faults.retain(|planned| !without.contains(&planned.number));
    faults.sort_by_key(|planned| planned.at);
    faults
}
