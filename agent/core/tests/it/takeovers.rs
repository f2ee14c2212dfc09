//! Attempts that take time and outlive connections: resets, partitions between workers, agents and the leader, freezes and rollouts.

mod fleet;
mod process;
mod program;

use rekindle_protocol::mutants::{self, Mutant};
use rekindle_testkit::seeds;

use self::fleet::{Regime, simulate};

fn holds(regime: Regime) {
    let run = |seed| simulate(seed, regime).unwrap_or_else(|error| panic!("{regime:?}, seed {seed}: {error}"));
    assert!(seeds(4, 24).map(run).sum::<usize>() > 0, "no attempt was reclaimed");
}

#[test]
fn short_outages_and_rollouts_leave_no_step_in_doubt() {
    holds(Regime::Short);
}

#[test]
fn an_only_worker_loses_no_step_however_long_it_is_silent() {
    holds(Regime::Alone);
}

#[test]
fn a_takeover_never_overlaps_an_attempt_that_can_be_cancelled() {
    holds(Regime::Partitioned);
}

#[test]
fn every_effect_that_a_frozen_worker_repeats_is_listed() {
    holds(Regime::Frozen);
}

#[test]
fn every_mutant_is_caught() {
    let mut missed = vec![
        (Mutant::GrantIdReused, Regime::Short, "given twice"),
        (Mutant::StreamResentWhole, Regime::Short, "stream item"),
        (Mutant::GrantsDieWithAgent, Regime::Short, "in doubt"),
        (Mutant::RecordedEarly, Regime::Short, "charged"),
        (Mutant::DrainedEarly, Regime::Short, "in doubt"),
        (Mutant::UnstartedStaysInDoubt, Regime::Short, "in doubt"),
        (Mutant::TakeoverAfterLease, Regime::Short, "in doubt"),
        (Mutant::LeaderlessTimeCounts, Regime::Short, "in doubt"),
        (Mutant::PermitDiesWithAgent, Regime::Short, "limit"),
        (Mutant::GrantWithoutDeadline, Regime::Partitioned, "twice at once"),
        (Mutant::LapsedOutcomeDropped, Regime::Alone, "in doubt"),
        (Mutant::TakeoverNotListed, Regime::Frozen, "charged"),
    ];
    missed.retain(|&(mutant, regime, symptom)| {
        let is_caught = |seed| simulate(seed, regime).is_err_and(|error| error.contains(symptom));
        !mutants::with(mutant, || (0..200).any(is_caught))
    });
    assert!(missed.is_empty(), "not caught: {missed:?}");
}
