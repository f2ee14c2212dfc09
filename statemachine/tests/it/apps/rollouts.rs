//! When sessions may move between the versions of a service.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_protocol::mutants::{self, Mutant};
use rekindle_statemachine::apps::attachment::{RunId, Service};
use rekindle_statemachine::apps::limits::VERSIONS;
use rekindle_statemachine::apps::model::{Limit, Rollout};
use rekindle_statemachine::ids::EntryTime;

fn service(version: &str) -> Service {
    Service { version: version.to_owned(), ..Service::default() }
}

/// `+v` starts a worker, `-v` disconnects all of that version, `~v` reconnects one, and a number lets seconds pass.
fn may_move(events: &str, versions: (&str, &str)) -> bool {
    let mut rollout = Rollout::default();
    let mut present = Vec::<Arc<Service>>::new();
    let mut now = EntryTime(0);
    for event in events.split(' ') {
        match event.split_at(1) {
            ("+", version) => {
                rollout.register(&service(version), &present, now);
                present.push(Arc::new(service(version)));
            }
            ("~", version) => present.push(Arc::new(service(version))),
            ("-", version) => present.retain(|service| service.version != version),
            _ => now.0 += 1_000 * event.parse::<u64>().expect("seconds"),
        }
        rollout.observe(&present, now);
    }
    rollout.allows_move(&BTreeSet::new(), versions, now)
}

/// Events, and whether sessions then move back to the old version.
const HISTORIES: &[(&str, bool)] = &[
    ("+old +new -new 299", false),
    ("+old +new -new 300", true),
    ("+old +new -new 200 +new -new 200", false),
    ("+old +new -old -new 900 +old", true),
    ("+old +new -old +old 299 -new", true),
    ("+old +new -old +old 300 -new", false),
    // None of these is a return: another replica, a restart before the release, a reconnection.
    ("+old +new +old -new", false),
    ("+old -old +old +new -new", false),
    ("+old +new -old -new 900 ~old 4", false),
    // The release was undone, and then repeated.
    ("+old +new -old +old -new +new -new", false),
];

#[test]
fn sessions_move_back_only_in_an_undo_or_after_five_minutes() {
    for &(events, moves_back) in HISTORIES {
        assert_eq!(may_move(events, ("new", "old")), moves_back, "{events}");
        assert!(may_move(events, ("old", "new")), "{events}");
    }
}

#[test]
fn the_histories_catch_each_faulty_rule() {
    for mutant in [Mutant::RestartIsUndo, Mutant::ReplicaIsReturn] {
        let differs = |&(events, moves_back): &(&str, bool)| may_move(events, ("new", "old")) != moves_back;
        assert!(mutants::with(mutant, || HISTORIES.iter().any(differs)), "{mutant:?}");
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
