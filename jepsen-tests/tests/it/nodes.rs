//! The simulation of real nodes passes for the first seeds, and catches injected bugs.

use std::collections::BTreeSet;

use rekindle_jepsen::search::{self, FaultFilter, tell};
use rekindle_jepsen::sim::{Case, CaseRunner, Coverage, Workload, shrink};

fn play(nodes: usize, mutant: Option<&str>) -> CaseRunner {
    let program = env!("CARGO_BIN_EXE_rekindle-jepsen").into();
    CaseRunner { program, nodes, workload: Workload::Names, mutant: mutant.map(str::to_owned) }
}

/// Runs the first seeds, which must all pass. `rekindle-jepsen sim --orders --seeds N` runs more.
fn search(play: &CaseRunner, seeds: u64) -> Coverage {
    let found = search::search(|case| play.run(case, false), 1, seeds, 2, std::time::Duration::MAX);
    if let Some((seed, _)) = found.failed {
        panic!("{} nodes: {}", play.nodes, tell(play, &Case::from(seed)));
    }
    assert_eq!((found.seeds, found.coverage.undecided), (seeds, 0));
    found.coverage
}

#[test]
fn a_seed_with_app_sessions_passes() {
    let met = search(&CaseRunner { workload: Workload::Orders, ..play(3, None) }, 1);
    assert!(met.app_sessions > 1, "{met}");
}

#[test]
fn the_first_seeds_pass() {
    let (with_orders, without_orders) = (20, 20);
    let mut met = search(&CaseRunner { workload: Workload::Orders, ..play(3, None) }, with_orders);
    assert!(met.app_sessions > with_orders && met.app_recoveries > 0 && met.loads > with_orders, "{met}");
    met += &search(&play(3, None), without_orders);
    assert_eq!(met.missing(3), Vec::<String>::new(), "{met}");
    assert!(met.repeated > 0 && met.snapshots > 0 && met.damaged > 0, "{met}");
    assert!(met.leaders > with_orders + without_orders, "{met}");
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
        assert!(outcome.violation.is_none(), "{line}: {}", tell(&play, &case));
    }
}

#[test]
fn the_fault_filter_keeps_only_the_named_faults() {
    let play = play(3, None);
    let kinds = FaultFilter::read("kill-leader, Pause", play.kinds()).expect("both are known");
    let left = (1..100).map(Case::from).flat_map(|case| play.planned(&kinds.narrow(&case, play.planned(&case))));
    assert_eq!(left.map(|(_, kind)| kind).collect::<BTreeSet<_>>(), ["KillLeader", "Pause"].map(str::to_owned).into());
    assert!(FaultFilter::read("flood", play.kinds()).is_err_and(|error| error.contains("PowerLoss")));
}

/// This mutant needs no fault, so the shrunk case has none.
#[test]
fn a_failing_case_is_shrunk() {
    let play = play(3, Some("AnswersForgotten"));
    let case = (1..100).map(Case::from).find(|case| play.planned(case).len() == 2).expect("a seed with two faults");
    let smallest = shrink(|case| play.run(case, false), &case);
    assert_eq!(play.planned(&smallest), []);
    assert_eq!(Case::read(&smallest.to_string()), Ok(smallest.clone()));
    assert_eq!(play.run(&smallest, false).violation.map(|found| found.invariant), Some("requests"));
}
