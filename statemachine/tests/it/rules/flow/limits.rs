//! Limits of steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::command::{Action, Command, Erasure};
use rekindle_model::directive::Notices;
use rekindle_model::interactions::permits::{Limit, PermitChange, Rate, StepLimit};
use rekindle_model::report::{Record, Release};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::summary::Summary;
use rekindle_protocol::image::RoleId;
use rekindle_state::history::tombstone;

use super::cluster::{Cluster, Random, seeds, spec, start};

fn limited(rate: Option<Rate>, concurrent: Option<u32>) -> RevisionSpec {
    let limits = [("provider".to_owned(), Limit { rate, concurrent })].into();
    spec(None, RevisionSpec { limits, ..<_>::default() })
}

fn report(cluster: &mut Cluster, id: &str, change: PermitChange) {
    cluster.report(id, Record::Permit { role: RoleId(0), change });
}

fn request(cluster: &mut Cluster, id: &str, key: &str) {
    let limit = StepLimit { name: "provider".to_owned(), key: key.to_owned() };
    report(cluster, id, PermitChange::Request { attempt: "charge/1".to_owned(), limit });
}

fn grant(cluster: &Cluster, id: &str) -> Option<u64> {
    Notices::from(cluster.session(id)).grants.first().map(|grant| grant.number)
}

fn granted(cluster: &mut Cluster) -> Vec<String> {
    cluster.schedule();
    cluster.running().into_iter().filter(|id| grant(cluster, id).is_some()).collect()
}

/// Starts a session whose step asks for a permit.
fn enter(cluster: &mut Cluster, (id, key, priority): (&str, &str, i32), limit_key: &str) {
    cluster.start(start(id, key, priority)).expect("started");
    cluster.schedule();
    request(cluster, id, limit_key);
}

#[test]
fn no_delay_or_crash_exceeds_a_limit_or_leaks_a_permit() {
    for seed in seeds() {
        let mut random = Random(seed);
        let (burst, concurrent) = (1 + random.below(3), 1 + random.below(4));
        let rate = Rate { count: 10, period_ms: 1_000, burst: u32::try_from(burst).ok() };
        let mut cluster = Cluster::new(limited(Some(rate), u32::try_from(concurrent).ok()));
        let ids: Vec<_> = (0..8).map(|number| number.to_string()).collect();
        for id in &ids {
            drop(cluster.start(start(id, ["a", "b"][usize::from(id.as_str() < "2")], 0)));
        }
        // The running attempts, each with its permit and whether its start has been reported; and the start times of all attempts.
        let (mut attempts, mut starts) = (BTreeMap::<String, (u64, bool)>::new(), Vec::new());
        for _ in 0..600 {
            let id = random.choose(&cluster.running());
            match (random.below(40), id.clone(), id.and_then(|id| attempts.get(&id).copied())) {
                (0..24, Some(id), None) => match grant(&cluster, &id) {
                    Some(number) => {
                        attempts.insert(id, (number, false));
                        starts.push(cluster.now.0);
                    }
                    None => request(&mut cluster, &id, ""),
                },
                (0..12, Some(id), Some((number, false))) => {
                    report(&mut cluster, &id, PermitChange::Start { number });
                    attempts.insert(id, (number, true));
                }
                (0..24, Some(id), Some((number, _))) => {
                    report(&mut cluster, &id, PermitChange::Release { number });
                    attempts.remove(&id);
                }
                (24, Some(id), _) => {
                    attempts.remove(&id);
                    cluster.control(&id, Action::Pause);
                    cluster.report(&id, Record::Release(Release::Moved));
                    cluster.control(&id, Action::Resume);
                }
                (25, ..) => {
                    attempts.clear();
                    cluster.restart_agent();
                }
                (26, ..) => cluster.restore(),
                (27..34, ..) => cluster.schedule(),
                _ => cluster.now.0 += random.below(120),
            }
            assert!(attempts.len() as u64 <= concurrent, "seed {seed}: {attempts:?}");
        }
        assert!(starts.len() > 5, "seed {seed}: only {} attempts have run", starts.len());
        for (first, from) in starts.iter().enumerate() {
            let is_within = |(count, to): (u64, &u64)| count <= burst + (to - from) / 100;
            assert!((1..).zip(&starts[first..]).all(is_within), "seed {seed}: burst {burst}, starts {starts:?}");
        }
        for id in &ids {
            cluster.control(id, Action::Terminate);
        }
        cluster.now.0 += 1_000;
        for id in &ids {
            enter(&mut cluster, (&format!("later{id}"), "", 0), "");
        }
        assert_eq!(granted(&mut cluster).len() as u64, burst.min(concurrent), "seed {seed}");
    }
}

#[test]
fn the_leader_sleeps_until_the_next_token_and_an_evicted_session_is_woken_for_it() {
    let mut cluster = Cluster::new(limited(Some(Rate { count: 30, period_ms: 60_000, burst: None }), None));
    for id in ["first", "second"] {
        enter(&mut cluster, (id, "", 0), "");
    }
    let seen = Notices::from(cluster.session("second")).version;
    cluster.report("second", Record::Release(Release::Evicted { seen }));
    assert_eq!(cluster.machine.index().next_due(), None, "the only token is reserved");
    report(&mut cluster, "first", PermitChange::Start { number: 1 });
    assert_eq!(cluster.machine.index().next_due().map(|at| at.0 - cluster.now.0), Some(2_000));
    cluster.now.0 += 1_999;
    assert_eq!((granted(&mut cluster).len(), cluster.running().len()), (0, 1));
    cluster.now.0 += 1;
    assert_eq!(granted(&mut cluster), ["second"]);
}

#[test]
fn steps_wait_by_priority_and_the_keys_of_their_sessions_take_turns() {
    let mut cluster = Cluster::new(limited(None, Some(1)));
    for session in [("a0", "a", 0), ("a1", "a", 0), ("a2", "a", 0), ("a3", "a", 0), ("b0", "b", 0), ("urgent", "c", 1)]
    {
        enter(&mut cluster, session, "");
    }
    for expected in ["a0", "urgent", "a1", "b0", "a2", "a3"] {
        assert_eq!(granted(&mut cluster), [expected]);
        cluster.finish(expected);
    }
}

#[test]
fn a_deploy_changes_the_limit_of_waiting_steps() {
    let mut cluster = Cluster::new(limited(None, Some(1)));
    for id in ["a", "b", "c"] {
        enter(&mut cluster, (id, "", 0), "");
    }
    cluster.apply(Command::Deploy(Arc::new(limited(None, Some(2))))).expect("deployed");
    assert_eq!(granted(&mut cluster), ["a", "b"]);
}

#[test]
fn each_limit_key_has_its_own_rate_and_an_idle_one_leaves_no_record() {
    let mut cluster = Cluster::new(limited(Some(Rate { count: 1, period_ms: 1_000, burst: None }), None));
    let stored_keys =
        |cluster: &Cluster| cluster.machine.state().snapshot().windows(6).filter(|it| it == b"tenant").count();
    for (number, pause_ms) in (0..50).map(|number| (number, if number < 20 { 0 } else { 1_000 })) {
        cluster.now.0 += pause_ms;
        enter(&mut cluster, (&number.to_string(), "", 0), &format!("tenant{number}"));
        assert_eq!(granted(&mut cluster), [number.to_string()]);
        cluster.finish(&number.to_string());
        assert!(number != 19 || stored_keys(&cluster) == 20);
    }
    assert_eq!(stored_keys(&cluster), 1);
}

#[test]
fn an_erasure_removes_the_limit_keys_that_no_other_session_needs() {
    let mut cluster = Cluster::new(limited(Some(Rate { count: 1, period_ms: 60_000, burst: None }), None));
    let mut sessions = Vec::new();
    for (id, key) in [("own", "<ada>"), ("unkeyed", ""), ("shared", "<tenant>"), ("kept", "<bob>")] {
        enter(&mut cluster, (id, "", 0), key);
        assert_eq!(granted(&mut cluster), [id]);
        let (session, revision) = cluster.machine.state().apps().share(&cluster.session(id).id).expect("unfinished");
        let summary = Summary::of(&session, &revision);
        cluster.finish(id);
        let finished = cluster.machine.state().apps().history().in_state(&summary.id).expect("finished");
        sessions.extend((id != "kept").then(|| tombstone(&summary, &finished)));
    }
    enter(&mut cluster, ("waiting", "", 0), "<tenant>");
    cluster.apply(Command::Erase(Box::new(Erasure { sessions, others: None }))).expect("erased");
    cluster.restore();
    assert!(!String::from_utf8_lossy(&cluster.machine.state().snapshot()).contains("<ada>"));
    for (id, key) in [("second", ""), ("third", "<bob>")] {
        enter(&mut cluster, (id, "", 0), key);
    }
    assert_eq!(granted(&mut cluster).len(), 0, "the other keys keep their rates");
}

#[test]
fn a_terminated_session_keeps_its_permit_until_its_agent_has_stopped_it() {
    let mut cluster = Cluster::new(limited(None, Some(1)));
    for id in ["first", "second"] {
        enter(&mut cluster, (id, "", 0), "");
    }
    cluster.request("first", Action::Terminate);
    cluster.restore();
    assert_eq!(granted(&mut cluster).len(), 0);
    cluster.vacate();
    assert_eq!(granted(&mut cluster), ["second"]);
}
