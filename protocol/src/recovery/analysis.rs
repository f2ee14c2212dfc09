//! Estimates how much work a crash makes a protocol's roles redo on average, by simulation, before anything runs.
//!
//! The protocol is simulated repeatedly, with random choices and delays from fixed seeds. At points spread over each
//! run, every unfinished role is assumed to crash, and the recovery line shows which roles roll back and how many
//! events are redone. The baseline is restarting all roles, from the last position where all can resume together (the
//! [stable line](super::stable)) or from the start. Work is counted in events, or in time if the duration of events is
//! known.
//!
//! Invariants
//! * the same deployment gives the same figures;
//! * the work is bounded, however large the protocol is: see [`EVENT_BUDGET`].

mod advice;
mod heat;
mod named;
mod play;
mod text;

use std::collections::BTreeMap;

use crate::image::{Image, RoleId, StateId};
use crate::recovery::line::recovery_line;
use crate::recovery::policy::{FailureKind, Mode, Retention};
use crate::recovery::run::Run;
use crate::recovery::stable::stable_line;

pub use self::advice::{Advice, Change, advise};
pub use self::heat::heat_map;
pub use self::named::{NamedAdvice, NamedAnalysis, NamedCost, NamedCrash, NamedEffect, NamedRole, named_analysis};
use self::play::Simulation;
pub use self::text::analysis_text;

/// Total number of events examined. Each crash examines every event of its run.
const EVENT_BUDGET: u64 = 40_000_000;
/// The fixed cost per role of analysing one crash, in events.
const EVENTS_PER_ROLE: u64 = 20;
const SIMULATED_RUNS: u64 = 24;
/// An endless protocol is simulated for enough events to visit each state of each role this many times.
const ROUNDS: usize = 6;
/// The lower bound on that number of events.
const MIN_EVENTS: usize = 300;
const MAX_EVENTS: usize = 100_000;

/// How a protocol is deployed, as far as recovery depends on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deployment {
    /// How messages are retained.
    pub retention: Retention,
    /// One per role.
    pub roles: Vec<RoleDeployment>,
    /// Roles checkpoint at borders whose number is a multiple of this.
    pub checkpoint_every: u64,
    /// How long an event takes, for each role in microseconds. `None`: events are counted.
    pub event_us: Option<Vec<u64>>,
}

/// The deployment of one role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleDeployment {
    /// The recovery mode. In mode `checkpoint`, the role is assumed to checkpoint whenever it is asked to.
    pub mode: Mode,
    /// Whether the role is stateless at borders.
    pub fresh_at_borders: bool,
}

/// The total cost of a set of crashes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The number of crashes analysed.
    pub crashes: u64,
    /// The number of role restarts that they caused.
    pub restarted: u64,
    /// The work redone after them, in events or microseconds.
    pub redone: u64,
    /// The work that restarting all roles would have redone.
    pub all: u64,
}

/// How far a role rolls back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RollbackDepth {
    /// The role restarts, but redoes nothing.
    Nowhere,
    /// To an earlier position of a protocol that has no rounds.
    EarlierStep,
    /// To a position since the last border that it passed.
    ThisRound,
    /// Further back, to an actual or possible checkpoint.
    EarlierRound,
    /// To the start, however long the role has run.
    Start,
}

/// The effect of one role's crash in one state on another role, or on itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effect {
    /// How many of the crashes restart it.
    pub restarted: u64,
    /// Its deepest rollback; `None` if it is never restarted.
    pub worst: Option<RollbackDepth>,
}

/// Crashes of one role in one state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crash {
    /// The role that crashes.
    pub role: RoleId,
    /// The state in which it crashes.
    pub state: StateId,
    /// The total cost of these crashes.
    pub cost: Cost,
    /// One per role.
    pub effects: Vec<Effect>,
}

/// See [`analyse`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Analysis {
    /// By role, then by state. States that no run reached are missing.
    pub crashes: Vec<Crash>,
    /// Events of the longest run.
    pub longest: u64,
    /// Whether work is counted in microseconds, and not in events.
    pub timed: bool,
}

impl Cost {
    /// The redone work as a share of what restarting all would redo; `None` if that is zero.
    pub fn share(&self) -> Option<f64> {
        (self.all > 0).then(|| ratio(self.redone, self.all))
    }

    /// The average work redone after a crash.
    pub fn redone_each(&self) -> f64 {
        ratio(self.redone, self.crashes)
    }

    /// The average work that restarting all would redo.
    pub fn all_each(&self) -> f64 {
        ratio(self.all, self.crashes)
    }

    /// Roles that a crash restarts, on average.
    pub fn restarted_each(&self) -> f64 {
        ratio(self.restarted, self.crashes)
    }

    fn add(&mut self, other: &Cost) {
        self.crashes += other.crashes;
        self.restarted += other.restarted;
        self.redone += other.redone;
        self.all += other.all;
    }
}

#[expect(clippy::cast_precision_loss, reason = "figures for people")]
fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

impl Analysis {
    /// Crashes of every role in every state.
    pub fn cost(&self) -> Cost {
        self.cost_of(|_| true)
    }

    /// Crashes of some roles.
    pub fn cost_of(&self, counts: impl Fn(RoleId) -> bool) -> Cost {
        let mut sum = Cost::default();
        self.crashes.iter().filter(|crash| counts(crash.role)).for_each(|crash| sum.add(&crash.cost));
        sum
    }
}

/// Simulates a protocol, and crashes each role in each state that it reaches.
pub fn analyse(image: &Image, deployment: &Deployment) -> Analysis {
    within(image, deployment, Sampling::full(image))
}

/// Chooses which crashes are analysed, so that the work stays within a budget of events.
#[derive(Clone, Copy)]
struct Sampling {
    runs: u64,
    /// Maximum number of events in one run.
    most: u64,
    /// The number of events between consecutive crash points of a run.
    stride: u64,
    /// At each crash point, one role in this many crashes. The selection rotates between runs.
    thinning: u64,
}

impl Sampling {
    /// The sampling for the full analysis, in which every role crashes in at least one run.
    fn full(image: &Image) -> Self {
        let sampling = Sampling::of(image, EVENT_BUDGET, |_| SIMULATED_RUNS);
        Sampling { thinning: sampling.thinning.min(SIMULATED_RUNS), ..sampling }
    }

    /// A coarser sampling that suffices to compare two deployments. Simulating an event costs about as much as analysing ten.
    fn rough(image: &Image, budget: u64) -> Self {
        Sampling::of(image, budget, |most| (budget / 10 / most).clamp(2, SIMULATED_RUNS))
    }

    fn of(image: &Image, budget: u64, runs: impl Fn(u64) -> u64) -> Self {
        let states: usize = image.machines.iter().map(|machine| machine.states.len()).sum();
        let most = (states * ROUNDS).clamp(MIN_EVENTS, MAX_EVENTS) as u64;
        let (runs, roles) = (runs(most), image.roles.len() as u64);
        // Analysing a crash scans the run so far, half of it on average, and has a fixed cost per role.
        let crashes = (budget / runs / (most / 2 + roles * EVENTS_PER_ROLE)).max(1);
        let stride = most.div_ceil((crashes / (roles + 1)).max(1));
        Sampling { runs, most, stride, thinning: roles.div_ceil(crashes).max(1) }
    }
}

fn within(image: &Image, deployment: &Deployment, sampling: Sampling) -> Analysis {
    let Sampling { runs, most, mut stride, thinning } = sampling;
    if stride > runs && !image.machines.iter().any(crate::image::Machine::has_loop) {
        // Spread the crash points over the run's actual events, which may be far fewer than the maximum.
        let mut play = Simulation::new(image, deployment, 0);
        let length = (0..most).take_while(|_| play.step()).count() as u64;
        stride = (stride * length).div_ceil(most).max(1);
    }
    let (mut crashes, mut longest) = (BTreeMap::new(), 0);
    for seed in 0..runs {
        let mut play = Simulation::new(image, deployment, seed);
        let mut next = if stride > runs { stride * (2 * seed + 1) / (2 * runs) } else { seed % stride };
        for done in 0..most {
            if done == next {
                next += stride;
                crash_roles(image, &play, |role| (u64::from(role.0) + seed) % thinning == 0, &mut crashes);
            }
            if !play.step() {
                break;
            }
            longest = longest.max(done + 1);
        }
    }
    Analysis { crashes: crashes.into_values().collect(), longest, timed: deployment.event_us.is_some() }
}

/// Analyses a crash of each chosen role, independently.
fn crash_roles(
    image: &Image,
    play: &Simulation<'_>,
    chosen: impl Fn(RoleId) -> bool,
    crashes: &mut BTreeMap<(RoleId, StateId), Crash>,
) {
    let mut run = play.run();
    let Ok(stable) = stable_line(run.clone()) else { return };
    let positions: Vec<u64> = run.roles.iter().flatten().map(|role| role.history.position()).collect();
    let undone = image.role_ids().zip(positions.iter().zip(&stable));
    let all = undone.map(|(role, (now, back))| play.work(role, now - back)).sum();
    for role in image.role_ids().filter(|role| chosen(*role)) {
        let state = play.state(role);
        if image.machines[role.index()].state(state).is_none_or(crate::image::State::is_final) {
            continue;
        }
        let cost = Cost { crashes: 1, all, ..Cost::default() };
        let new = || Crash { role, state, cost: Cost::default(), effects: vec![Effect::default(); image.roles.len()] };
        let crash = crashes.entry((role, state)).or_insert_with(new);
        crash.cost.add(&cost);
        record_rollback(&mut run, play, role, &positions, crash);
    }
}

fn record_rollback(run: &mut Run<'_>, play: &Simulation<'_>, role: RoleId, positions: &[u64], crash: &mut Crash) {
    let fails = |run: &mut Run<'_>, kind| {
        if let Some(Some(role)) = run.roles.get_mut(role.index()) {
            role.failed = kind;
        }
    };
    fails(run, Some(FailureKind::Worker));
    let line = recovery_line(run);
    fails(run, None);
    // Cannot fail, because the events come from the machines themselves.
    let Ok(line) = line else { return };
    for (((place, now), other), effect) in
        line.roles.iter().zip(positions).zip(run.image.role_ids()).zip(&mut crash.effects)
    {
        if !place.restarted {
            continue;
        }
        crash.cost.restarted += 1;
        crash.cost.redone += play.work(other, now - place.base);
        effect.restarted += 1;
        effect.worst = effect.worst.max(Some(play.back(other, place.base)));
    }
}

#[cfg(test)]
mod tests;
