//! Keys, priorities, fairness and debounce.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::command::{Action, Command, Restore, Start};
use rekindle_model::directive::{Assignment, Notices};
use rekindle_model::ids::SessionId;
use rekindle_model::interactions::inbox::Delivery;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::Session;
use rekindle_model::session::flow::Debounce;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::saved::Saved;
use rekindle_model::values::payload::Payload;

use super::cluster::{Cluster, Random, seeds, spec, start};

fn keyed(max_concurrent: Option<u64>, max_concurrent_per_key: Option<u64>) -> RevisionSpec {
    spec(max_concurrent, RevisionSpec { max_concurrent_per_key, ..<_>::default() })
}

/// Finishes `count` sessions, one at a time, and returns their ids.
fn drain(cluster: &mut Cluster, count: usize) -> Vec<String> {
    let finish_oldest = |_| {
        cluster.schedule();
        let id = cluster.running().remove(0);
        cluster.finish(&id);
        id
    };
    (0..count).map(finish_oldest).collect()
}

/// Checks the sessions that the last entries have admitted.
fn audit(cluster: &Cluster, admitted: &mut BTreeSet<SessionId>, (total, per_key): (u64, u64)) -> Result<(), String> {
    for session in cluster.sessions().filter(|it| matches!(it.lifecycle.phase, Phase::Ready | Phase::Running(_))) {
        let flow = session.flow.options();
        let comes_first = |other: &&Session| {
            let its = other.flow.options();
            other.lifecycle.phase == Phase::Queued
                && its.key == flow.key
                && (its.priority, session.generation) > (flow.priority, other.generation)
        };
        if admitted.insert(session.id.clone())
            && let Some(other) = cluster.sessions().find(comes_first)
        {
            return Err(format!("{} has overtaken {}", session.id, other.id));
        }
    }
    let mut active: BTreeMap<String, u64> = BTreeMap::new();
    for session in cluster.sessions().filter(|session| admitted.contains(&session.id)) {
        *active.entry(session.flow.options().key).or_default() += 1;
    }
    let is_exceeded =
        active.values().sum::<u64>() > total || active.iter().any(|(key, n)| !key.is_empty() && *n > per_key);
    if is_exceeded { Err(format!("too many at once: {active:?}")) } else { Ok(()) }
}

#[test]
fn keys_keep_their_limit_and_their_order_whatever_happens() {
    for seed in seeds() {
        let mut random = Random(seed);
        let (total, per_key) = (random.choose(&[None, Some(1), Some(3)]).flatten(), 1 + random.below(2));
        let (mut cluster, mut admitted) = (Cluster::new(keyed(total, Some(per_key))), BTreeSet::new());
        for number in 0..400 {
            let ids: Vec<_> = cluster.sessions().map(|session| session.id.0.clone()).collect();
            match (random.below(20), random.choose(&ids)) {
                (0..5, _) => {
                    let key = random.choose(&["", "a", "a", "b", "c"]).expect("a key");
                    let (priority, delay_ms) = (i32::from(random.below(4) == 0), random.below(8).saturating_sub(5));
                    cluster.start(Start { delay_ms, ..start(&number.to_string(), key, priority) }).expect("started");
                }
                (5..9, _) => random.choose(&cluster.running()).into_iter().for_each(|id| cluster.finish(&id)),
                (9..13, _) => cluster.admissible().first().copied().into_iter().for_each(|it| cluster.wake(it)),
                (13..16, Some(id)) => cluster.wake(cluster.session(&id).generation),
                (16..18, Some(id)) => {
                    let actions = [Action::Pause, Action::Resume, Action::Resume, Action::Cancel, Action::Terminate];
                    cluster.control(&id, random.choose(&actions).expect("an action"));
                }
                (18, _) if random.below(4) == 0 => cluster.restart_agent(),
                (19, _) => cluster.restore(),
                _ => cluster.now.0 += 1,
            }
            let limits = (total.unwrap_or(u64::MAX), per_key);
            audit(&cluster, &mut admitted, limits).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
        let ids: Vec<_> = cluster.sessions().map(|session| session.id.0.clone()).collect();
        for id in &ids {
            cluster.control(id, Action::Resume);
        }
        cluster.now.0 += 10;
        drain(&mut cluster, ids.len());
        assert_eq!(*cluster.machine.index(), <_>::default(), "seed {seed}: idle keys leave nothing behind");
    }
}

#[test]
fn a_key_with_10_000_queued_sessions_gets_one_turn_in_each_round() {
    let mut cluster = Cluster::new(keyed(Some(1), None));
    for (key, count) in [("busy", 10_000), ("b", 3), ("", 2)] {
        (0..count).for_each(|number| drop(cluster.start(start(&format!("{key}{number}"), key, 0))));
    }
    cluster.restore();
    let expected = ["busy0", "busy1", "b0", "0", "busy2", "b1", "1", "busy3", "b2", "busy4", "busy5"];
    assert_eq!(drain(&mut cluster, expected.len()), expected);
}

#[test]
fn one_round_of_the_leader_fills_every_free_slot() {
    let mut cluster = Cluster::new(keyed(Some(6), Some(3)));
    (0..6).for_each(|number| drop(cluster.start(start(&number.to_string(), "", 0))));
    for (key, count) in [("a", 5), ("b", 2), ("c", 1)] {
        (0..count).for_each(|number| drop(cluster.start(start(&format!("{key}{number}"), key, 0))));
    }
    (0..6).for_each(|number| cluster.control(&number.to_string(), Action::Terminate));
    cluster.admissible().into_iter().for_each(|session| cluster.wake(session));
    assert_eq!(cluster.running(), ["a0", "a1", "a2", "b0", "b1", "c0"]);
}

#[test]
fn a_higher_priority_comes_first() {
    let mut cluster = Cluster::new(keyed(Some(1), None));
    for (id, key, priority) in [("first", "", 0), ("low", "a", -1), ("plain", "a", 0), ("x", "b", 1), ("y", "a", 5)] {
        cluster.start(start(id, key, priority)).expect("started");
    }
    assert_eq!(drain(&mut cluster, 5), ["first", "y", "x", "plain", "low"]);
}

#[test]
fn workflows_have_their_own_keys_and_limits_and_take_turns() {
    let mut app = keyed(Some(3), None);
    app.add_workflow("one".to_owned(), keyed(Some(1), None));
    app.add_workflow("keyed".to_owned(), keyed(None, Some(1)));
    app.add_workflow("free".to_owned(), keyed(None, None));
    let mut cluster = Cluster::new(app);
    for (workflow, number) in ["one", "keyed", "free"].into_iter().flat_map(|it| (0..3).map(move |number| (it, number)))
    {
        let app = format!("shop.{workflow}");
        cluster.start(Start { app, ..start(&format!("{workflow}{number}"), "k", 0) }).expect("started");
    }
    cluster.restore();
    cluster.schedule();
    assert_eq!(cluster.running(), ["one0", "keyed0", "free0"]);
    cluster.finish("free0");
    cluster.schedule();
    assert_eq!(cluster.running(), ["one0", "keyed0", "free1"]);
    assert_eq!(drain(&mut cluster, 8).len(), 8);
}

#[test]
fn a_full_queue_rejects_only_starts_that_would_wait() {
    let mut cluster = Cluster::new(RevisionSpec { max_queued: 1, ..keyed(None, Some(1)) });
    let starts = [("1", "a"), ("2", "a"), ("3", "a"), ("4", "b")].map(|(id, key)| cluster.start(start(id, key, 0)));
    assert!(matches!(starts, [Ok(_), Ok(_), Err(Refusal::QueueFull(_)), Ok(_)]), "{starts:?}");
    assert!(matches!(cluster.start(start("5", &"k".repeat(257), 0)), Err(Refusal::Invalid(_))));
}

#[test]
fn a_restored_session_keeps_its_key_and_waits_for_it_even_to_be_cancelled() {
    let mut cluster = Cluster::new(keyed(None, Some(1)));
    cluster.start(start("first", "a", 0)).expect("started");
    let session = cluster.session("first");
    let saved = Saved::of(session, cluster.machine.state().apps().spec_of(session)).expect("a copy");
    let (id, revision) = (SessionId("copy".to_owned()), session.revision);
    let restore = Restore { id, revision, timeout_ms: None, labels: BTreeMap::new(), saved };
    cluster.apply(Command::Restore(Box::new(restore))).expect("restored");
    cluster.control("copy", Action::Cancel);
    cluster.schedule();
    assert_eq!(cluster.running(), ["first"]);
    assert_eq!(drain(&mut cluster, 2), ["first", "copy"]);
}

#[test]
fn debounce_keeps_the_last_input_of_a_burst() {
    let mut cluster = Cluster::new(keyed(None, None));
    let send = |cluster: &mut Cluster, (id, key, scope): (&str, &str, &str), input: &str| {
        let mut start = Start { input: Payload::json(input), ..start(id, key, 0) };
        start.debounce = Some(Debounce { quiet_ms: 100, scope: scope.to_owned() });
        cluster.now.0 += 30;
        cluster.schedule();
        cluster.start(start).expect("accepted")
    };
    let (created, merged) =
        (Reply::Started { created: true }, |id: &str| Reply::Debounced { id: SessionId(id.into()) });
    assert_eq!(send(&mut cluster, ("one", "k", ""), "1"), created);
    assert_eq!(send(&mut cluster, ("plain", "", ""), "2"), created);
    assert_eq!(send(&mut cluster, ("two", "k", ""), "3"), merged("one"));
    assert_eq!(send(&mut cluster, ("plain", "", ""), "4"), merged("plain"));
    cluster.restore();
    assert_eq!(send(&mut cluster, ("three", "k", ""), "5"), merged("one"));
    assert_eq!(send(&mut cluster, ("team/one", "k", "team/"), "6"), created, "a scoped token stays in its scope");
    cluster.now.0 += 69;
    cluster.schedule();
    assert_eq!(cluster.running(), ["plain"]);
    assert_eq!(send(&mut cluster, ("one", "k", ""), "7"), Reply::Started { created: false });
    let inputs = ["one", "plain"].map(|id| Assignment::from(cluster.session(id)).input);
    assert_eq!(inputs, [Payload::json("5"), Payload::json("4")]);
}

#[test]
fn the_last_start_of_a_burst_sets_the_labels_the_priority_and_the_timeout() {
    let mut cluster = Cluster::new(keyed(None, None));
    for (id, priority, timeout_ms) in [("first", 1, Some(5)), ("last", 7, Some(900))] {
        let labels = BTreeMap::from([(id.to_owned(), String::new())]);
        let mut start = Start { labels, timeout_ms, ..start(id, "k", priority) };
        start.debounce = Some(Debounce { quiet_ms: 100, scope: String::new() });
        cluster.start(start).expect("accepted");
    }
    cluster.now.0 += 100;
    cluster.schedule();
    cluster.restore();
    let session = cluster.session("first");
    assert_eq!(
        (session.labels.keys().map(String::as_str).collect(), session.flow.options().priority),
        (vec!["last"], 7)
    );
    assert_eq!(cluster.machine.index().next_due().map(|at| at.0 - cluster.now.0), Some(900));
}

#[test]
fn a_terminated_session_keeps_its_key_until_its_agent_has_stopped_it() {
    let mut cluster = Cluster::new(keyed(None, Some(1)));
    for id in ["first", "second"] {
        cluster.start(start(id, "a", 0)).expect("started");
    }
    cluster.schedule();
    cluster.request("first", Action::Terminate);
    cluster.restore();
    cluster.start(start("other", "b", 0)).expect("started");
    cluster.schedule();
    assert_eq!(cluster.running(), ["other"]);
    cluster.vacate();
    cluster.schedule();
    assert_eq!(cluster.running(), ["second", "other"]);
}

#[test]
fn a_notification_omits_the_signals_that_its_agent_has() {
    let mut cluster = Cluster::new(keyed(None, None));
    cluster.start(start("s", "", 0)).expect("started");
    for _ in 0..3 {
        let delivery = Box::new(Delivery { name: "add".to_owned(), ..Delivery::default() });
        cluster.apply(Command::Send { id: SessionId("s".to_owned()), delivery }).expect("buffered");
    }
    let numbers = |notices: Notices| notices.signals.iter().map(|signal| signal.number).collect::<Vec<_>>();
    assert_eq!(numbers(Assignment::from(cluster.session("s")).notices), [1, 2, 3]);
    assert_eq!(numbers(Notices::after_signal(cluster.session("s"), 2)), [3]);
}
