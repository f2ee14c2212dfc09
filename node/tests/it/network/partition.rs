//! Partial network partitions.
//!
//! For the bridge topology in network namespaces, see `jepsen-tests/regressions/bridge.txt`.

use std::time::{Duration, Instant};

use rekindle_node::{NodeConfig, NodeId, Timings};
use rekindle_proto::v1::app_answer::Outcome;
use rekindle_proto::v1::applications_client::ApplicationsClient;
use rekindle_rpc::Client;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::services::cluster::starts;
use crate::support::cuts::Cuts;
use crate::support::harness::{Cluster, TEST_TIMEOUT, wait_until};
use crate::support::sessions::{session, write};
use crate::support::stand_in::Agent;

/// A cluster whose links can be cut.
pub(crate) fn cuttable(count: u64) -> (Cluster, Cuts) {
    cuttable_with(count, |config| config)
}

pub(crate) fn cuttable_with(count: u64, config: fn(NodeConfig) -> NodeConfig) -> (Cluster, Cuts) {
    let cuts = Cuts::default();
    let world = cuts.clone();
    let cluster = Cluster::start_in(count, config, move |id, peers| world.environment(id, peers));
    (cluster, cuts)
}

/// A client of these nodes only.
fn client(cluster: &Cluster, ids: &[u64]) -> Client {
    let endpoints = ids.iter().map(|id| cluster.endpoint(*id));
    Client::connect(endpoints).expect("good endpoints").with_timeout(TEST_TIMEOUT)
}

pub(crate) async fn term(cluster: &Cluster, id: u64) -> u64 {
    let statuses = cluster.client_of(id).statuses(false).await;
    statuses[0].1.as_ref().expect("a node that runs").term
}

/// The old leader reaches one follower, the bridge, which reaches two others; the fifth node is isolated. The majority
/// around the bridge must elect a leader, although the bridge still receives the old leader's heartbeats (openraft
/// #2080).
#[tokio::test]
async fn a_connected_majority_elects_a_leader() {
    let (cluster, cuts) = cuttable(5);
    write(&cluster.client(), "Before").await.expect("written");
    let old = cluster.leader().await;
    let others: Vec<u64> = (1..=5).filter(|id| *id != old).collect();
    let [bridge, left, right, _alone] = others[..] else { panic!("five nodes") };
    cuts.leave(&[(old, bridge), (bridge, left), (bridge, right), (left, right)]);
    let client = client(&cluster, &[bridge, left, right]);
    write(&client, "Across").await.expect("written by the majority");
}

/// The successor needs the vote of the leader, which grants it despite its own lease.
#[tokio::test]
async fn a_transfer_within_a_bare_majority_takes_one_term() {
    let (cluster, cuts) = cuttable(3);
    write(&cluster.client(), "Before").await.expect("written");
    let first = cluster.leader().await;
    let second = first % 3 + 1;
    cuts.leave(&[(first, second)]);
    let client = client(&cluster, &[first, second]);
    // On a busy machine, an ordinary election may intervene.
    wait_until("a transfer in one term", async || {
        client.transfer_leader(Some(first)).await.ok()?;
        let before = term(&cluster, first).await;
        client.transfer_leader(Some(second)).await.ok()?;
        (term(&cluster, second).await == before + 1).then_some(())
    })
    .await;
}

/// Two topologies: both followers reach the leader but not each other, or the leader and one follower reach only the
/// other follower. In both, the leader reaches a majority, so neither the leader nor the term may change (openraft
/// #2112).
#[tokio::test]
async fn a_star_topology_changes_neither_leader_nor_term() {
    for leader_is_hub in [true, false] {
        let (cluster, cuts) = cuttable(3);
        let client = cluster.client();
        write(&client, "Before").await.expect("written");
        let leader = cluster.leader().await;
        let before = term(&cluster, leader).await;
        let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
        let (hub, leaf) = if leader_is_hub { (leader, others[0]) } else { (others[0], others[1]) };
        let far = if leader_is_hub { others[1] } else { leader };
        cuts.leave(&[(hub, leaf), (hub, far)]);
        // Give a leaf that is cut off from the leader time for repeated election attempts.
        let (cut_at, mut written) = (Instant::now(), 0);
        wait_until("the leaf to have tried", async || {
            if written < 20 {
                write(&client, &format!("During{written}")).await.expect("written");
                written += 1;
                return None;
            }
            client.list_apps().await.expect("a leader that a majority hears");
            let had_time = cut_at.elapsed() >= 10 * Timings::default().election_max;
            (had_time && (leader_is_hub || cuts.vain_tries(leaf, far) >= 5)).then_some(())
        })
        .await;
        assert_eq!(cluster.leader().await, leader, "leader_is_hub={leader_is_hub}");
        assert_eq!(term(&cluster, leader).await, before, "leader_is_hub={leader_is_hub}");
    }
}

#[tokio::test]
async fn a_leader_votes_for_the_node_that_it_hands_over_to() {
    let mut cluster = Cluster::start(3, |config| config);
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    cluster.kill(cluster.follower().await);
    // Without that vote the first election always fails; with it, only if the machine stalls.
    wait_until("a hand-over in one election", async || {
        let old = cluster.leader().await;
        let before = term(&cluster, old).await;
        client.transfer_leader(None).await.ok()?;
        let new = cluster.leader().await;
        (new != old && term(&cluster, new).await == before + 1).then_some(())
    })
    .await;
}

const ALL_LINKS: [(u64, u64); 3] = [(1, 2), (1, 3), (2, 3)];
/// The leader lease of node 1 in [`waiting_for_the_first`].
const LEASE: Duration = Duration::from_millis(500);

/// A cluster in which only node 1 has an election timeout that expires during a test.
fn waiting_for_the_first() -> (Cluster, Cuts) {
    cuttable_with(3, |config| {
        let election_max = if config.id == NodeId(1) { LEASE } else { 20 * TEST_TIMEOUT };
        let timings = Timings {
            election_min: election_max / 2,
            election_max,
            disk_stall_timeout: TEST_TIMEOUT,
            ..config.timings
        };
        NodeConfig { timings, ..config }
    })
}

/// Restores all links, and waits until node 1 leads and a majority has responded to it.
async fn let_the_first_lead(cluster: &Cluster, cuts: &Cuts) {
    cuts.leave(&ALL_LINKS);
    let handed_over = async || cluster.client().transfer_leader(Some(1)).await.ok().filter(|leader| *leader == 1);
    wait_until("node 1 to lead", handed_over).await;
    write(&cluster.client(), "Before").await.expect("written");
}

/// Waits until node 1 has been isolated for longer than its lease, and returns for how long. `None` if it stepped down.
async fn alone(cluster: &Cluster) -> Option<Duration> {
    wait_until("the leader to be alone", async || {
        let status = cluster.client_of(1).statuses(false).await.remove(0).1.ok()?;
        let heard = status.nodes.iter().filter_map(|node| node.heard_ms_ago).min().map(Duration::from_millis);
        heard.is_none_or(|heard| heard > LEASE).then_some(heard)
    })
    .await
}

/// A leader that has had no response from a majority for a while accepts no entries. It must not close its agents'
/// streams that early, because a busy machine causes the same delay.
#[tokio::test]
async fn an_isolated_leader_keeps_its_agents_for_another_lease() {
    let (cluster, cuts) = waiting_for_the_first();
    // Retry if a machine stall ended the stream or the lease before the partition.
    wait_until("an agent that is kept", async || {
        let_the_first_lead(&cluster, &cuts).await;
        let (mut agent, _) = Agent::attach(&cluster, 1).await;
        cuts.leave(&[]);
        alone(&cluster).await?;
        agent.hear().await.err()?;
        (alone(&cluster).await? > LEASE * 7 / 4).then_some(())
    })
    .await;
}

#[tokio::test]
async fn requests_to_an_isolated_leader_complete_when_its_majority_returns() {
    let (cluster, cuts) = waiting_for_the_first();
    // Retry if a busy machine restores the majority later than the leader waits for it.
    wait_until("a request that is not refused", async || {
        let_the_first_lead(&cluster, &cuts).await;
        let (ask, asked) = mpsc::channel(1);
        let mut node = ApplicationsClient::new(cluster.client_of(1).find_leader().await.ok()?.channel);
        let mut replies = node.batch(ReceiverStream::new(asked)).await.ok()?.into_inner();
        // The first reply confirms that the stream is open.
        replies.message().await.ok()??;
        cuts.leave(&[]);
        alone(&cluster).await?;
        ask.send(starts([session("Meanwhile")])).await.ok()?;
        cuts.leave(&ALL_LINKS);
        let outcome = replies.message().await.ok()??.answers.pop()?.outcome?;
        matches!(outcome, Outcome::Start(_)).then_some(())
    })
    .await;
}
