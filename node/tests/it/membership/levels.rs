//! The feature level is raised once all members support a higher one. Also covers members that do not.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use rekindle_node::{ExitKind, FailureCause, Level, NodeConfig, Refusal};
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError, find_leader};
use tonic::Code;

use crate::services::cluster::same_digest;
use crate::support::harness::{Cluster, TEST_TIMEOUT, wait_until};
use crate::support::sessions::write;
use crate::support::stand_in::{Agent, west};

async fn status(client: &Client) -> v1::Status {
    client.get_status(v1::GetStatusRequest::default()).await.expect("a status")
}

async fn reaches(client: &Client, level: Level) {
    wait_until("the level to be raised", async || (status(client).await.level == level.0).then_some(())).await;
}

async fn held(client: &Client) -> String {
    match client.raise_level().await {
        Err(ClientError::Refused { reason, message, .. }) if reason == "LEVEL_HELD" => message,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_new_cluster_is_at_the_highest_level() {
    let cluster = Cluster::start(3, |config| config);
    reaches(&cluster.client(), Level::HIGHEST).await;
    let statuses = same_digest(&cluster).await;
    assert!(statuses.iter().all(|status| (status.level, status.highest_level) == (Level::HIGHEST.0, Level::HIGHEST.0)));
}

/// The third node holds the cluster at level 10, as one of release 0.7.0 does, until it is stopped.
#[tokio::test]
async fn an_old_cluster_serves_nothing_until_it_has_risen_to_the_lowest_served_level() {
    let mut cluster = Cluster::start(3, |config| {
        let highest_level = if config.id.0 == 3 { Level(10) } else { Level::HIGHEST };
        NodeConfig { highest_level, ..config }
    });
    let client = cluster.client();
    let names_node =
        |status: v1::Status| status.level_waits_for.contains(&"node 3 supports no level above 10".to_owned());
    wait_until("the old node to be named", async || names_node(status(&client).await).then_some(())).await;
    wait_until("an agent to be told why it has to retry", async || {
        let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
        let refused = Agent::greet(leader.channel, west(1)).await.err().expect("no agent gets a lease");
        let reason = format!("serves only from level {} on", Level::LOWEST_SERVED);
        (refused.code() == Code::Unavailable && refused.message().contains(&reason)).then_some(())
    })
    .await;

    cluster.kill(3);
    reaches(&client, Level::LOWEST_SERVED).await;
    Agent::attach(&cluster, 2).await;
    assert!(held(&client).await.contains("node 3 has not reported"));
}

/// One node initially supports only the lowest served level, like a node of the previous release.
#[tokio::test]
async fn the_level_rises_when_all_support_it_and_never_falls() {
    let (old, speaks) = (Arc::new(AtomicU64::new(3)), Arc::new(AtomicU32::new(Level::LOWEST_SERVED.0)));
    let (which, highest) = (Arc::clone(&old), Arc::clone(&speaks));
    let mut cluster = Cluster::start(3, move |config| {
        let is_old = config.id.0 == which.load(Ordering::Relaxed);
        let highest_level = if is_old { Level(highest.load(Ordering::Relaxed)) } else { Level::HIGHEST };
        NodeConfig { highest_level, ..config }
    });
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    let (agent, _) = Agent::attach(&cluster, 1).await;
    let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
    // An older release with the same data directory as the previous agent.
    let of_old = v1::Hello { highest_level: Level::LOWEST_SERVED.0, ..west(2) };
    let _of_old = Agent::greet(leader.channel, of_old.clone()).await.expect("it is let in at its level");
    drop(agent);
    wait_until("both to be named", async || {
        let message = held(&client).await;
        let both = ["node 3", "`west`"].map(|who| format!("{who} supports no level above {}", Level::LOWEST_SERVED));
        both.iter().all(|name| message.contains(name)).then_some(())
    })
    .await;
    assert_eq!(status(&client).await.level, Level::LOWEST_SERVED.0);

    speaks.store(Level::HIGHEST.0, Ordering::Relaxed);
    cluster.kill(3);
    assert!(held(&client).await.contains("node 3 has not reported"), "an absent node may run any release");
    cluster.restart(3);
    let (_agent, _) = Agent::attach(&cluster, 3).await;
    wait_until("the level to be raised", async || client.raise_level().await.ok()).await;
    reaches(&client, Level::HIGHEST).await;
    same_digest(&cluster).await;

    let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
    let refused = Agent::greet(leader.channel, v1::Hello { instance: 4, ..of_old }).await.err().expect("too old");
    assert_eq!(refused.code(), Code::InvalidArgument);
    let too_old = format!("supports feature level {}, but the cluster is at {}", Level::LOWEST_SERVED, Level::HIGHEST);
    assert!(refused.message().contains(&format!("`west` {too_old}")), "{refused}");
    let joins = v1::JoinRequest {
        endpoint: "127.0.0.1:9".to_owned(),
        highest_level: Level::LOWEST_SERVED.0,
        ..Default::default()
    };
    let refused = client.join(joins).await.expect_err("too old").to_string();
    assert!(refused.contains(&format!("the node at 127.0.0.1:9 {too_old}")), "{refused}");

    speaks.store(Level::LOWEST_SERVED.0, Ordering::Relaxed);
    cluster.kill(3);
    let refused = cluster.refuses_to_restart(3);
    let FailureCause::Refused(Refusal::LevelInLog { level, highest, .. } | Refusal::Level { level, highest, .. }) =
        refused
    else {
        panic!("{refused}")
    };
    assert_eq!((level, highest), (Level::HIGHEST, Level::LOWEST_SERVED));
    assert_eq!(refused.ending(), ExitKind::NoPart, "to start it again changes nothing");
    speaks.store(Level::HIGHEST.0, Ordering::Relaxed);
    cluster.restart(3);
    same_digest(&cluster).await;
}
