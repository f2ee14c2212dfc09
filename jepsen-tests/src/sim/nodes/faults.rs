//! What is broken in a run, and when: all of it is drawn from the seed before the run begins.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::faults::Fault as Shape;
use crate::schedule::SeededRng;

/// A kind of fault. Those with a duration end by themselves, or when a node is healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Some nodes do not hear some others.
    Cut(Shape),
    /// All connections of a node break once.
    Reconnect,
    /// Everything takes longer on its way.
    SlowNetwork,
    /// A node stands still.
    Pause,
    /// A node is killed, and is back later.
    Kill,
    /// The leader is killed, and started again at once.
    KillLeader,
    /// All are, at the same moment.
    KillAll,
    /// A machine is without power: what was not synced may be gone.
    PowerLoss,
    /// All are, at the same moment.
    Blackout,
    /// Syncs take much longer.
    SlowDisk,
    /// There is no room on a disk.
    FullDisk,
    /// One write of a node fails.
    FailingWrite,
    /// The wall clock of a machine jumps by years.
    ClockJump,
    /// The leader is asked to hand over.
    Transfer,
    /// A node is removed, and once it has ended a new one joins on its machine.
    Remove,
    /// A node loses its disk, and is replaced.
    Replace,
    /// Something on a disk cannot be read any more. A node that stops for it is replaced.
    Damage,
}

impl Fault {
    /// A run has at most one of these.
    const MEMBERSHIP_FAULTS: [Fault; 4] = [Fault::Transfer, Fault::Remove, Fault::Replace, Fault::Damage];

    /// Those that make sense with so many nodes.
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
    /// Its number, by which it can be left out.
    pub(super) number: usize,
    /// When it comes, after the cluster has begun.
    pub(super) at: Duration,
    pub(super) fault: Fault,
    /// Decides whom it hits.
    pub(super) draw: u64,
    /// For how long.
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

/// All faults of a run but those left out, in order.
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
    // Two at once find more than two far apart.
    for at in 1..faults.len() {
        if dice.below(3) == 0 {
            faults[at].at = faults[at - 1].at + dice.between(Duration::ZERO, Duration::from_millis(30));
        }
    }
    if let Some(&fault) = Fault::MEMBERSHIP_FAULTS.get(dice.below(9)) {
        // Just before another one, which then meets it half done.
        let before = faults.first().map_or(FAULT_PERIOD, |other| other.at.min(FAULT_PERIOD));
        let at = before.saturating_sub(dice.between(Duration::ZERO, Duration::from_millis(300)));
        faults.push(PlannedFault { number: count, at, fault, draw: dice.roll(), lasts: Duration::from_millis(100) });
    }
    faults.retain(|planned| !without.contains(&planned.number));
    faults.sort_by_key(|planned| planned.at);
    faults
}
