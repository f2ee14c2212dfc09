//! Workers with `max_steps`. Every scenario checks the bound at each step, and that no place is lost.

mod fleet;
mod models;

use rand::RngExt;
use rekindle_model::command::Action;
use rekindle_model::interactions::permits::Limit;
use rekindle_model::revision::{Policy, RevisionSpec};
use rekindle_model::session::lifecycle::Status;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_testkit::seeds;

use self::fleet::Fleet;
use self::models::Batch;
use crate::worker::{Instance, LIMIT};
use crate::{audit, world};

const ORDERS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const BACKLOG: usize = 90;
const PLACES: usize = 3;

type Scenario = fn(u64) -> Result<(), String>;

fn require(holds: bool, problem: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(problem.to_owned()) }
}

fn check(scenario: Scenario) {
    for seed in seeds(2, 12) {
        scenario(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

fn act_as_client(fleet: &mut Fleet<Instance>) {
    if !fleet.random.random_bool(0.1) {
        return;
    }
    fleet.wake();
    for name in ORDERS {
        let (summary, mut details) = fleet.cluster.get(name).expect("it exists");
        if summary.status == Status::Paused {
            let is_wrong = summary.reason.contains("deadlock") || summary.reason.contains("differs");
            fleet.outside.complaints.extend(is_wrong.then_some(summary.reason));
            drop(fleet.cluster.control(name, Action::Resume));
        } else if let Some(question) = details.roles[2].question.take() {
            drop(fleet.cluster.approve(name, question.payload, Some(question.number)));
        }
    }
}

fn disturb(fleet: &mut Fleet<Instance>) {
    let name = ORDERS[fleet.random.random_range(0..ORDERS.len())];
    let worker = fleet.random.random_range(0..fleet.workers.len());
    let agent = fleet.random.random_range(0..fleet.agents.len());
    match fleet.random.random_range(0..600) {
        0..5 => fleet.reset(worker, agent),
        5..8 => fleet.agents[agent].reconnect(&fleet.cluster),
        8..11 => drop(fleet.cluster.control(name, Action::Pause)),
        11..14 => drop(fleet.cluster.control(name, Action::Cancel)),
        14..17 => fleet.cluster.relocate(name, None, &mut fleet.random),
        17..20 => fleet.cluster.relocate(name, Some(fleet.agents[agent].host.clone()), &mut fleet.random),
        20..22 => fleet.add_worker(1 + worker),
        _ => {}
    }
}

/// Steps with permits, timers and compensations compete for what is at first a single place.
fn orders(seed: u64) -> Result<(), String> {
    let mut spec = world::spec();
    if seed % 2 == 1 {
        spec.limits.insert(LIMIT.to_owned(), Limit { rate: None, concurrent: Some(2) });
    }
    let mut fleet = Fleet::new(seed, spec);
    fleet.add_worker(1);
    for (number, name) in ORDERS.iter().enumerate() {
        fleet.start(name, number % 2);
    }
    let calm_from = fleet.cluster.now.0 + 6_000;
    fleet.finish(|fleet| {
        if fleet.cluster.now.0 < calm_from {
            disturb(fleet);
        }
        act_as_client(fleet);
    })?;
    ORDERS.iter().try_for_each(|name| audit::check(&fleet.cluster, &fleet.outside, name).map(drop))
}

fn backlog() -> impl Iterator<Item = String> {
    (0..BACKLOG).map(|number| format!("batch{number}-1"))
}

/// One worker has begun half of the backlog.
fn halfway(seed: u64, spec: RevisionSpec) -> Result<Fleet<Batch>, String> {
    let mut fleet = Fleet::new(seed, spec);
    fleet.add_worker(PLACES);
    for (number, name) in backlog().enumerate() {
        fleet.start(&name, number % 2);
    }
    fleet.run(|fleet| fleet.workers[0].steps >= BACKLOG / 2)?;
    let rest = BACKLOG - fleet.workers[0].steps;
    require((rest - PLACES..=rest).contains(&fleet.waiting_steps()), "the waiting steps are miscounted")?;
    Ok(fleet)
}

/// Returns the number of steps that a second worker runs.
fn scale_out(seed: u64, spec: RevisionSpec) -> Result<usize, String> {
    let mut fleet = halfway(seed, spec)?;
    fleet.add_worker(PLACES);
    fleet.finish(|_| ())?;
    let is_undisturbed = |name: String| fleet.cluster.get(&name).is_some_and(|(_, it)| it.recoveries.is_empty());
    require(backlog().all(is_undisturbed), "a move has caused a recovery")?;
    require(fleet.workers[0].steps + fleet.workers[1].steps == BACKLOG, "a step ran twice")?;
    Ok(fleet.workers[1].steps)
}

fn second_worker(seed: u64) -> Result<(), String> {
    require(scale_out(seed, Batch::spec())? >= BACKLOG / 6, "the new worker ran less than a third")
}

fn nondeterministic_roles(seed: u64) -> Result<(), String> {
    let mut spec = Batch::spec();
    spec.policies = [("clerk".to_owned(), Policy::Checkpoint)].into();
    require(scale_out(seed, spec)? == 0, "a nondeterministic role has moved")
}

fn wide_session(seed: u64) -> Result<(), String> {
    let mut fleet = Fleet::<Batch>::new(seed, Batch::spec());
    fleet.add_worker(PLACES);
    fleet.start("wide-100", 0);
    fleet.run(|fleet| fleet.workers[0].steps > 0)?;
    fleet.start("narrow-1", 0);
    fleet.run(|fleet| fleet.cluster.machine.state().apps().unfinished() < 2)?;
    require(fleet.workers[0].steps < 50, "a session was starved")?;
    fleet.finish(|_| ())
}

#[test]
fn orders_share_few_places_whatever_fails() {
    check(orders);
}

#[test]
fn a_worker_that_joins_takes_its_share_of_the_backlog() {
    check(second_worker);
}

#[test]
fn a_nondeterministic_role_keeps_its_worker() {
    check(nondeterministic_roles);
}

#[test]
fn a_wide_session_starves_no_other() {
    check(wide_session);
}

#[test]
fn a_lost_worker_leaves_no_waiting_step_in_doubt() {
    check(|seed| {
        let mut fleet = halfway(seed, Batch::spec())?;
        (0..2).for_each(|agent| fleet.reset(0, agent));
        fleet.finish(|_| ())?;
        require((1..=PLACES).contains(&fleet.workers[0].steps_in_doubt), "others than the running steps are in doubt")
    });
}

#[test]
fn faulty_rules_for_places_are_caught() {
    let cases: [(Mutant, Scenario, &str); 6] = [
        (Mutant::StepWithoutPlace, orders, "exceeds its bound"),
        (Mutant::PlaceTakenTwice, orders, "exceeds its bound"),
        (Mutant::SparePlaceKept, orders, "stuck"),
        (Mutant::WaitingRoleStays, second_worker, "less than a third"),
        (Mutant::NondeterministicRoleMoves, nondeterministic_roles, "move"),
        (Mutant::EndlessTurn, wide_session, "starved"),
    ];
    for (mutant, scenario, symptom) in cases {
        let is_caught = |seed| scenario(seed).is_err_and(|error| error.contains(symptom));
        assert!(mutants::with(mutant, || (0..10).any(is_caught)), "{mutant:?} was not caught");
    }
}
