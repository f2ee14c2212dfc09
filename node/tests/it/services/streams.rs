//! The stream on which an agent gets the directives of applications.

use std::collections::BTreeSet;
use std::time::Duration;

use rekindle_model::directive::{ToAgent, ToLeader};
use rekindle_model::ids::Epoch;
use rekindle_model::report::Report;
use rekindle_node::mutants::Mutant;
use tokio::time::timeout;

use crate::support::harness::{Cluster, TEST_TIMEOUT};
use crate::support::sessions::write;
use crate::support::stand_in::{Agent, Hosting, long_leases};

#[tokio::test]
async fn a_report_is_acknowledged_however_often_it_arrives_and_only_in_its_own_epoch() {
    let cluster = Cluster::start(1, long_leases);
    let _agent = Agent::attach(&cluster, 1).await;
    let mut hosting = Hosting::open(&cluster, 1).await;
    write(&cluster.client(), "s").await.expect("started");
    let assignment = hosting.assignment().await;
    assert_eq!(assignment.id.0, "s");
    let (session, epoch) = (assignment.generation, assignment.epoch);
    let report = |epoch| ToLeader::Report(Report { session, epoch, sequence: 1, records: Vec::new() });
    // An agent repeats a report whose reply was lost.
    for _ in 0..2 {
        hosting.send(report(epoch)).await;
        assert_eq!(hosting.answer().await, ToAgent::Acknowledge { session, epoch, sequence: 1 });
    }
    let other = Epoch(epoch.0 + 1);
    hosting.send(report(other)).await;
    assert_eq!(hosting.answer().await, ToAgent::Revoke { session, epoch: Some(other) });
}

#[tokio::test]
async fn a_new_leader_resends_every_assignment() {
    let mut cluster = Cluster::start(3, long_leases);
    let _agent = Agent::attach(&cluster, 1).await;
    write(&cluster.client(), "s").await.expect("started");
    let first = Hosting::open(&cluster, 1).await.assignment().await;
    cluster.kill(cluster.leader().await);
    let _agent = Agent::attach(&cluster, 1).await;
    assert_eq!(Hosting::open(&cluster, 1).await.assignment().await, first);
}

#[tokio::test]
async fn a_newer_instance_of_a_busy_agent_takes_over_its_lease_and_sessions() {
    const SESSIONS: usize = 130;
    let cluster = Cluster::start(1, long_leases);
    let (mut older, _) = Agent::attach(&cluster, 1).await;
    let mut hosting = Hosting::open(&cluster, 1).await;
    let client = cluster.client();
    for number in 0..SESSIONS {
        write(&client, &format!("s{number}")).await.expect("started");
        hosting.assignment().await;
    }
    let _newer = Agent::attach(&cluster, 2).await;
    older.is_superseded_by(2).await;
    let mut hosting = Hosting::open(&cluster, 2).await;
    let mut assigned = BTreeSet::new();
    while assigned.len() < SESSIONS {
        let assignment = hosting.assignment().await;
        assert!(assignment.loss.is_some(), "{assignment:?}");
        assigned.insert(assignment.id);
    }
}

/// Opens a stream and then a delayed one, and returns whether the first ends in time.
async fn replaced_stream_ends(cluster: &Cluster, within: Duration) -> bool {
    let _agent = Agent::attach(cluster, 1).await;
    let mut used = Hosting::open(cluster, 1).await;
    drop(Hosting::open(cluster, 1).await);
    timeout(within, async { while used.next().await.is_some() {} }).await.is_ok()
}

/// An attempt that the agent has abandoned can reach a new leader after the one that it uses. If the latter stayed open without directives,
/// all of the agent's sessions would stall, and so would any drain that waits for them.
#[tokio::test]
async fn a_stream_ends_when_a_delayed_one_takes_its_place() {
    assert!(replaced_stream_ends(&Cluster::start(1, long_leases), TEST_TIMEOUT).await);
}

#[tokio::test]
async fn nothing_else_ends_a_replaced_stream() {
    let mut cluster = Cluster::stopped(1, long_leases);
    cluster.mutant = Some(Mutant::ReplacedStreamStaysOpen);
    cluster.restart(1);
    assert!(!replaced_stream_ends(&cluster, Duration::from_secs(2)).await);
}
