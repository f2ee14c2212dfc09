//! Disks that fill up and are freed again.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rekindle_node::{FreeSpace, NodeConfig, Volume};
use rekindle_proto::status::DISK_FULL;
use rekindle_proto::v1;
use rekindle_rpc::ClientError;

use crate::storage::environment;
use crate::storage::history::{deploy, start};
use crate::support::cuts::Cuts;
use crate::support::harness::{Cluster, wait_until};
use crate::support::sessions::{control, ping, two_roles, write};

/// More than any disk has.
const UNATTAINABLE_FREE_BYTES: Option<u64> = Some(1 << 62);

/// Free space that the test sets.
struct FakeFreeSpace(AtomicU64);

impl FreeSpace for FakeFreeSpace {
    fn look(&self) -> io::Result<Volume> {
        Ok(Volume { total: 1 << 30, free: self.0.load(Ordering::Relaxed) })
    }
}

/// The default on a large disk.
const KEEP_FREE_BYTES: u64 = 512 << 20;

fn is_full(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { reason, .. } if reason == DISK_FULL)
}

#[tokio::test]
async fn a_filling_disk_rejects_new_sessions_first_and_lets_an_operator_remove_old_ones() {
    let free_space = Arc::new(FakeFreeSpace(AtomicU64::new(1 << 30)));
    let (node, client) = environment::start_in(Arc::clone(&free_space) as Arc<dyn FreeSpace>).await;
    deploy(&client).await;
    start(&client, "old").await.expect("there is space");
    let has_problem = async |code: &str| {
        let verdict = client.get_status(<_>::default()).await.ok()?.verdict?;
        verdict.problems.iter().any(|problem| problem.code == code).then_some(())
    };

    // Enough for a snapshot of the input of 30 KB, but not for the margin too.
    free_space.0.store(KEEP_FREE_BYTES + (64 << 10), Ordering::Relaxed);
    wait_until("the shortage", async || has_problem("history_full").await).await;
    assert!(start(&client, "new").await.is_err_and(|status| status.message().contains("free bytes")));
    control(&client, "old", v1::AppAction::Pause).await;

    free_space.0.store(KEEP_FREE_BYTES - 1, Ordering::Relaxed);
    wait_until("the full disk", async || has_problem("disk").await).await;
    control(&client, "old", v1::AppAction::Terminate).await;
    control(&client, "old", v1::AppAction::Delete).await;
    wait_until("the log to be replaced by a snapshot", async || {
        let status = client.get_status(<_>::default()).await.ok()?;
        (status.snapshot_index >= status.applied_index).then_some(())
    })
    .await;
    node.shutdown().await;
}

#[tokio::test]
async fn a_node_rejects_writes_while_its_disk_is_full() {
    let free_space = Arc::new(FakeFreeSpace(AtomicU64::new(1 << 30)));
    let (node, client) = environment::start_in(Arc::clone(&free_space) as Arc<dyn FreeSpace>).await;
    client.deploy(two_roles("first")).await.expect("there is room");
    free_space.0.store(1, Ordering::Relaxed);
    // A call retries until its deadline, which on a slow machine may come before the first reply.
    let impatient = client.clone().with_timeout(std::time::Duration::from_millis(500));
    let refused =
        wait_until("a refusal", async || impatient.deploy(two_roles("second")).await.err().filter(is_full)).await;
    assert!(refused.to_string().contains("disk of this node is nearly full: 1 bytes are free"), "{refused}");
    let names = client.list_apps().await.expect("reads are served");
    assert!(!names.is_empty());
    free_space.0.store(1 << 30, Ordering::Relaxed);
    client.deploy(two_roles("third")).await.expect("there is room again");
    node.shutdown().await;
}

#[tokio::test]
async fn a_leader_with_a_full_disk_hands_over_leadership() {
    let full = Arc::new(AtomicBool::new(true));
    let is_full = Arc::clone(&full);
    let mut cluster = Cluster::start(3, move |config| {
        let keep_free =
            if config.id.0 == 1 && is_full.load(Ordering::Relaxed) { UNATTAINABLE_FREE_BYTES } else { Some(0) };
        NodeConfig { keep_free, ..config }
    });
    let client = cluster.client();
    client.deploy(two_roles("first")).await.expect("the others have room");
    wait_until("another node to lead", async || (cluster.leader().await != 1).then_some(())).await;
    cluster.kill(1);
    full.store(false, Ordering::Relaxed);
    cluster.restart(1);
    let end = client.get_status(v1::GetStatusRequest::default()).await.expect("a status").last_log_index;
    let first = cluster.client_of(1);
    wait_until("the node to catch up", async || {
        let status = first.get_status(v1::GetStatusRequest { stale: true, ..Default::default() }).await.ok()?;
        (status.applied_index >= end).then_some(())
    })
    .await;
}

/// The leader reaches a node with a full disk, and a bridge node that reaches the two others.
#[tokio::test]
async fn a_leader_whose_majority_needs_a_full_disk_lets_another_node_lead() {
    const FULL: u64 = 5;
    let cuts = Cuts::default();
    let world = cuts.clone();
    let config = |config: NodeConfig| NodeConfig {
        keep_free: if config.id.0 == FULL { UNATTAINABLE_FREE_BYTES } else { Some(0) },
        ..config
    };
    let cluster = Cluster::start_in(5, config, move |id, peers| world.environment(id, peers));
    cluster.client().deploy(ping()).await.expect("deployed");
    let old = cluster.leader().await;
    let others: Vec<u64> = (1..FULL).filter(|id| *id != old).collect();
    let [bridge, left, right] = others[..] else { panic!("the node without room leads") };
    cuts.leave(&[(old, FULL), (old, bridge), (bridge, left), (bridge, right), (left, right)]);
    write(&cluster.client(), "Across").await.expect("written by those that have room");
}
