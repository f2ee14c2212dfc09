//! The records of offloaded sessions: they reach a node with a snapshot, and a damaged copy is replaced or pauses its session.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rekindle_node::{Disk, Durability, NodeConfig, Op, Table};
use rekindle_proto::v1;
use rekindle_proto::v1::applications_client::ApplicationsClient;
use rekindle_rpc::Client;
use tonic::Status;

use super::history::{call, deploy, start};
use crate::support::disks::Disks;
use crate::support::harness::{Cluster, compact_soon, wait_until};
use crate::support::sessions::control;

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

fn cluster(nodes: u64) -> (Cluster, Disks) {
    let disks = Disks::default();
    let mounts = disks.clone();
    let config = |config| NodeConfig { offload_after: Duration::ZERO, ..compact_soon(config) };
    (Cluster::start_in(nodes, config, move |id, _| mounts.mount(id)), disks)
}

/// Creates a paused session that counts as having run, and whose input repeats `original`.
async fn add_paused(client: &Client, original: &str, id: &str) {
    start(client, original).await.expect("started");
    let get = v1::AppGetRequest { id: original.to_owned() };
    let saved = call(client, async |mut apps| apps.snapshot(get.clone()).await).await.expect("a snapshot");
    let request = v1::AppRestoreRequest { app: saved.app, id: id.to_owned(), state: saved.state, ..Default::default() };
    call(client, async |mut apps| apps.restore(request.clone()).await).await.expect("restored");
}

fn records(disks: &Disks, node: u64) -> Records {
    let mut records = Records::new();
    let mut keep = |key: &[u8], value: &[u8]| {
        records.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    };
    disks.of(node).scan(Table::Meta, b"history/\x05", b"history/\x06", &mut keep).expect("a readable disk");
    records
}

fn store(disks: &Disks, node: u64, records: Records) {
    let put = |(key, value): (Vec<u8>, Vec<u8>)| Op::Put { table: Table::Meta, key: key.into(), value: value.into() };
    disks.of(node).write(&records.into_iter().map(put).collect::<Vec<_>>(), Durability::Synced).expect("written");
}

/// Changes one byte of each input, so that the records still decode.
fn damage(disks: &Disks, node: u64) {
    let mut records = records(disks, node);
    for value in records.values_mut() {
        value[5_000] ^= 1;
    }
    store(disks, node, records);
}

/// Writes entries, and so causes snapshots, until each of these nodes has so many records on its disk.
async fn await_records(client: &Client, disks: &Disks, nodes: &[u64], count: usize) {
    wait_until("the records", async || {
        start(client, "filler").await.expect("started");
        nodes.iter().all(|node| records(disks, *node).len() == count).then_some(())
    })
    .await;
}

async fn get(client: &Client, id: &str) -> Result<v1::AppSession, Status> {
    let mut apps = ApplicationsClient::new(client.find_leader().await.expect("a leader").channel);
    apps.get(v1::AppGetRequest { id: id.to_owned() }).await.map(tonic::Response::into_inner)
}

async fn input(client: &Client, id: &str) -> Vec<u8> {
    wait_until("the session", async || get(client, id).await.ok()).await.input.expect("an input").data.to_vec()
}

#[tokio::test]
async fn a_node_that_needs_a_snapshot_gets_the_records_and_later_deletes_them() {
    let (mut cluster, disks) = cluster(3);
    let client = cluster.client();
    deploy(&client).await;
    let away = cluster.follower().await;
    cluster.kill(away);
    add_paused(&client, "a", "kept").await;
    add_paused(&client, "b", "ended").await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != away).collect();
    await_records(&client, &disks, &others, 2).await;
    wait_until("the log to be purged", async || {
        start(&client, "filler").await.expect("started");
        others.iter().all(|node| disks.logs()[node].keys().next().is_none_or(|first| *first > 100)).then_some(())
    })
    .await;
    cluster.restart(away);
    await_records(&client, &disks, &[away], 2).await;
    assert_eq!(records(&disks, away), records(&disks, others[0]));

    control(&client, "ended", v1::AppAction::Terminate).await;
    await_records(&client, &disks, &[1, 2, 3], 1).await;
    assert_eq!(input(&client, "kept").await, b"a".repeat(10_000));
    assert_eq!(input(&client, "ended").await, b"b".repeat(10_000));
}

#[tokio::test]
async fn damaged_records_are_fetched_from_the_only_node_that_has_them() {
    let (cluster, disks) = cluster(3);
    let client = cluster.client();
    deploy(&client).await;
    add_paused(&client, "a", "session").await;
    await_records(&client, &disks, &[1, 2, 3], 1).await;
    let (intact, follower) = (records(&disks, 1), cluster.follower().await);
    (1..=3).filter(|node| *node != follower).for_each(|node| damage(&disks, node));

    control(&client, "session", v1::AppAction::Resume).await;
    wait_until("the repairs", async || (1..=3).all(|node| records(&disks, node) == intact).then_some(())).await;
    assert_eq!(input(&client, "session").await, b"a".repeat(10_000));
}

#[tokio::test]
async fn a_session_whose_record_is_lost_stays_paused_until_it_is_found_or_terminated() {
    let (cluster, disks) = cluster(1);
    let client = cluster.client();
    deploy(&client).await;
    add_paused(&client, "a", "found").await;
    add_paused(&client, "b", "lost").await;
    await_records(&client, &disks, &[1], 2).await;
    let intact = records(&disks, 1);
    damage(&disks, 1);

    let mut apps = ApplicationsClient::new(client.find_leader().await.expect("a leader").channel);
    for id in ["found", "lost"] {
        let (request_id, action) = (rand::random::<[u8; 16]>().to_vec(), v1::AppAction::Resume.into());
        let resume = v1::AppControlRequest { request_id, id: id.to_owned(), action, ..Default::default() };
        for error in [apps.control(resume).await.err(), get(&client, id).await.err()] {
            assert!(error.as_ref().is_some_and(|it| it.message().contains("no node has an intact copy")), "{error:?}");
        }
    }
    control(&client, "lost", v1::AppAction::Cancel).await;
    let paused = v1::AppListRequest { status: vec![v1::AppStatus::Paused.into()], ..Default::default() };
    assert_eq!(apps.list(paused).await.expect("a list").into_inner().sessions.len(), 2);
    control(&client, "lost", v1::AppAction::Terminate).await;
    assert_eq!(get(&client, "lost").await.expect("its summary").status(), v1::AppStatus::Terminated);

    store(&disks, 1, intact);
    control(&client, "found", v1::AppAction::Resume).await;
    assert_eq!(get(&client, "found").await.expect("the session").status(), v1::AppStatus::Queued);
    assert_eq!(input(&client, "found").await, b"a".repeat(10_000));
}

#[tokio::test]
async fn a_node_starts_without_a_record_that_its_log_needs_and_fetches_it_later() {
    let (disks, compacts) = (Disks::default(), Arc::new(AtomicBool::new(true)));
    let (mounts, setting) = (disks.clone(), Arc::clone(&compacts));
    let config = move |config| {
        let config = NodeConfig { offload_after: Duration::ZERO, ..config };
        if setting.load(Ordering::Relaxed) { compact_soon(config) } else { config }
    };
    let mut cluster = Cluster::start_in(3, config, move |id, _| mounts.mount(id));
    let client = cluster.client();
    deploy(&client).await;
    add_paused(&client, "a", "session").await;
    // A small record reaches the disk only with a snapshot.
    await_records(&client, &disks, &[1, 2, 3], 1).await;
    let offloaded = client.get_status(<_>::default()).await.expect("a status").last_log_index;
    wait_until("the log to be purged", async || {
        start(&client, "filler").await.expect("started");
        disks.logs().values().all(|log| log.keys().next().is_some_and(|first| *first > offloaded)).then_some(())
    })
    .await;
    compacts.store(false, Ordering::Relaxed);
    for node in 1..=3 {
        cluster.kill(node);
        cluster.restart(node);
    }

    control(&client, "session", v1::AppAction::Resume).await;
    // The mark of the last committed entry is stored after a delay.
    let marks = || [1, 2].map(|node| disks.of(node).get(Table::Meta, b"committed").expect("a readable disk"));
    for _ in 0..2 {
        let before = marks();
        wait_until("later commits to be stored", async || {
            start(&client, "filler").await.expect("started");
            marks().iter().zip(&before).all(|(now, before)| now != before).then_some(())
        })
        .await;
    }
    (1..=3).for_each(|node| cluster.kill(node));
    (1..=2).for_each(|node| damage(&disks, node));
    (1..=3).for_each(|node| cluster.restart(node));
    assert_eq!(input(&client, "session").await, b"a".repeat(10_000));
}
