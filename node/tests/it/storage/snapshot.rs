//! Snapshots: when they are taken, and catching up a node whose missing entries were compacted.

use std::time::Duration;

use rekindle_node::{Compaction, NodeConfig};
use rekindle_proto::v1;

use crate::storage::large_state::commit;
use crate::support::disks::Disks;
use crate::support::harness::{Cluster, TEST_TIMEOUT, compact_soon, wait_until};
use crate::support::sessions::{has_applied, large_session, ping, write};

#[tokio::test]
async fn a_node_that_lags_gets_the_snapshot() {
    let disks = Disks::default();
    let mounts = disks.clone();
    let mut cluster = Cluster::start_in(3, compact_soon, move |id, _| mounts.mount(id));
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    let away = cluster.follower().await;
    cluster.kill(away);
    let count = 60;
    for number in 0..count {
        write(&client, &format!("P{number}")).await.expect("written");
    }
    let leader = cluster.leader().await;
    wait_until("the leader to have a snapshot in place of the log", async || {
        let log = disks.logs().remove(&leader)?;
        log.keys().next().is_none_or(|first| *first > count / 2).then_some(())
    })
    .await;
    cluster.restart(away);
    let returned = cluster.client_of(away);
    let stale = v1::GetStatusRequest { stale: true, digest: false };
    let status = wait_until("the node to catch up", async || {
        if !has_applied(&returned, &["Before", &format!("P{}", count - 1)]).await {
            return None;
        }
        returned.get_status(stale).await.ok()
    })
    .await;
    assert!(status.snapshot_index > 20, "it has the leader's snapshot: {status:?}");
    // It also restarts from that snapshot.
    cluster.kill(away);
    cluster.restart(away);
    let returned = cluster.client_of(away);
    assert!(has_applied(&returned, &["Before", "P15"]).await, "the snapshot is back without the leader");
}

#[tokio::test]
async fn a_large_state_is_not_saved_again_for_a_few_small_entries() {
    let compaction = Compaction { snapshot_after: 20, replay: TEST_TIMEOUT, keep: 0, purge_batch: 1 };
    let cluster = Cluster::start(1, move |config| NodeConfig { compaction, ..config });
    let client = cluster.client();
    let saved = async || client.get_status(v1::GetStatusRequest::default()).await.expect("a status").snapshot_index;
    client.deploy(ping()).await.expect("deployed");
    let large = large_session("large", 1 << 20);
    client.start_app_session(large.clone()).await.expect("started");
    let first = wait_until("a snapshot", async || {
        commit(&client).await;
        Some(saved().await).filter(|index| *index > 0)
    });
    let first = first.await;
    for _ in 0..200 {
        commit(&client).await;
    }
    assert_eq!(saved().await, first);
    for _ in 0..5 {
        client.start_app_session(large.clone()).await.expect("a reply");
    }
    wait_until("a snapshot in place of a long log", async || {
        commit(&client).await;
        (saved().await > first).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_few_slow_entries_trigger_a_snapshot() {
    let compaction = Compaction { snapshot_after: 1 << 40, replay: Duration::from_nanos(1), ..Compaction::default() };
    let cluster = Cluster::start(1, move |config| NodeConfig { compaction, ..config });
    let client = cluster.client();
    futures::future::join_all((0..200).map(|_| commit(&client))).await;
    wait_until("a snapshot", async || {
        let status = client.get_status(v1::GetStatusRequest::default()).await.ok()?;
        (status.snapshot_index > 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn few_large_entries_do_not_pile_up() {
    let disks = Disks::default();
    let mounts = disks.clone();
    let compaction = Compaction { replay: TEST_TIMEOUT, ..Compaction::default() };
    let cluster =
        Cluster::start_in(1, move |config| NodeConfig { compaction, ..config }, move |id, _| mounts.mount(id));
    let client = cluster.client();
    client.deploy(ping()).await.expect("deployed");
    let large = large_session("large", 20 << 10);
    let load = async || {
        for _ in 0..300 {
            client.start_app_session(large.clone()).await.expect("a reply");
        }
    };
    load().await;
    // Younger entries are kept whatever their size.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let node = cluster.leader().await;
    wait_until("the first of them to be purged", async || {
        load().await;
        let log = disks.logs().remove(&node)?;
        assert!((log.len() as u64) < compaction.keep, "so many are kept by their number");
        (!log.contains_key(&1)).then_some(())
    })
    .await;
}
