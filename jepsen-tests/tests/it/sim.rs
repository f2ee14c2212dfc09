//! The simulation of the real state machine and agent cores passes for the first seeds, and catches injected bugs.

use std::collections::BTreeSet;

use rekindle_jepsen::search::{FaultFilter, search, tell};
use rekindle_jepsen::sim::{self, Case, SessionOutcome};
use rekindle_protocol::mutants::{Mutant, with};
use rekindle_testkit::by_tier;

/// The deployment engine is frozen, so it gets few seeds. `rekindle-jepsen sim --seeds N` runs more.
#[test]
fn the_first_seeds_pass() {
    let seeds = by_tier(200, 500);
    let found = search(1, seeds, 2);
    if let Some((seed, _)) = found.failed {
        panic!("{}", tell(&Case::from(seed)));
    }
    let met = &found.coverage;
    assert_eq!((found.seeds, met.missing()), (seeds, Vec::new()), "{met}");
    assert!(met.recoveries > seeds && met.asked_of_disks > seeds / 50, "{met}");
    assert!(met.steps_remembered > seeds / 10 && met.steps_unknown > seeds / 100, "{met}");
    assert!(met.withdrawn_answers > seeds / 500 && met.checkpoint_requests > seeds / 50, "{met}");
}

/// Every mutant is caught within a given number of seeds.
#[test]
fn every_mutant_is_caught() {
    let caught = |mutant: Mutant, seeds: u64| {
        let caught = |seed: &u64| with(mutant, || sim::run(&Case::from(*seed), false).violation.is_some());
        (1..=seeds).find(caught)
    };
    let seeds = |mutant: Mutant| match mutant {
        Mutant::RunWithoutAddresses => 1,
        Mutant::LineOffByOne | Mutant::StableLineTooHigh | Mutant::AnswersForgotten => 100,
        Mutant::MessageForgotten | Mutant::ForgottenBeforeApplied | Mutant::NameAsIdentity => 200,
        Mutant::FencingOff => 500,
        Mutant::AcknowledgedBeforeHeld | Mutant::StepForgottenEarly | Mutant::EventBeforeOutput => 2_000,
        Mutant::AnswerToAnyQuestion | Mutant::NoCheckpointBeforeLimit => 1_000,
        other => panic!("{other:?} has no number of seeds"),
    };
    let missed: Vec<Mutant> = Mutant::ALL.into_iter().filter(|it| caught(*it, seeds(*it)).is_none()).collect();
    assert_eq!(missed, []);
}

#[test]
fn regression_cases_pass() {
    for line in
        include_str!("../../regressions/sim/seeds.txt").lines().filter(|line| !line.trim_start().starts_with('#'))
    {
        let case = Case::read(line).expect("a case");
        assert!(sim::run(&case, false).violation.is_none(), "{line}: {}", tell(&case));
    }
}

/// Other recovery strategies can deadlock. Deadlocks are detected, with no false positives.
/// Only the cycle is queried, or a role that waits for it would restart the detection endlessly.
#[test]
fn deadlocks_are_detected_without_false_positives() {
    let fates: Vec<SessionOutcome> = (1..=400)
        .map(|seed| sim::without_protocol(seed).unwrap_or_else(|broken| panic!("seed {seed}: {}", broken.what)))
        .collect();
    for fate in [SessionOutcome::Ended, SessionOutcome::Deadlock] {
        let count = fates.iter().filter(|it| **it == fate).count();
        assert!(count > 10, "{count} of 400 are {fate:?}");
    }
}

#[test]
fn the_fault_filter_keeps_only_the_named_faults() {
    let kinds = FaultFilter::read("kill-worker, Freeze", sim::kinds()).expect("both are known");
    let left = (1..100).map(Case::from).flat_map(|case| sim::planned(&kinds.narrow(&case, sim::planned(&case))));
    assert_eq!(left.map(|(_, kind)| kind).collect::<BTreeSet<_>>(), ["Freeze", "KillWorker"].map(str::to_owned).into());
    assert!(FaultFilter::read("flood", sim::kinds()).is_err_and(|error| error.contains("KillAgent")));
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in 1..20 {
        let case = Case::from(seed);
        let (once, again) = (sim::run(&case, true), sim::run(&case, true));
        assert_eq!((once.trace, once.coverage), (again.trace, again.coverage), "seed {seed}");
    }
}

/// The shrunk case violates the same invariant, and survives a round trip through text.
#[test]
fn a_failing_case_is_shrunk() {
    with(Mutant::LineOffByOne, || {
        let fails = |seed: &u64| sim::run(&Case::from(*seed), false).violation.is_some();
        let case = Case::from((1..1_000).find(fails).expect("a mutant that is caught"));
        let smallest = sim::shrink(&case);
        assert!(!smallest.without.is_empty());
        assert_eq!(Case::read(&smallest.to_string()), Ok(smallest.clone()));
        let (first, last) = (sim::run(&case, false).violation, sim::run(&smallest, false).violation);
        assert_eq!(first.map(|it| it.invariant), last.map(|it| it.invariant));
    });
}

/// Events per role in a long session. `REKINDLE_EVENTS` can raise it; the same bounds must still hold.
const EVENTS: usize = 40_000;

/// The data that agents and the replicated state retain for a session does not grow with the session's length.
#[test]
#[expect(clippy::print_stdout, reason = "how much is held is what somebody looks for")]
fn a_long_session_is_garbage_collected_as_it_runs() {
    let events = std::env::var("REKINDLE_EVENTS").map_or(EVENTS, |events| events.parse().expect("a number"));
    let mut least = usize::MAX;
    for seed in [1, 2, 5, 7, 17] {
        let (outcome, held) = sim::run_long(seed, events);
        assert_eq!(outcome.violation, None, "seed {seed}: {}", outcome.trace.join("\n"));
        assert!(held.events > 0 && held.state > 0, "seed {seed}");
        least = least.min(held.events);
        println!("seed {seed}: {events} events of each role, held at most {held:?}");
    }
    // The bounds are set by stateless roles, which rarely report. If all roles checkpoint, almost nothing is retained.
    assert!(least < events / 40, "each session holds {least} events or more");
}

/// The same failures in the same run give the same role positions after recovery, regardless of the order of reports,
/// directives and replies.
#[test]
fn any_order_of_events_ends_in_the_same_cut() {
    let mut cuts = BTreeSet::new();
    for seed in 1..=200 {
        let cut = sim::cut_after(seed, 0).expect("it holds");
        for salt in 1..=3 {
            assert_eq!(sim::cut_after(seed, salt), Ok(cut.clone()), "seed {seed}, order {salt}");
        }
        cuts.insert(cut);
    }
    assert!(cuts.len() > 20, "only {} different ones", cuts.len());
}
