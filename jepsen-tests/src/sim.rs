//! A deterministic simulation of real nodes and real clients over simulated disks, networks and clocks.
//!
//! A [`Case`] is a seed, minus some of its faults. The same case gives the same run.
//!
//! The whole node runs unmodified: consensus, log, services and bootstrap. Each machine has its own runtime, and a
//! single thread runs them in turn whenever one has work; virtual time stands still meanwhile. Dropping a runtime
//! simulates a crash, and not polling it simulates a pause.
//!
//! Faults are injected first. Then a random majority heals while the rest stays broken, and a write must be
//! acknowledged soon. Finally everything heals, and the nodes must converge.
//!
//! Each run gets its own process (see [`CaseRunner`]), so that process-wide library state, such as tokio's random
//! seeds, is the same every time.
//!
//! * `setting`, `faults`: the scenario that a seed generates;
//! * `world`, `machine`: time and scheduling; `breaking`: injecting and ending faults;
//! * `node`, `disk`, `network`: what nodes run on; `clients`, `operator`: the workload;
//! * `agent`, `roles`, `naps`: the agents and model workers for orders and timers, if the case has any;
//! * `timekeeping`: a scenario of its own, which checks timers and schedules against true time;
//! * `invariants`: the checked invariants, one file each.
//!
//! `--orders` adds two agents with the real engine and the real streams to the leader. Model workers play the
//! deterministic orders. One step in six crashes its worker after the effect, and a quarter of those crashes take the
//! agent too. The checkers are those of real runs.
//!
//! `--clocks` checks timers, schedules and `ctx.now()` against true time. It has its own faults: an outage of all nodes
//! for hours, a restart from old copies of the disks, a suspension of all machines, and a leader whose clock runs 3%
//! fast or jumps by days.

mod agent;
mod breaking;
mod case;
mod clients;
mod coverage;
mod disk;
mod faults;
mod invariants;
mod machine;
mod naps;
mod network;
mod node;
mod operator;
mod roles;
mod setting;
mod timekeeping;
mod trace;
mod violation;
mod world;

use std::path::PathBuf;
use std::process::Command;
use std::{io, thread};

use rekindle_node::mutants::Mutant as OfNodes;
use rekindle_protocol::mutants::Mutant as OfProtocols;
use serde::{Deserialize, Serialize};

pub use case::{Case, Outcome, shrink};
pub use coverage::Coverage;
pub use violation::Violation;

use crate::schedule::SeededRng;
use setting::Scenario;
use trace::Trace;
use violation::watched;
use world::World;

/// The simulation thread's stack size. Futures are large in unoptimised builds, and this only reserves address space.
const STACK_BYTES: usize = 256 << 20;

/// What runs on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Clients that start, cancel and read app sessions which never run.
    Names,
    /// Agents that run orders, beside those clients.
    Orders,
    /// Timers and schedules, with faults of their own.
    Clocks,
}

impl Workload {
    /// The workload for the flags `--orders` and `--clocks`.
    pub fn from_flags(orders: bool, clocks: bool) -> Self {
        match (orders, clocks) {
            (_, true) => Workload::Clocks,
            (true, false) => Workload::Orders,
            (false, false) => Workload::Names,
        }
    }

    fn flag(self) -> Option<&'static str> {
        match self {
            Workload::Names => None,
            Workload::Orders => Some("--orders"),
            Workload::Clocks => Some("--clocks"),
        }
    }
}

/// Runs each case in a child process.
#[derive(Clone, Debug)]
pub struct CaseRunner {
    /// Path of `rekindle-jepsen`, which runs one case.
    pub program: PathBuf,
    /// The cluster size.
    pub nodes: usize,
    /// What runs on the nodes.
    pub workload: Workload,
    /// The name of a bug to inject into the product.
    pub mutant: Option<String>,
}

/// The result of a run, as sent to the parent process.
#[derive(Debug, Default, Serialize, Deserialize)]
struct CaseReport {
    violation: Option<(String, String)>,
    coverage: Coverage,
    trace: Vec<String>,
    faults: Vec<usize>,
}

impl CaseRunner {
    /// Names of all fault kinds that are possible at this cluster size.
    pub fn kinds(&self) -> Vec<String> {
        faults::Fault::all(self.nodes).iter().map(ToString::to_string).collect()
    }

    /// The number and kind of each fault in a case.
    pub fn planned(&self, case: &Case) -> Vec<(usize, String)> {
        draw(case, self.nodes).1.iter().map(|planned| (planned.number, planned.fault.to_string())).collect()
    }

    /// Runs a case, recording a trace if `traced`.
    pub fn run(&self, case: &Case, traced: bool) -> Outcome {
        let without: Vec<String> = case.without.iter().map(usize::to_string).collect();
        let mut command = Command::new(&self.program);
        command.args(["one", "--nodes", &self.nodes.to_string(), "--seed", &case.seed.to_string()]);
        command.args((!without.is_empty()).then(|| format!("--without={}", without.join(","))));
        command.args(traced.then_some("--traced")).args(self.workload.flag());
        command.args(self.mutant.iter().map(|name| format!("--mutant={name}")));
        let told = command.output().and_then(|output| {
            serde_json::from_slice(&output.stdout).map_err(|_| {
                let words = String::from_utf8_lossy(&output.stderr);
                io::Error::other(format!("it exited with {}: {}", output.status, words.trim()))
            })
        });
        let told = told.unwrap_or_else(|error| CaseReport {
            violation: Some((invariants::PROCESS.to_owned(), error.to_string())),
            ..CaseReport::default()
        });
        let violation = told.violation.map(|(name, what)| {
            let known = invariants::ALL.into_iter().find(|known| *known == name);
            Violation { invariant: known.unwrap_or(invariants::ASSERT), what }
        });
        Outcome { violation, coverage: told.coverage, trace: told.trace, faults: told.faults }
    }
}

/// Runs a case in this process, which must not have run another one. Returns the JSON report that [`CaseRunner::run`] parses.
pub fn one(
    case: &Case,
    (nodes, workload): (usize, Workload),
    traced: bool,
    mutant: Option<&str>,
) -> Result<String, String> {
    let (case, mutant) = (case.clone(), mutant.map(str::to_owned));
    if traced {
        world::hear_the_log()?;
    }
    let run = move || {
        rekindle_virtual::enter(case.seed);
        rekindle_node::seed_thread(case.seed);
        if let Some(name) = mutant
            && !inject(&name)
        {
            return Err(format!("this build has no mutant `{name}`"));
        }
        serde_json::to_string(&play(&case, (nodes, workload), traced)).map_err(|error| error.to_string())
    };
    let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(run).map_err(|error| error.to_string())?;
    thread.join().unwrap_or_else(|_| Err("the simulation itself panicked".to_owned()))
}

fn inject(name: &str) -> bool {
    let of_nodes = OfNodes::ALL.into_iter().find(|mutant| format!("{mutant:?}") == name);
    let of_protocols = Some(OfProtocols::AnswersForgotten).filter(|mutant| format!("{mutant:?}") == name);
    of_nodes.is_some_and(OfNodes::inject) || of_protocols.is_some_and(OfProtocols::inject)
}

fn draw(case: &Case, nodes: usize) -> (Scenario, Vec<faults::PlannedFault>) {
    let mut dice = SeededRng::new(case.seed);
    let setting = Scenario::draw(&mut dice, nodes);
    (setting, faults::plan(&mut dice, nodes, &case.without))
}

fn play(case: &Case, (nodes, workload): (usize, Workload), traced: bool) -> CaseReport {
    let (mut setting, mut faults) = draw(case, nodes);
    setting.has_orders = workload == Workload::Orders;
    if workload == Workload::Clocks {
        faults.clear();
        // All clocks but one show true time. After a restore, the invariants need the whole log.
        setting.drift = 0;
        setting.compaction = rekindle_node::Compaction::default();
    }
    let numbers = faults.iter().map(|planned| planned.number).collect();
    let header = traced.then(|| setting.to_string());
    let mut world = None;
    let ran = watched(|| {
        let trace = if traced { Trace::on() } else { Trace::default() };
        let world = world.insert(World::new(case.seed, setting, faults, trace));
        match workload {
            Workload::Names | Workload::Orders => world.run(),
            Workload::Clocks => timekeeping::run(world, case.seed),
        }
    });
    let violation = ran.err().map(|violation| (violation.invariant.to_owned(), violation.what));
    let (coverage, trace) = world.map_or_else(Default::default, World::into_story);
    CaseReport { violation, coverage, trace: header.into_iter().chain(trace).collect(), faults: numbers }
}
