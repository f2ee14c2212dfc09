//! Adding, removing, moving and replacing nodes in a running cluster.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Transport;
use rekindle_node::{FailureCause, NodeConfig, Refusal, Timings};
use rekindle_proto::convert::closed::{NodeRole, WireEnum};
use rekindle_proto::v1;
use rekindle_proto::v1::cluster_client::ClusterClient;
use rekindle_rpc::{Client, ClientError};
use rekindle_testkit::reserve_address;

use crate::network::partition::{cuttable, cuttable_with};
use crate::support::harness::{Cluster, wait_until};
use crate::support::sessions::{control, has_applied, ids, write};

/// Promotes learners to voters quickly.
fn quick(config: NodeConfig) -> NodeConfig {
    NodeConfig { vote_after: Duration::from_millis(300), ..config }
}

async fn nodes(client: &Client) -> Vec<v1::Node> {
    client.get_status(v1::GetStatusRequest::default()).await.expect("a status").nodes
}

/// Waits until exactly these nodes are members, and all of them vote.
async fn all_vote(cluster: &Cluster, ids: &[u64]) {
    let client = cluster.client();
    wait_until("the nodes to vote", async || {
        let nodes = nodes(&client).await;
        let votes = |node: &v1::Node| NodeRole::from_wire(node.role).expect("a role") != NodeRole::Learner;
        (nodes.iter().map(|node| node.id).eq(ids.iter().copied()) && nodes.iter().all(votes)).then_some(())
    })
    .await;
}

/// Waits until a node has applied what the leader had when this was called.
async fn catches_up(cluster: &Cluster, id: u64) {
    let end = cluster.client().get_status(v1::GetStatusRequest::default()).await.expect("a status").last_log_index;
    let node = cluster.client_of(id);
    wait_until("the node to catch up", async || {
        let status = node.get_status(v1::GetStatusRequest { stale: true, digest: false }).await.ok()?;
        (status.applied_index >= end).then_some(())
    })
    .await;
}

fn reason(error: ClientError) -> (String, String) {
    match error {
        ClientError::Refused { reason, message, .. } => (reason, message),
        other => panic!("{other}"),
    }
}

/// Starts and deletes sessions until told to stop.
struct Load {
    over: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    task: tokio::task::JoinHandle<()>,
}

impl Load {
    fn start(client: Client) -> Self {
        let (over, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (until, count) = (Arc::clone(&over), Arc::clone(&written));
        let task = tokio::spawn(async move {
            while !until.load(Ordering::Relaxed) {
                let id = format!("Load{}", count.load(Ordering::Relaxed));
                write(&client, &id).await.expect("started");
                control(&client, &id, v1::AppAction::Terminate).await;
                control(&client, &id, v1::AppAction::Delete).await;
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Load { over, written, task }
    }

    /// Stops the load, checks that no write failed, and returns the number of writes.
    async fn stop(self) -> u64 {
        self.over.store(true, Ordering::Relaxed);
        self.task.await.expect("every write is answered");
        self.written.load(Ordering::Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_becomes_three_and_five_under_load() {
    let mut cluster = Cluster::start(1, quick);
    write(&cluster.client(), "Kept").await.expect("written");
    let load = Load::start(cluster.client());
    assert_eq!([cluster.join(), cluster.join()], [2, 3]);
    all_vote(&cluster, &[1, 2, 3]).await;
    assert_eq!([cluster.join(), cluster.join()], [4, 5]);
    all_vote(&cluster, &[1, 2, 3, 4, 5]).await;
    assert!(load.stop().await > 0);
    // Three of the five nodes are still a majority.
    for id in [1, 2] {
        cluster.kill(id);
    }
    let client = cluster.client();
    write(&client, "Without").await.expect("written by three of five");
    // Restart the first node with its original single-node configuration.
    cluster.restart(1);
    catches_up(&cluster, 1).await;
    assert!(has_applied(&cluster.client_of(1), &["Kept", "Without"]).await);
}

#[tokio::test]
async fn a_removed_node_learns_of_its_removal_and_is_no_longer_contacted() {
    let (mut cluster, cuts) = cuttable(3);
    let client = cluster.client();
    write(&client, "Kept").await.expect("written");
    let removed = cluster.follower().await;
    client.remove_node(removed).await.expect("removed");
    client.remove_node(removed).await.expect("nothing is left to do");
    let is_told = |cause: FailureCause| {
        assert!(matches!(cause, FailureCause::Refused(Refusal::Removed { .. })), "{cause}");
        assert!(cause.to_string().contains("was removed from the cluster"), "{cause}");
    };
    is_told(cluster.failure(removed));
    cluster.kill(removed);
    let (gone, others): (String, Vec<u64>) = (cluster.endpoint(removed), (1..=3).filter(|id| *id != removed).collect());
    all_vote(&cluster, &others).await;
    let tries = || others.iter().map(|id| cuts.tries(*id, &gone)).sum::<u64>();
    let before = tries();
    // Cause writes, heartbeats and an election, each of which contacts every member.
    client.transfer_leader(None).await.expect("another leader");
    for number in 0..20 {
        write(&client, &format!("After{number}")).await.expect("written");
    }
    assert_eq!(tries(), before, "nobody calls it any more");
    // After a restart it learns of its removal again, and its data directory cannot be reused.
    cluster.restart(removed);
    is_told(cluster.failure(removed));
}

#[tokio::test]
async fn a_node_that_lost_its_disk_is_replaced_under_a_new_id() {
    let mut cluster = Cluster::start(3, quick);
    let client = cluster.client();
    write(&client, "Kept").await.expect("written");
    let lost = cluster.follower().await;
    let endpoint = cluster.endpoint(lost);
    let (code, message) = reason(client.replace_node(lost, &endpoint).await.expect_err("it runs"));
    assert_eq!(code, "NODE_RUNS", "{message}");
    cluster.kill(lost);
    cluster.wipe(lost);
    // A node with an empty data directory cannot take a voter's place.
    let folder = tempfile::tempdir().expect("a folder");
    let refused = rekindle_node::join(folder.path(), &endpoint, cluster.endpoints(), None, Transport::default()).await;
    let refused = refused.expect_err("no place");
    assert!(refused.to_string().contains(&format!("`rekindle cluster replace {lost}`")), "{refused}");
    let new = client.replace_node(lost, &endpoint).await.expect("replaced");
    assert_eq!(new, 4);
    assert_eq!(client.replace_node(lost, &endpoint).await.expect("the same answer"), 4);
    let address = cluster.nodes.remove(&lost).expect("a known node").address;
    let listener = wait_until("the port to be free", async || TcpListener::bind(address).ok()).await;
    assert_eq!(cluster.join_at(&listener, folder), 4);
    let mut ids: Vec<u64> = (1..=4).filter(|id| *id != lost).collect();
    all_vote(&cluster, &ids).await;
    // A majority that includes the new node has all the data.
    let leader = cluster.leader().await;
    ids.retain(|id| *id != 4 && *id != leader);
    cluster.kill(ids[0]);
    write(&client, "After").await.expect("written");
    catches_up(&cluster, 4).await;
    assert!(has_applied(&cluster.client_of(4), &["Kept", "After"]).await);
}

/// Waits until a node's log holds a membership, committed or not, that satisfies `condition`.
async fn appends_membership(cluster: &Cluster, id: u64, condition: impl Fn(Vec<u64>) -> bool) {
    let node = cluster.client_of(id);
    wait_until("the change to be appended", async || {
        let status = node.get_status(v1::GetStatusRequest { stale: true, digest: false }).await.ok()?;
        condition(status.nodes.iter().map(|node| node.id).collect()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_that_answers_heartbeats_counts_for_the_quorum_although_a_probe_is_lost() {
    let (mut cluster, cuts) = cuttable(3);
    let client = cluster.client();
    let lost = cluster.follower().await;
    cluster.kill(lost);
    // This commit opens the connection that carries the heartbeats. Each probe needs a new one.
    write(&client, "Kept").await.expect("written");
    let (leader, healthy) = (cluster.leader().await, cluster.follower().await);
    cuts.drop_attempts(Some((leader, healthy)));
    let replace = async { client.replace_node(lost, &cluster.endpoint(lost)).await.expect("replaced") };
    let heal = async {
        appends_membership(&cluster, leader, |ids| ids.contains(&4)).await;
        cuts.drop_attempts(None);
    };
    assert_eq!(tokio::join!(replace, heal).0, 4);
    assert!(cuts.vain_tries(leader, healthy) + cuts.vain_tries(healthy, leader) > 0, "no probe was lost");
}

#[tokio::test]
async fn a_removal_can_be_retried_before_it_is_committed() {
    // The isolated leader must still lead when the retry arrives.
    let (cluster, cuts) = cuttable_with(3, |config| {
        let (election_min, election_max) = (Duration::from_secs(3), Duration::from_secs(4));
        NodeConfig { timings: Timings { election_min, election_max, ..config.timings }, ..config }
    });
    let client = cluster.client();
    let learner = client.add_node(&reserve_address().to_string()).await.expect("there is a place");
    let leader = cluster.leader().await;
    let direct = ClusterClient::connect(format!("http://{}", cluster.endpoint(leader))).await.expect("connected");
    let refusal = async |node| direct.clone().remove_node(v1::RemoveNodeRequest { node }).await.expect_err("no quorum");
    cuts.leave(&[]);
    tokio::select! {
        status = refusal(learner) => panic!("the removal was not appended: {status}"),
        () = appends_membership(&cluster, leader, |ids| !ids.contains(&learner)) => {}
    }
    // Until the leader drops the abandoned request, it refuses every other one without looking at the node's id.
    wait_until("the first request to end", async || refusal(99).await.message().contains("is not known").then_some(()))
        .await;
    let retry = refusal(learner).await;
    assert!(retry.message().contains("another membership change is in progress"), "{retry}");
    cuts.leave(&[(1, 2), (1, 3), (2, 3)]);
    client.remove_node(learner).await.expect("removed");
    all_vote(&cluster, &[1, 2, 3]).await;
}

#[tokio::test]
async fn a_node_moves_and_the_others_find_it() {
    let mut cluster = Cluster::start(3, quick);
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    let moved = cluster.follower().await;
    let before = cluster.endpoint(moved);
    cluster.kill(moved);
    cluster.relocate(moved);
    let after = cluster.endpoint(moved);
    assert_ne!(before, after);
    wait_until("the others to know", async || {
        nodes(&client).await.into_iter().any(|node| node.id == moved && node.endpoint == after).then_some(())
    })
    .await;
    // With one of the others down, every quorum needs the moved node.
    let leader = cluster.leader().await;
    let other = (1..=3).find(|id| *id != moved && *id != leader).expect("a third");
    cluster.kill(other);
    write(&client, "After").await.expect("written");
    catches_up(&cluster, moved).await;
}

/// A node that was down while all the members it knew were replaced can still rejoin.
#[tokio::test]
async fn a_returning_node_follows_a_leader_that_it_does_not_know() {
    let mut cluster = Cluster::start(3, quick);
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    let away = cluster.follower().await;
    cluster.kill(away);
    let new = cluster.join();
    wait_until("the new node to vote", async || {
        let votes = |node: v1::Node| node.id == new && NodeRole::from_wire(node.role) != Ok(NodeRole::Learner);
        nodes(&client).await.into_iter().any(votes).then_some(())
    })
    .await;
    assert_eq!(client.transfer_leader(Some(new)).await.expect("the new node leads"), new);
    write(&client, "After").await.expect("written");
    cluster.restart(away);
    catches_up(&cluster, away).await;
}

#[tokio::test]
async fn invalid_membership_changes_are_rejected_with_a_reason() {
    let mut cluster = Cluster::start(3, quick);
    let client = cluster.client();
    write(&client, "Kept").await.expect("written");
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let taken = cluster.endpoint(leader);
    let (code, message) = reason(client.add_node(&taken).await.expect_err("somebody is there"));
    assert_eq!((code.as_str(), message), ("ADDRESS_TAKEN", format!("node {leader} is already at {taken}")));
    assert_eq!(reason(client.add_node("nowhere").await.expect_err("no endpoint")).0, "INVALID");
    for unknown in
        [client.remove_node(9).await, client.promote_node(9).await, client.transfer_leader(Some(9)).await.map(drop)]
    {
        let (code, message) = reason(unknown.expect_err("no such node"));
        assert_eq!(code, "UNKNOWN_NODE");
        assert_eq!(message, "node 9 is not known: the cluster has the nodes 1, 2, 3");
    }
    // A node that is added but never starts does no harm, and cannot become leader.
    let free = "127.0.0.1:1";
    let expected = client.add_node(free).await.expect("there is a place");
    assert_eq!(client.add_node(free).await.expect("the same place"), expected);
    assert_eq!(reason(client.promote_node(expected).await.expect_err("it has nothing")).0, "NOT_CAUGHT_UP");
    assert_eq!(reason(client.transfer_leader(Some(expected)).await.expect_err("it has no vote")).0, "NO_VOTE");
    client.remove_node(expected).await.expect("removed");
    // With one of three nodes down, removing another would lose the quorum.
    cluster.kill(others[0]);
    let (code, message) = reason(client.remove_node(others[1]).await.expect_err("it is needed"));
    assert_eq!(code, "MAJORITY");
    assert!(message.contains(&format!("because these nodes are unreachable: {}", others[0])), "{message}");
    client.remove_node(others[0]).await.expect("it is gone anyway");
    all_vote(&cluster, &[leader.min(others[1]), leader.max(others[1])]).await;
}

#[tokio::test]
async fn the_leader_can_be_removed_down_to_the_last_node() {
    let mut cluster = Cluster::start(3, quick);
    let client = cluster.client();
    write(&client, "Kept").await.expect("written");
    for _ in 0..2 {
        let leader = cluster.leader().await;
        client.remove_node(leader).await.expect("the next leader removes it");
        assert!(matches!(cluster.failure(leader), FailureCause::Refused(Refusal::Removed { .. })));
        cluster.kill(leader);
    }
    let last = cluster.leader().await;
    let (code, message) = reason(client.remove_node(last).await.expect_err("the last one"));
    assert_eq!(
        (code.as_str(), message),
        ("MAJORITY", format!("node {last} is the only voter, so it cannot be removed"))
    );
    assert_eq!(ids(&client).await.len(), 1);
}

#[tokio::test]
async fn a_leader_hands_over_before_it_shuts_down() {
    let mut cluster = Cluster::start(3, |config| config);
    write(&cluster.client(), "Kept").await.expect("written");
    let leader = cluster.leader().await;
    cluster.shutdown(leader);
    // Without a handover, the others would still name the old leader for at least half a second.
    for id in (1..=3).filter(|id| *id != leader) {
        let status = cluster.client_of(id).get_status(v1::GetStatusRequest { stale: true, digest: false }).await;
        assert_ne!(status.expect("a status").leader_id, leader);
    }
}

#[tokio::test]
async fn membership_changes_require_the_secret() {
    let secret = ClusterSecret::generate();
    let cluster = Cluster::start(1, move |config| NodeConfig { secret: Some(secret.clone()), ..config });
    let client = cluster.client();
    write(&client, "Kept").await.expect("written");
    for stranger in [None, Some(&ClusterSecret::generate())].map(|secret| client.clone().with_secret(secret)) {
        let refused = [
            stranger.add_node("127.0.0.1:1").await.map(drop),
            stranger.join(v1::JoinRequest { endpoint: "127.0.0.1:1".into(), ..Default::default() }).await.map(drop),
            stranger.remove_node(1).await,
            stranger.move_node(1, "127.0.0.1:1").await,
            stranger.transfer_leader(None).await.map(drop),
        ];
        for refused in refused {
            let ClientError::Refused { code, message, .. } = refused.expect_err("no secret") else {
                panic!("no refusal")
            };
            assert_eq!(code, tonic::Code::Unauthenticated, "{message}");
        }
    }
    assert_eq!(client.add_node("127.0.0.1:1").await.expect("it may"), 2);
}
