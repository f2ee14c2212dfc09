//! The link to the cluster: leases and leader failures.

use std::time::{Duration, Instant};

use rekindle_agent::{Agent, AgentConfig, AgentError, LocalEvent, StartError};
use rekindle_model::ids::{AgentId, NodeId};

use crate::host::{Host, config, listener};
use crate::leader::{Leader, TEST_TIMEOUT};

const LEASE: Duration = Duration::from_secs(30);

fn has_leader(event: &LocalEvent) -> bool {
    matches!(event, LocalEvent::LeaderChanged { .. })
}

#[tokio::test]
async fn an_agent_is_suspended_without_a_lease_and_resumes_if_it_has_not_expired() {
    let leader = Leader::start(1, Duration::from_secs(3)).await;
    let mut host = Host::start(&leader).await;
    host.event(has_leader).await;
    let before = leader.hello("one", 0).await;
    leader.grant(false);
    host.event(|event| *event == LocalEvent::Suspended).await;
    leader.grant(true);
    host.event(|event| *event == LocalEvent::Resumed).await;
    let last = leader.hello("one", leader.hellos("one") - 1).await;
    assert_eq!(last.instance, before.instance, "it has not started afresh");
    host.agent.shutdown().await;
}

#[tokio::test]
async fn a_superseded_agent_exits() {
    let leader = Leader::start(1, LEASE).await;
    let mut host = Host::start(&leader).await;
    host.event(has_leader).await;
    let hellos = leader.hellos("one");
    assert_eq!(host.agent.failed(), None);
    leader.supersede("one", "127.0.0.1:7299").await;
    tokio::time::timeout(TEST_TIMEOUT, host.agent.wait()).await.expect("it ends");
    let agent = AgentId("one".to_owned());
    let failed = host.agent.failed().expect("a reason");
    assert_eq!(failed, AgentError::Superseded { agent, address: "127.0.0.1:7299".to_owned() });
    assert!(failed.to_string().starts_with("another agent named `one` took over from 127.0.0.1:7299;"));
    assert_eq!(leader.hellos("one"), hellos, "it does not come back");
}

#[tokio::test]
async fn a_dismissed_agent_starts_afresh_and_reports_which_lease_it_held() {
    let leader = Leader::start(1, LEASE).await;
    let mut host = Host::start(&leader).await;
    let first = leader.hello("one", 0).await;
    assert_eq!(first.held_instance, 0);
    host.event(has_leader).await;
    // An attempt that has timed out leaves a hello too.
    let hellos = leader.hellos("one");
    leader.dismiss("one").await;
    let second = leader.hello("one", hellos).await;
    assert_eq!(second.held_instance, first.instance);
    assert_ne!(second.instance, first.instance);
    host.agent.shutdown().await;
}

#[tokio::test]
async fn an_agent_that_is_refused_again_and_again_backs_off() {
    let leader = Leader::start(1, LEASE).await;
    leader.refuse(true);
    let begin = Instant::now();
    let mut host = Host::start(&leader).await;
    leader.hello("one", 6).await;
    // The delays are at least half of 20, 40, 80, 160, 320 and 640 ms. A slow machine only lengthens them.
    assert!(begin.elapsed() >= Duration::from_millis(630), "in {:?}", begin.elapsed());
    leader.refuse(false);
    host.event(has_leader).await;
    host.agent.shutdown().await;
}

#[tokio::test]
async fn a_name_or_address_that_the_cluster_would_refuse_is_refused_at_the_start() {
    let long = "x".repeat(65);
    let good = "127.0.0.1:1";
    for (name, address) in
        [("", good), ("a b", good), ("é", good), (&long, good), ("east", "zzz"), ("east", "a:0"), ("east", "a\u{1b}:1")]
    {
        let refused = Agent::start(config(name, &[good]), listener(), address.to_owned()).await;
        assert!(matches!(refused, Err(StartError::Refused(_))), "{name:?} {address:?}");
    }
}

#[tokio::test]
async fn an_agent_keeps_its_lease_under_the_next_leader() {
    let (first, second) = (Leader::start(1, LEASE).await, Leader::start(2, LEASE).await);
    // The second one does not lead until the first is dead.
    second.grant(false);
    let mut host = Host::with(config("one", &[&first.address, &second.address])).await;
    host.event(has_leader).await;
    let before = first.hello("one", 0).await;
    second.grant(true);
    first.die();
    host.event(|event| *event == LocalEvent::LeaderChanged { node: NodeId(2) }).await;
    let last = second.hello("one", second.hellos("one") - 1).await;
    assert_eq!(last.instance, before.instance);
    host.agent.shutdown().await;
}

#[tokio::test]
async fn an_agent_leaves_its_relay_once_the_leader_is_reachable() {
    let follower = Leader::start(1, LEASE).await;
    let leader = Leader::start(2, LEASE).await;
    follower.follow();
    leader.cut_off(true);
    let mut host = Host::with(config("one", &[&follower.address, &leader.address])).await;
    host.event(|event| *event == LocalEvent::LeaderChanged { node: NodeId(1) }).await;
    leader.cut_off(false);
    host.event(|event| *event == LocalEvent::LeaderChanged { node: NodeId(2) }).await;
    let relayed = follower.hello("one", 0).await;
    let direct = leader.hello("one", 0).await;
    assert_eq!([direct.instance, direct.held_instance], [relayed.instance; 2]);
    host.agent.shutdown().await;
}

#[tokio::test]
async fn a_data_directory_serves_one_agent() {
    let leader = Leader::start(1, LEASE).await;
    let data = tempfile::tempdir().unwrap();
    let here = |id| AgentConfig { data_dir: Some(data.path().to_owned()), ..config(id, &[&leader.address]) };
    let host = Host::with(here("one")).await;
    let refused = Agent::start(here("two"), listener(), "127.0.0.1:1".to_owned()).await;
    assert!(matches!(refused, Err(StartError::DataDirInUse { .. })));
    host.agent.shutdown().await;
    Host::with(here("two")).await.agent.shutdown().await;
}
