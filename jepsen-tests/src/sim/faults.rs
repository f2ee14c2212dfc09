//! What is broken in a run, and when: all of it is drawn from the seed before the run begins, so that a run can be repeated with
//! fewer faults.

use std::collections::BTreeSet;
use std::fmt;

use rekindle_protocol::recovery::policy::Retention;

use super::setting::Scenario;
use crate::schedule::SeededRng;

/// A kind of fault. Those with a duration end by themselves, or when the core heals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    KillWorker,
    /// A worker does nothing any more.
    Stall,
    /// A worker leaves the protocol.
    Misbehave,
    /// An agent dies with its workers and all that it has in memory; another run of it begins at once, or later.
    KillAgent,
    KillAllAgents,
    /// The same, and its disk is lost.
    EmptyFolder,
    /// An agent dies for good. An operator says so.
    LoseAgent,
    /// Two agents do not reach each other.
    Apart,
    /// An agent does not reach the nodes.
    CutOff,
    /// An agent stands still; its keeper does not.
    Freeze,
    /// All connections of an agent break once.
    Reconnect,
    /// What is on its way to an agent takes longer.
    Slow,
    /// Another node leads: what the last one was about to send is lost.
    NewLeader,
    /// A report reaches the log once more, much later.
    Echo,
    /// A host cannot start any worker.
    Unfit,
    /// An operator wants an agent to run nothing.
    Drain,
    /// An operator has a role started anew, maybe with other code.
    Restart,
    /// A blob is lost.
    LoseBlob,
    /// An operator has a role go to another agent, a certain one or any.
    Move,
    /// Somebody copies what an agent has on disk.
    CopyDisk,
    /// An agent dies, and the next run of it finds that copy where its disk was.
    OldDisk,
    /// An operator has all roles save their states at the same border, or one with its peers.
    Save,
    /// The report of a failure in an earlier session of this name reaches the log.
    Namesake,
}

/// Number of the first role that is moved, in every run.
const FIRST_MOVE: usize = 100;
/// Number of the first disk that is copied, in every run.
const FIRST_COPY: usize = 200;
/// Number of the first of the [`strays`], in every run.
const FIRST_STRAY: usize = 300;

impl Fault {
    /// Those that are drawn alike.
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

    /// Those that are drawn in a way of their own.
    pub(super) const OTHERS: [Fault; 5] = [Fault::Move, Fault::CopyDisk, Fault::OldDisk, Fault::Save, Fault::Namesake];

    /// Whether it can have an effect.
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
    /// Its number, by which it can be left out.
    pub(super) number: usize,
    /// After so many steps.
    pub(super) step: u64,
    pub(super) fault: Fault,
    /// Decides whom it hits.
    pub(super) draw: u64,
    /// For how long, in milliseconds.
    pub(super) lasts_ms: u64,
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PlannedFault { number, step, fault, draw, lasts_ms } = self;
        write!(f, "fault {number} at step {step}: {fault:?} (draw {}, {lasts_ms} ms)", draw % 1_000)
    }
}

/// All faults of a run but those left out, in order.
pub(super) fn plan(
    seed: u64,
    dice: &mut SeededRng,
    setting: &Scenario,
    without: &BTreeSet<usize>,
) -> Vec<PlannedFault> {
    let possible: Vec<Fault> = Fault::ALL.into_iter().filter(|fault| fault.is_possible(setting)).collect();
    let enough = setting.characters.first().map_or(0, |character| character.enough);
    // About as long as the session takes without faults.
    let horizon = (setting.characters.len() * (enough + 6) * 4).min(4_000);
    let count = [0, 1, 2, 3, 4, 6, 8, 12][dice.below(8)];
    let mut faults: Vec<PlannedFault> = (0..count)
        .map(|number| {
            // Workers crash more often than anything else happens.
            let fault = if dice.below(3) == 0 { Fault::KillWorker } else { possible[dice.below(possible.len())] };
            let lasts_ms = [1, 50, 1_000, 2_900, 20_000][dice.below(5)];
            PlannedFault { number, step: dice.below(horizon) as u64, fault, draw: dice.roll(), lasts_ms }
        })
        .collect();
    // Two at once find more than two far apart.
    for at in 1..faults.len() {
        if dice.below(3) == 0 {
            faults[at].step = faults[at - 1].step + dice.below(12) as u64;
        }
    }
    // Drawn last, so that the others of a seed are what they were before there was this one.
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
        // Two hosts may come back from their copies at about the same time.
        let last = faults.last().filter(|last| last.fault == Fault::OldDisk && dice.below(2) == 0);
        let used = last.map_or(taken + dice.below(horizon), |last| taken.max(small(last.step) + dice.below(12)));
        let planned = |number, step, fault| PlannedFault { number, step: step as u64, fault, draw, lasts_ms };
        faults.extend([planned(number, taken, Fault::CopyDisk), planned(number + 1, used, Fault::OldDisk)]);
    }
    // For a share of the seeds only, so that recorded ones stay the runs that they were.
    if seed % 10 == 5 {
        faults.extend(strays(dice, &faults, horizon));
    }
    if Fault::Move.is_possible(setting) && is_durable && !setting.long {
        // With dice of their own, so that the rest of a recorded seed stays the same.
        faults.extend(transfers(&mut SeededRng::new(!seed), &faults, horizon));
    }
    faults.retain(|planned| !without.contains(&planned.number));
    faults.sort_by_key(|planned| planned.step);
    faults
}

/// What comes from outside the session, shortly before another fault if there is one: so that meets it half done.
fn strays(dice: &mut SeededRng, others: &[PlannedFault], horizon: usize) -> Vec<PlannedFault> {
    let stray = |(number, fault)| {
        let other = others.get(dice.below(others.len() + 1));
        let step = other.map_or(dice.below(horizon) as u64, |other| other.step.saturating_sub(dice.below(40) as u64));
        PlannedFault { number, step, fault, draw: dice.roll(), lasts_ms: 0 }
    };
    (FIRST_STRAY..).zip([Fault::Save, Fault::Save, Fault::Namesake]).map(stray).collect()
}

/// Moves between disks, each shortly before another fault if there is one, which then interrupts it.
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
