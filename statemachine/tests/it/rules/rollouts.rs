//! When sessions may move between the versions of a service.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::permits::Limit;
use rekindle_model::limits::VERSIONS;
use rekindle_model::revision::attached::{RunId, Service};
use rekindle_model::revision::rollout::{Canary, Rollout};
use rekindle_protocol::mutants::{self, Mutant};

fn service(version: &str) -> Service {
    Service { version: version.to_owned(), ..Service::default() }
}

/// A worker without a version. Its code has the one role of a workflow, whose name is the first letter of `code`.
fn build(code: &str) -> Service {
    let machines = [(u64::from(code.as_bytes()[0]), <_>::default())].into();
    Service { code: code.to_owned(), machines, ..service("default") }
}

/// `+v` starts a worker, `-v` disconnects all of that version, `~v` reconnects one, `!v` releases it, `%v` makes it a canary beside
/// `old`, and a number lets seconds pass.
fn play(events: &str, worker: fn(&str) -> Service) -> (Rollout, EntryTime) {
    let mut rollout = Rollout::default();
    let mut present = Vec::<Arc<Service>>::new();
    let mut now = EntryTime(0);
    let whole = BTreeSet::new();
    for event in events.split(' ') {
        match event.split_at(1) {
            ("+", name) => {
                rollout.note_start(&worker(name), &present);
                present.push(Arc::new(worker(name)));
            }
            ("~", name) => present.push(Arc::new(worker(name))),
            ("-", name) => present.retain(|service| service.name() != name),
            ("!", name) if rollout.release_build(name, &whole) => {}
            ("!", name) => rollout.release(name, &whole),
            ("%", name) => rollout.start_canary(name, &whole, Canary { share: 10, current: "old".to_owned() }, now),
            _ => now.0 += 1_000 * event.parse::<u64>().expect("seconds"),
        }
        rollout.observe(&present, now);
        rollout.observe_builds(&present, now);
    }
    (rollout, now)
}

fn may_move(events: &str, versions: (&str, &str), is_ready: bool) -> bool {
    let (rollout, now) = play(events, service);
    rollout.allows_move(&BTreeSet::new(), versions, is_ready, now)
}

/// Events, and whether a session that is ready, and one that waits, then move back to the old version.
const VERSION_HISTORIES: &[(&str, [bool; 2])] = &[
    ("+old +new -new 14", [false, false]),
    ("+old +new -new 15", [true, false]),
    ("+old +new -new 10 +new -new 10", [false, false]),
    ("+old +new -old -new 900 ~old 4", [false, false]),
    ("+old +new !old", [true, true]),
    ("+old +new !old -new +new", [true, true]),
    ("+old +new !old !new", [false, false]),
    ("+old +new !old %new", [false, false]),
];

/// Events, and whether the build `a1` then gets sessions.
const BUILD_HISTORIES: &[(&str, bool)] = &[
    ("+a1 +a2", false),
    ("+a1 +a2 -a2 14", false),
    ("+a1 +a2 -a2 15", true),
    ("+a1 +a2 -a2 15 +a2", false),
    // Another program serves another workflow.
    ("+a1 +b1", true),
    // An edit is reverted, with or without an overlap.
    ("+a1 -a1 +a2 -a2 +a1", true),
    ("+a1 -a1 +a2 +a1", false),
    ("+a1 -a1 +a2 +a1 -a2", true),
    // None of these is a reversal: another replica, a reconnection, a reversal that was given up.
    ("+a1 +a2 +a1 -a2", false),
    ("+a1 +a2 -a1 ~a1 -a2", false),
    ("+a1 -a1 +a2 +a1 -a1 ~a1 -a2", false),
    ("+a1 +a2 !a1", true),
    ("+a1 +a2 !a1 !a2", false),
];

fn moves_back(events: &str) -> [bool; 2] {
    [true, false].map(|is_ready| may_move(events, ("new", "old"), is_ready))
}

fn first_build_serves(events: &str) -> bool {
    play(events, build).0.apply_to(&build("a1")).superseded.is_empty()
}

#[test]
fn sessions_move_back_from_a_withdrawn_version_or_if_they_are_ready_and_it_is_gone() {
    for &(events, expected) in VERSION_HISTORIES {
        assert_eq!(moves_back(events), expected, "{events}");
        assert!(may_move(events, ("old", "new"), false), "{events}");
    }
}

#[test]
fn older_code_without_a_version_serves_only_when_newer_code_is_gone() {
    for &(events, expected) in BUILD_HISTORIES {
        assert_eq!(first_build_serves(events), expected, "{events}");
    }
}

#[test]
fn the_histories_catch_each_faulty_rule() {
    let versions_differ = || VERSION_HISTORIES.iter().any(|&(events, expected)| moves_back(events) != expected);
    let builds_differ = || BUILD_HISTORIES.iter().any(|&(events, expected)| first_build_serves(events) != expected);
    assert!(mutants::with(Mutant::RestartIsUndo, || versions_differ() && builds_differ()));
    assert!(mutants::with(Mutant::ReplicaIsReturn, builds_differ));
}

#[test]
fn only_the_current_version_is_eligible_beside_a_canary_and_a_later_one_again_after_a_rollback() {
    for (events, expected) in [
        ("+old %new +new +next", [true, false, false]),
        ("+old %new +new +next !new", [true, true, false]),
        ("+old %new +new !old +next", [true, false, true]),
    ] {
        let (rollout, _) = play(events, service);
        assert_eq!(
            ["old", "new", "next"].map(|name| rollout.is_eligible(name, &BTreeSet::new())),
            expected,
            "{events}"
        );
    }
}

#[test]
fn the_newest_version_with_workers_sets_a_limit_and_a_run_does_not() {
    let bank = |version, concurrent, run| {
        let limits = [("mainframe".to_owned(), Limit { rate: None, concurrent: Some(concurrent) })].into();
        Arc::new(Service { roles: ["bank".to_owned()].into(), limits, run, ..service(version) })
    };
    let services = [bank("old", 1, None), bank("new", 2, None), bank("script", 3, Some(RunId(1)))];
    let mut rollout = Rollout::default();
    for (present, concurrent) in [(3, 2), (0, 2), (1, 1)] {
        rollout.observe(&services[..present], EntryTime(0));
        assert_eq!(rollout.limits["mainframe"].concurrent, Some(concurrent));
    }
}

#[test]
fn the_oldest_version_without_workers_makes_room() {
    let mut rollout = Rollout::default();
    for number in 0..VERSIONS {
        rollout.observe(&[service("first"), service(&number.to_string())].map(Arc::new), EntryTime(0));
    }
    assert_eq!(["first", "0", "1"].map(|version| rollout.rank(version, &BTreeSet::new())), [1, 0, 3]);
}
