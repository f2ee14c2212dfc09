//! The same seed gives the same fault schedule.

use std::time::Duration;

use rekindle_jepsen::faults::{Fault, parse};
use rekindle_jepsen::schedule::{WARMUP, plan, read, text};

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn a_seed_decides_the_schedule() {
    assert_eq!(plan(7, MINUTE, &Fault::ALL), plan(7, MINUTE, &Fault::ALL));
    assert_ne!(plan(7, MINUTE, &Fault::ALL), plan(8, MINUTE, &Fault::ALL));
}

#[test]
fn a_schedule_round_trips_through_text() {
    let planned = plan(3, MINUTE, &Fault::ALL);
    assert_eq!(read(&format!("# a note\n\n{}", text(&planned))), Ok(planned));
    assert!(read("1 2 halves").is_err());
    assert!(read("1 2 quarters 4").is_err());
}

#[test]
fn faults_do_not_overlap_and_end_within_the_run() {
    for seed in 0..100 {
        let planned = plan(seed, MINUTE, &Fault::ALL);
        assert!(planned[0].at >= WARMUP);
        for pair in planned.windows(2) {
            assert!(pair[0].at + pair[0].lasts < pair[1].at, "{pair:?}");
        }
        assert!(planned.iter().all(|fault| fault.at + fault.lasts <= MINUTE));
    }
}

#[test]
fn a_long_schedule_includes_every_fault() {
    let planned = plan(1, 10 * MINUTE, &Fault::ALL);
    for fault in Fault::ALL {
        assert!(planned.iter().any(|planned| planned.fault == fault), "{fault}");
    }
}

#[test]
fn faults_are_parsed_by_name() {
    assert_eq!(parse("kill-leader, halves"), Ok(vec![Fault::KillLeader, Fault::Halves]));
    assert_eq!(parse("all").map(|all| all.len()), Ok(Fault::ALL.len()));
    assert!(parse("earthquake").expect_err("no such fault").contains("majority-ring"));
}

#[test]
fn regression_schedules_parse() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions");
    let mut count = 0;
    for entry in std::fs::read_dir(folder).expect("the folder is there") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            // Skip the directory of simulation seeds.
            continue;
        }
        let found = std::fs::read_to_string(&path).expect("readable");
        let planned = read(&found).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert!(!planned.is_empty(), "{}", path.display());
        count += 1;
    }
    assert!(count > 0);
}
