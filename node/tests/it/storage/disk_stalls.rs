//! Disks that stall, temporarily or permanently.

use std::time::Duration;

use rekindle_node::{FailureCause, NodeConfig, Timings};

use crate::services::cluster::same_digest;
use crate::support::disks::Disks;
use crate::support::harness::{Cluster, wait_until};
use crate::support::sessions::write;

fn soon_noticed(config: NodeConfig) -> NodeConfig {
    let disk_stall_timeout = Duration::from_millis(200);
    NodeConfig { timings: Timings { disk_stall_timeout, ..config.timings }, ..config }
}

fn cluster(disks: &Disks) -> Cluster {
    let mounts = disks.clone();
    Cluster::start_in(3, soon_noticed, move |id, _| mounts.mount(id))
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_lets_another_one_lead_and_catches_up_later() {
    let disks = Disks::default();
    let cluster = cluster(&disks);
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    let old = cluster.leader().await;
    disks.of(old).hold();
    write(&client, "Meanwhile").await.expect("written by the other two");
    wait_until("another leader", async || (cluster.leader().await != old).then_some(())).await;
    write(&client, "After").await.expect("written");
    disks.of(old).go_on();
    assert_eq!(same_digest(&cluster).await.len(), 3, "it is a node like any other again");
}

/// Nodes on shared storage stall together, and must not all exit at once.
#[tokio::test]
async fn nodes_whose_disks_hang_together_wait_and_resume() {
    let disks = Disks::default();
    let cluster = cluster(&disks);
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    (1..=3).for_each(|id| disks.of(id).hold());
    // Longer than each node takes to notice the stall.
    let impatient = client.clone().with_timeout(Duration::from_secs(1));
    assert!(write(&impatient, "Never").await.is_err(), "nothing can be written");
    (1..=3).for_each(|id| disks.of(id).go_on());
    write(&client, "After").await.expect("written");
    assert_eq!(same_digest(&cluster).await.len(), 3, "all of them are there");
}

#[tokio::test]
async fn a_node_whose_disk_stays_hung_exits() {
    let disks = Disks::default();
    let mounts = disks.clone();
    let soon = |config: NodeConfig| {
        // A busy machine must not reach it before the disk hangs.
        let disk_timeout = Duration::from_secs(3);
        NodeConfig { timings: Timings { disk_timeout, ..config.timings }, ..config }
    };
    let mut cluster = Cluster::start_in(1, soon, move |id, _| mounts.mount(id));
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    disks.of(1).hold();
    assert!(write(&client.with_timeout(Duration::from_secs(3)), "Never").await.is_err());
    let failure = cluster.failure(1);
    assert!(matches!(&failure, FailureCause::Disk(why) if why.contains("has not finished a write")), "{failure:?}");
    disks.of(1).go_on();
}
