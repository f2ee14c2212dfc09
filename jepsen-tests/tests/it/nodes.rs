//! The simulation of real nodes passes for the first seeds, and catches injected bugs.

use rekindle_jepsen::search::{search_with, tell_with};
use rekindle_jepsen::sim::Case;
use rekindle_jepsen::sim::nodes::{CaseRunner, Coverage, Workload};

fn play(nodes: usize, mutant: Option<&str>) -> CaseRunner {
    let program = env!("CARGO_BIN_EXE_rekindle-jepsen").into();
    CaseRunner { program, nodes, workload: Workload::Commands, mutant: mutant.map(str::to_owned) }
}

/// Runs the first seeds, which must all pass. `rekindle-jepsen sim --nodes 3 --apps --seeds N` runs more.
fn search(play: &CaseRunner, seeds: u64) -> Coverage {
    let run = |case: &Case, traced| play.run(case, traced);
    let found = search_with(run, 1, seeds, 2, std::time::Duration::MAX);
    if let Some((seed, _)) = found.failed {
        panic!("{} nodes: {}", play.nodes, tell_with(run, &Case::from(seed)));
    }
    assert_eq!((found.seeds, found.coverage.undecided), (seeds, 0));
    found.coverage
}

#[test]
fn a_seed_with_app_sessions_passes() {
    let met = search(&CaseRunner { workload: Workload::Apps, ..play(3, None) }, 1);
    assert!(met.app_sessions > 1, "{met}");
}

#[test]
fn the_first_seeds_pass() {
    let (with_apps, without_apps) = (20, 20);
    let mut met = search(&CaseRunner { workload: Workload::Apps, ..play(3, None) }, with_apps);
    assert!(met.app_sessions > with_apps && met.app_recoveries > 0 && met.loads > with_apps, "{met}");
    met += &search(&play(3, None), without_apps);
    assert_eq!(met.missing(3), Vec::<String>::new(), "{met}");
    assert!(met.repeated > 0 && met.snapshots > 0 && met.damaged > 0, "{met}");
    assert!(met.leaders > with_apps + without_apps, "{met}");
    search(&play(5, None), 8);
}

#[test]
fn timers_and_schedules_follow_true_time() {
    let met = search(&CaseRunner { workload: Workload::Clocks, ..play(3, None) }, 2);
    assert!(met.app_sessions > 0, "{met}");
}

#[test]
fn a_clock_that_is_not_set_by_a_majority_is_caught() {
    for mutant in ["ClockNeverSet", "OwnClockTrusted"] {
        let play = CaseRunner { workload: Workload::Clocks, ..play(3, Some(mutant)) };
        let found = play.run(&Case::from(1), false).violation;
        assert_eq!(found.map(|found| found.invariant), Some("time"), "{mutant}");
    }
}

/// Every mutant is caught within this many seeds.
const SEEDS_FOR_MUTANTS: u64 = 10;

#[test]
fn every_mutant_is_caught() {
    // The invariants that may catch each mutant.
    let mutants: [(&str, &[&str]); 4] = [
        ("WritesNotSynced", &["leaders", "decided", "completeness", "linearizable", "process"]),
        ("VoteForgotten", &["leaders", "decided", "completeness", "linearizable", "progress"]),
        ("StaleReads", &["linearizable"]),
        ("AnswersForgotten", &["requests"]),
    ];
    for (mutant, invariants) in mutants {
        let play = play(3, Some(mutant));
        let found = (1..=SEEDS_FOR_MUTANTS).find_map(|seed| play.run(&Case::from(seed), false).violation);
        let found = found.unwrap_or_else(|| panic!("`{mutant}` is not caught within {SEEDS_FOR_MUTANTS} seeds"));
        assert!(invariants.contains(&found.invariant), "{mutant}: {}: {}", found.invariant, found.what);
    }
}

/// Logging is set up on another thread, because it could otherwise change a run and hide its failure.
#[test]
fn the_same_seed_is_the_same_run() {
    for (seed, nodes) in [(2, 3), (3, 3), (4, 5)] {
        let (play, case) = (play(nodes, None), Case::from(seed));
        let (once, again) = (play.run(&case, true), play.run(&case, true));
        assert!(once.violation.is_none() && once.trace.len() > 100, "seed {seed}: {:?}", once.violation);
        assert_eq!(play.run(&case, false).coverage, once.coverage, "seed {seed} is another run when it is told");
        assert_eq!((once.trace, once.coverage), (again.trace, again.coverage), "seed {seed}");
    }
}

/// Each line of the file holds a cluster size and a case.
#[test]
fn regression_cases_pass() {
    let lines = include_str!("../../regressions/sim/nodes.txt").lines();
    for line in lines.filter(|line| !line.trim_start().starts_with('#')) {
        let (nodes, case) = line.split_once(' ').expect("the number of nodes, and a case");
        let (play, case) = (play(nodes.parse().expect("a number"), None), Case::read(case).expect("a case"));
        let outcome = play.run(&case, false);
        assert!(outcome.violation.is_none(), "{line}: {}", tell_with(|case, traced| play.run(case, traced), &case));
    }
}
