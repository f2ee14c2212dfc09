//! A node whose own threads are all busy, as if saturated by clients.

use std::time::Duration;

use rekindle_node::{NodeConfig, Timings};
use rekindle_proto::v1;
use tokio::time::{Instant, sleep};

use crate::support::harness::Cluster;
use crate::support::sessions::write;

/// Long enough for a loaded machine. The test blocks the node for longer still.
const TIMINGS: Timings = Timings {
    heartbeat: Duration::from_millis(200),
    election_min: Duration::from_secs(2),
    election_max: Duration::from_secs(3),
    replication_timeout: Duration::from_secs(10),
    snapshot_timeout: Duration::from_secs(30),
    disk_stall_timeout: Duration::from_secs(60),
    disk_timeout: Duration::from_secs(60),
};

async fn term(cluster: &Cluster, id: u64) -> u64 {
    let status = v1::GetStatusRequest { stale: true, ..Default::default() };
    cluster.client_of(id).get_status(status).await.expect("a status").term
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_stays_leader_while_clients_occupy_all_its_threads() {
    let cluster = Cluster::start(3, |config| NodeConfig { timings: TIMINGS, ..config });
    write(&cluster.client(), "Before").await.expect("written");
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let before = term(&cluster, follower).await;
    let busy = cluster.occupy(leader);
    // Without heartbeats, the others would have elected a new leader by then.
    let end = Instant::now() + TIMINGS.election_max * 2;
    while Instant::now() < end {
        assert_eq!(term(&cluster, follower).await, before, "the leader is not heard from");
        sleep(TIMINGS.heartbeat).await;
    }
    drop(busy);
    write(&cluster.client_of(leader), "After").await.expect("it leads still");
}
