//! A deterministic simulation of the real state machine, over an ideal log, together with the real cores of many
//! agents.
//!
//! Only their surroundings are simulated: networks, processes, disks and time. A [`Case`] is a seed, minus some of its
//! faults; it determines the protocol, the session, the faults and the scheduling. The same case gives the same run.
//!
//! After the last fault, a random part of the world heals, and the session must complete.
//!
//! The second level of simulation uses a real log: see [`nodes`].
//!
//! * `setting`, `protocols`, `faults`: the scenario that a seed generates.
//! * `world`, `steps`, `time`: the world, and its scheduler.
//! * `agent`, `host`, `channels`, `link`, `leader`, `breaking`: its components, and how they fail.
//! * `costs`: the measured cost of crashes, compared with the prediction.
//! * `deadlocks`: sessions whose recovery ignores the protocol.
//! * `truth`, `program`, `outside`, `person`: the ground truth, and models of workers, external systems and external roles.
//! * `invariants`: the checked invariants, one file each.

mod agent;
mod blobs;
mod breaking;
mod channels;
mod costs;
mod coverage;
mod deadlocks;
mod disk;
mod faults;
mod host;
mod invariants;
mod leader;
mod link;
mod network;
pub mod nodes;
mod outside;
mod person;
mod program;
mod protocols;
mod setting;
mod steps;
mod time;
mod trace;
mod truth;
mod world;

use std::collections::BTreeSet;
use std::fmt;

pub use costs::{Redone, crash_of};
pub use coverage::Coverage;
pub use deadlocks::{SessionOutcome, without_protocol};
pub use invariants::Violation;

use rekindle_deployment_core::RoleStatus;

use crate::schedule::SeededRng;
use faults::Fault;
use invariants::{replicas, watched};
use setting::Scenario;
use trace::Trace;
use world::World;

/// One run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    /// Determines the whole run.
    pub seed: u64,
    /// Faults that are left out, by number.
    pub without: BTreeSet<usize>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome<C = Coverage> {
    /// The first invariant that did not hold.
    pub violation: Option<Violation>,
    /// Counters of the behaviour that the run exercised.
    pub coverage: C,
    /// The end of the trace, if requested.
    pub trace: Vec<String>,
    /// The numbers of the faults that were injected.
    faults: Vec<usize>,
}

impl From<u64> for Case {
    fn from(seed: u64) -> Self {
        Case { seed, without: BTreeSet::new() }
    }
}

/// Runs a case, recording a trace if `traced`.
pub fn run(case: &Case, traced: bool) -> Outcome {
    let (setting, faults) = draw(case);
    run_in(case.seed, setting, faults, traced)
}

fn draw(case: &Case) -> (Scenario, Vec<faults::PlannedFault>) {
    let mut dice = SeededRng::new(case.seed);
    let setting = match case.seed % 20 {
        2 => Scenario::draw_tight(&mut dice),
        17 => Scenario::draw(&mut dice).with_external_role(),
        _ => Scenario::draw(&mut dice),
    };
    let setting = setting.with_labels(case.seed).bounded(case.seed);
    let faults = faults::plan(case.seed, &mut dice, &setting, &case.without);
    (setting, faults)
}

/// Names of all kinds of faults.
pub fn kinds() -> Vec<String> {
    Fault::ALL.into_iter().chain(Fault::OTHERS).map(|fault| format!("{fault:?}")).collect()
}

/// Number and kind of each fault of a case.
pub fn planned(case: &Case) -> Vec<(usize, String)> {
    draw(case).1.iter().map(|planned| (planned.number, format!("{:?}", planned.fault))).collect()
}

/// The peak resource usage of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeakUsage {
    /// The most events that an agent retained for a role.
    pub events: usize,
    /// Bytes of the session in the replicated state, as JSON.
    pub state: usize,
}

/// Runs a session of about `events` events per role, with faults.
pub fn run_long(seed: u64, events: usize) -> (Outcome, PeakUsage) {
    let mut dice = SeededRng::new(seed);
    let setting = Scenario::draw_long(&mut dice, events).bounded(seed);
    let faults = faults::plan(seed, &mut dice, &setting, &BTreeSet::new());
    let mut held = PeakUsage::default();
    let outcome = run_and(seed, setting, faults, true, |world| {
        held = PeakUsage { events: world.checks.remembered, state: world.checks.session_bytes };
    });
    (outcome, held)
}

/// Crashes some roles while the session is quiescent, and returns every role's position after the recovery. `salt`
/// determines the scheduling after the crashes.
pub fn cut_after(seed: u64, salt: u64) -> Result<Vec<u64>, Violation> {
    let mut dice = SeededRng::new(seed);
    let mut setting = Scenario::draw(&mut dice);
    // Disable the restart budget: whether it counts a failure that another failure's recovery covers depends on the order of the two.
    (setting.spec.budget.max_restarts, setting.spec.budget.widen) = (1_000, false);
    setting.spec.roles.iter_mut().for_each(|role| role.stall_timeout_ms = None);
    let (before, crashes) = (dice.below(400), 1 + dice.below(2));
    let draws: Vec<u64> = (0..crashes).map(|_| dice.roll()).collect();
    let mut cut = Vec::new();
    watched(|| {
        let mut world = World::new(seed, setting, Vec::new(), Trace::default());
        world.steps(before);
        world.working = false;
        world.steps(QUIESCENCE_STEPS);
        for draw in draws {
            world.kill_worker(draw);
        }
        world.seed ^= salt;
        world.steps(2 * QUIESCENCE_STEPS);
        cut = world.cut();
    })?;
    Ok(cut)
}

/// Enough steps for all messages in flight to be delivered.
const QUIESCENCE_STEPS: usize = 1_500;

fn run_in(seed: u64, setting: Scenario, faults: Vec<faults::PlannedFault>, traced: bool) -> Outcome {
    run_and(seed, setting, faults, traced, |_| ())
}

fn run_and(
    seed: u64,
    setting: Scenario,
    faults: Vec<faults::PlannedFault>,
    traced: bool,
    look: impl FnOnce(&World),
) -> Outcome {
    let numbers = faults.iter().map(|planned| planned.number).collect();
    let trace = if traced { Trace::on() } else { Trace::default() };
    let header = traced.then(|| setting.to_string());
    let mut world = None;
    let ran = watched(|| {
        let world = world.insert(World::new(seed, setting, faults, trace));
        world.run();
        world.finish();
    });
    let (mut coverage, mut trace) = (Coverage::default(), Vec::new());
    if let Some(mut world) = world {
        coverage = std::mem::take(&mut world.coverage);
        coverage.steps = world.step;
        coverage.entries = world.index;
        coverage.recoveries = world.checks.recoveries;
        coverage.asked_of_disks = world.checks.asked_of_disks as u64;
        coverage.older_disks = world.checks.older_disks;
        coverage.lost_states = world.blobs.missed as u64;
        coverage.steps_remembered = world.outside.remembered;
        coverage.steps_unknown = world.outside.unknown;
        coverage.withdrawn_answers = world.withdrawals();
        coverage.checkpoint_requests = world.checks.limits.requests;
        look(&world);
        trace = world.trace.into_lines();
    }
    drop(trace.splice(0..0, header));
    Outcome { violation: ran.err(), coverage, trace, faults: numbers }
}

/// Removes faults for as long as the same invariant is still violated, leaving only those that are needed.
pub fn shrink(case: &Case) -> Case {
    shrink_with(|case| run(case, false), case)
}

/// Like [`shrink`], with `run` to run each case.
pub fn shrink_with<C>(run: impl Fn(&Case) -> Outcome<C>, case: &Case) -> Case {
    let mut smallest = case.clone();
    let first = run(case);
    let Some(violation) = &first.violation else { return smallest };
    let mut left = first.faults;
    loop {
        let before = left.len();
        for number in left.clone() {
            let mut fewer = smallest.clone();
            fewer.without.insert(number);
            let outcome = run(&fewer);
            if outcome.violation.as_ref().is_some_and(|found| found.invariant == violation.invariant) {
                (smallest, left) = (fewer, outcome.faults);
            }
        }
        if left.len() == before {
            return smallest;
        }
    }
}

impl fmt::Display for Case {
    /// The format that [`Case::read`] parses.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        if !self.without.is_empty() {
            let without: Vec<String> = self.without.iter().map(usize::to_string).collect();
            write!(f, " without {}", without.join(","))?;
        }
        Ok(())
    }
}

impl Case {
    /// Parses a line such as `17 without 2,5`. A `#` starts a comment.
    pub fn read(line: &str) -> Result<Self, String> {
        let malformed = || format!("invalid line `{line}`; expected: SEED [without NUMBERS]");
        let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
        let (seed, without) = match words.as_slice() {
            [seed] => (seed, ""),
            [seed, "without", without] => (seed, *without),
            _ => return Err(malformed()),
        };
        let numbers = without.split(',').filter(|number| !number.is_empty()).map(str::parse);
        let without = numbers.collect::<Result<_, _>>().map_err(|_| malformed())?;
        Ok(Case { seed: seed.parse().map_err(|_| malformed())?, without })
    }
}

impl World {
    fn steps(&mut self, count: usize) {
        for _ in 0..count {
            if self.has_ended() {
                return;
            }
            self.next_step();
        }
    }

    /// The position of every role.
    fn cut(&self) -> Vec<u64> {
        let here = self.agents.iter().filter_map(|agent| agent.session.as_ref());
        let now: Vec<RoleStatus> = here.flat_map(|session| session.describe(self.instant())).collect();
        let known = self.session().numbered_roles();
        known
            .map(|(id, role)| {
                let now = now.iter().find(|now| now.role == id && now.incarnation == role.incarnation);
                now.map_or(role.progress.known(), |now| now.position)
            })
            .collect()
    }

    /// The final checks: the session completed, every message was delivered, and the replicas agree.
    fn finish(&mut self) {
        use rekindle_statemachine::command::Outcome;
        use rekindle_statemachine::session::Phase;
        if !matches!(self.session().phase, Phase::Ended { outcome: Outcome::Completed, .. }) {
            invariants::broken("completion", format!("the session did not complete: {}", self.stuck()));
        }
        self.check_messages();
        self.check_outputs();
        if let Some(log) = self.log.take() {
            let place = self.dice.below(log.len());
            replicas::check(&self.machine, &log, place);
        }
    }
}
