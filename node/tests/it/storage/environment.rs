//! A node in a caller-supplied environment: a custom disk and clock, and no writer thread.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::ids::EntryTime;
use rekindle_node::clock::Clock;
use rekindle_node::{Disk, Environment, FreeSpace, NodeConfig, NodeId, RunningNode, Table, WriterMode};
use rekindle_rpc::Client;
use tonic::transport::server::TcpIncoming;

use crate::support::disks::MemoryDisk;
use crate::support::harness::TEST_TIMEOUT;
use crate::support::sessions::{ids, write};

struct FrozenClock;

impl Clock for FrozenClock {
    fn now(&self) -> EntryTime {
        EntryTime(1_000)
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }
}

async fn start(disk: &Arc<MemoryDisk>) -> (RunningNode, Client) {
    start_on(disk, None).await
}

/// Starts a single node whose free disk space is reported by `free_space`.
pub(crate) async fn start_in(free_space: Arc<dyn FreeSpace>) -> (RunningNode, Client) {
    start_on(&Arc::default(), Some(free_space)).await
}

async fn start_on(disk: &Arc<MemoryDisk>, free_space: Option<Arc<dyn FreeSpace>>) -> (RunningNode, Client) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("its address");
    listener.set_nonblocking(true).expect("nonblocking");
    let incoming = TcpIncoming::from(tokio::net::TcpListener::from_std(listener).expect("a listener"));
    // It listens on a new port at each start; this address is never dialled.
    let peers = BTreeMap::from([(NodeId(1), "127.0.0.1:1".to_owned())]);
    let config = NodeConfig::new(NodeId(1), "environment", PathBuf::from("/nonexistent"), peers);
    let environment = Environment {
        clock: Arc::new(FrozenClock),
        disk: Some(Arc::clone(disk) as Arc<dyn Disk>),
        free_space,
        writer: WriterMode::Task,
        ..Environment::default()
    };
    let node = rekindle_node::start_with(config, environment, address, incoming).await.expect("started");
    let client = Client::connect([address.to_string()]).expect("an endpoint").with_timeout(TEST_TIMEOUT);
    (node, client)
}

#[tokio::test]
async fn a_node_runs_on_another_disk_and_clock() {
    let disk = Arc::new(MemoryDisk::default());
    let (node, client) = start(&disk).await;
    write(&client, "s").await.expect("started");
    assert_eq!(client.get_app_session("s").await.expect("a session").started_ms, 1_000);
    node.shutdown().await;
    let (node, client) = start(&disk).await;
    assert_eq!(ids(&client).await.len(), 1, "the disk is all that it needs");
    node.shutdown().await;
}

#[tokio::test]
async fn a_data_directory_from_a_release_without_identities_still_works() {
    let disk = Arc::new(MemoryDisk::default());
    let (node, client) = start(&disk).await;
    write(&client, "Old").await.expect("written");
    node.shutdown().await;
    assert!(disk.forget(Table::Meta, b"identity"));
    let (node, client) = start(&disk).await;
    write(&client, "New").await.expect("written");
    assert_eq!(ids(&client).await.len(), 2);
    node.shutdown().await;
}
