//! The faults of a run and their timing. All are drawn from the seed in advance, so that a run can be repeated with
//! fewer faults.

use std::collections::BTreeSet;
use std::fmt;

use rekindle_protocol::recovery::policy::Retention;

use super::setting::Scenario;
use crate::schedule::SeededRng;

/// A kind of fault. Those with a duration end by themselves, or when the world heals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    KillWorker,
    /// A worker hangs.
    Stall,
    /// A worker violates the protocol.
    Misbehave,
    /// An agent dies with its workers and its in-memory state, and restarts at once or later.
    KillAgent,
    KillAllAgents,
    /// An agent dies, and its disk is lost.
    EmptyFolder,
    /// An agent dies permanently, and an operator declares it lost.
    LoseAgent,
    /// Two agents do not reach each other.
    Apart,
    /// An agent does not reach the nodes.
    CutOff,
    /// An agent is paused, but its keeper is not.
    Freeze,
    /// All connections of an agent break once.
    Reconnect,
    /// Messages to an agent are delayed.
    Slow,
    /// The leader changes, and its unsent messages are lost.
    NewLeader,
    /// A duplicate of an earlier report is committed much later.
    Echo,
    /// A host cannot start any worker.
    Unfit,
    /// An operator drains an agent.
    Drain,
    /// An operator restarts a role, possibly with different code.
    Restart,
    /// A blob is lost.
    LoseBlob,
    /// An operator moves a role to a specific agent, or to any other.
    Move,
    /// An agent's disk is copied.
    CopyDisk,
    /// An agent dies, and restarts with that copy in place of its disk.
    OldDisk,
    /// An operator requests a checkpoint at one border, of all roles or of one with its peers.
    Save,
    /// A stale failure report from an earlier session with the same name reaches the log.
    Namesake,
}

/// The number of the first `Move` fault in every run.
const FIRST_MOVE: usize = 100;
/// The number of the first `CopyDisk` fault in every run.
const FIRST_COPY: usize = 200;
/// Number of the first of the [`strays`], in every run.
const FIRST_STRAY: usize = 300;

impl Fault {
    /// The faults that are drawn from one common pool.
    pub(super) const ALL: [Fault; 18] = [
        Fault::KillWorker,
        Fault::Stall,
        Fault::Misbehave,
        Fault::KillAgent,
        Fault::KillAllAgents,
        Fault::EmptyFolder,
        Fault::LoseAgent,
        Fault::Apart,
        Fault::CutOff,
        Fault::Freeze,
        Fault::Reconnect,
        Fault::Slow,
        Fault::NewLeader,
        Fault::Echo,
        Fault::Unfit,
        Fault::Drain,
        Fault::Restart,
        Fault::LoseBlob,
    ];

    /// The faults that are each drawn separately.
    pub(super) const OTHERS: [Fault; 5] = [Fault::Move, Fault::CopyDisk, Fault::OldDisk, Fault::Save, Fault::Namesake];

    /// Whether the fault can have an effect in this scenario.
    fn is_possible(self, setting: &Scenario) -> bool {
        match self {
            Fault::Stall => setting.spec.roles.iter().all(|role| role.stall_timeout_ms.is_some()),
            Fault::LoseAgent | Fault::Move => !setting.pinned && setting.agents > 1,
            Fault::Apart => setting.agents > 1,
            Fault::LoseBlob => setting.blobs,
            Fault::CopyDisk | Fault::OldDisk => setting.spec.retention == Retention::Durable,
            _ => true,
        }
    }
}

/// One fault of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PlannedFault {
    /// Identifies the fault, so that it can be excluded.
    pub(super) number: usize,
    /// The step at which it is injected.
    pub(super) step: u64,
    pub(super) fault: Fault,
    /// The random number that selects its target.
    pub(super) draw: u64,
    /// Its duration, in milliseconds.
    pub(super) lasts_ms: u64,
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PlannedFault { number, step, fault, draw, lasts_ms } = self;
        write!(f, "fault {number} at step {step}: {fault:?} (draw {}, {lasts_ms} ms)", draw % 1_000)
    }
}

/// All faults of a run except those in `without`, in order.
pub(super) fn plan(
    seed: u64,
    dice: &mut SeededRng,
    setting: &Scenario,
    without: &BTreeSet<usize>,
) -> Vec<PlannedFault> {
    let possible: Vec<Fault> = Fault::ALL.into_iter().filter(|fault| fault.is_possible(setting)).collect();
    let enough = setting.characters.first().map_or(0, |character| character.enough);
    // Roughly the number of steps that the session takes without faults.
    let horizon = (setting.characters.len() * (enough + 6) * 4).min(4_000);
    let count = [0, 1, 2, 3, 4, 6, 8, 12][dice.below(8)];
    let mut faults: Vec<PlannedFault> = (0..count)
        .map(|number| {
            // Make worker crashes the most frequent fault.
            let fault = if dice.below(3) == 0 { Fault::KillWorker } else { possible[dice.below(possible.len())] };
            let lasts_ms = [1, 50, 1_000, 2_900, 20_000][dice.below(5)];
            PlannedFault { number, step: dice.below(horizon) as u64, fault, draw: dice.roll(), lasts_ms }
        })
        .collect();
    // Faults close together find more bugs than faults far apart.
    for at in 1..faults.len() {
        if dice.below(3) == 0 {
            faults[at].step = faults[at - 1].step + dice.below(12) as u64;
        }
    }
    // Moves are drawn after the common faults, so that they do not change those faults for a recorded seed.
    let is_durable = setting.spec.retention == Retention::Durable;
    let moves = if Fault::Move.is_possible(setting) && !is_durable { dice.below(3) } else { 0 };
    faults.extend((FIRST_MOVE..).take(moves).map(|number| {
        let step = dice.below(horizon) as u64;
        PlannedFault { number, step, fault: Fault::Move, draw: dice.roll(), lasts_ms: 0 }
    }));
    let copies = if Fault::OldDisk.is_possible(setting) { [0, 0, 1, 2][dice.below(4)] } else { 0 };
    for number in (FIRST_COPY..).step_by(2).take(copies) {
        let (draw, lasts_ms) = (dice.roll(), [1, 1_000, 20_000][dice.below(3)]);
        let taken = dice.below(horizon);
        // Sometimes restore two hosts from their copies at about the same time.
        let last = faults.last().filter(|last| last.fault == Fault::OldDisk && dice.below(2) == 0);
        let used = last.map_or(taken + dice.below(horizon), |last| taken.max(small(last.step) + dice.below(12)));
        let planned = |number, step, fault| PlannedFault { number, step: step as u64, fault, draw, lasts_ms };
        faults.extend([planned(number, taken, Fault::CopyDisk), planned(number + 1, used, Fault::OldDisk)]);
    }
    // Only for a share of the seeds, so that the recorded seeds still give the same runs.
    if seed % 10 == 5 {
        faults.extend(strays(dice, &faults, horizon));
    }
    if Fault::Move.is_possible(setting) && is_durable && !setting.long {
        // Use a separate generator, so that the rest of a recorded seed stays the same.
        faults.extend(transfers(&mut SeededRng::new(!seed), &faults, horizon));
    }
    faults.retain(|planned| !without.contains(&planned.number));
    faults.sort_by_key(|planned| planned.step);
    faults
}

/// Draws checkpoint requests and stale reports. Most are placed shortly before another fault, so that it interrupts them.
fn strays(dice: &mut SeededRng, others: &[PlannedFault], horizon: usize) -> Vec<PlannedFault> {
    let stray = |(number, fault)| {
        let other = others.get(dice.below(others.len() + 1));
        let step = other.map_or(dice.below(horizon) as u64, |other| other.step.saturating_sub(dice.below(40) as u64));
        PlannedFault { number, step, fault, draw: dice.roll(), lasts_ms: 0 }
    };
    (FIRST_STRAY..).zip([Fault::Save, Fault::Save, Fault::Namesake]).map(stray).collect()
}

/// Draws moves of roles under durable retention. Most are placed shortly before another fault, so that it interrupts them.
fn transfers(dice: &mut SeededRng, others: &[PlannedFault], horizon: usize) -> Vec<PlannedFault> {
    let transfer = |number| {
        let other = others.get(dice.below(others.len() + 1));
        let step = other.map_or(dice.below(horizon) as u64, |other| other.step.saturating_sub(dice.below(60) as u64));
        PlannedFault { number, step, fault: Fault::Move, draw: dice.roll(), lasts_ms: 0 }
    };
    (FIRST_MOVE..).take(2).map(transfer).collect()
}

fn small(step: u64) -> usize {
    usize::try_from(step).unwrap_or(usize::MAX)
}
