//! Networks of which only some links work.
//!
//! The bridge in network namespaces: `jepsen-tests/regressions/bridge.txt`.

use std::time::Instant;

use rekindle_node::Timings;
use rekindle_proto::client::Client;

use crate::cuts::Cuts;
use crate::harness::{Cluster, PATIENCE, ping, wait_until};

/// A cluster whose links can be cut.
pub(crate) fn cuttable(count: u64) -> (Cluster, Cuts) {
    let cuts = Cuts::default();
    let world = cuts.clone();
    let cluster = Cluster::start_in(count, |config| config, move |id, peers| world.seams(id, peers));
    (cluster, cuts)
}

/// A client of these nodes only.
fn client(cluster: &Cluster, ids: &[u64]) -> Client {
    let endpoints = ids.iter().map(|id| cluster.endpoint(*id));
    Client::connect(endpoints).expect("good endpoints").with_timeout(PATIENCE)
}

pub(crate) async fn term(cluster: &Cluster, id: u64) -> u64 {
    let statuses = cluster.client_of(id).statuses(false).await;
    statuses[0].1.as_ref().expect("a node that runs").term
}

/// The old leader reaches one follower, the bridge, which reaches two others; the fifth reaches nobody. The majority
/// around the bridge must come to have a leader, though the bridge hears the old one (openraft #2080).
#[tokio::test]
async fn a_connected_majority_elects_a_leader() {
    let (cluster, cuts) = cuttable(5);
    cluster.client().register_protocol(ping("Before")).await.expect("registered");
    let old = cluster.leader().await;
    let others: Vec<u64> = (1..=5).filter(|id| *id != old).collect();
    let [bridge, left, right, _alone] = others[..] else { panic!("five nodes") };
    cuts.leave(&[(old, bridge), (bridge, left), (bridge, right), (left, right)]);
    let client = client(&cluster, &[bridge, left, right]);
    client.register_protocol(ping("Across")).await.expect("registered by the majority");
}

/// Two followers see the leader and not each other; or the leader and one follower see only the other follower. In
/// both, a majority hears the leader, so neither it nor the term may change (openraft #2112).
#[tokio::test]
async fn two_leaves_that_see_only_the_hub_change_nothing() {
    for leader_is_hub in [true, false] {
        let (cluster, cuts) = cuttable(3);
        let client = cluster.client();
        client.register_protocol(ping("Before")).await.expect("registered");
        let leader = cluster.leader().await;
        let before = term(&cluster, leader).await;
        let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
        let (hub, leaf) = if leader_is_hub { (leader, others[0]) } else { (others[0], others[1]) };
        let far = if leader_is_hub { others[1] } else { leader };
        cuts.leave(&[(hub, leaf), (hub, far)]);
        // Long enough for the leaf to want to lead, again and again, if it hears nobody.
        let (cut_at, mut written) = (Instant::now(), 0);
        wait_until("the leaf to have tried", async || {
            if written < 20 {
                client.register_protocol(ping(&format!("During{written}"))).await.expect("registered");
                written += 1;
                return None;
            }
            client.list_protocols(false).await.expect("a leader that a majority hears");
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
    client.register_protocol(ping("Before")).await.expect("registered");
    cluster.kill(cluster.follower().await);
    // Without that vote the first election is always lost; with it, only on a machine that stands still.
    wait_until("a hand-over in one election", async || {
        let old = cluster.leader().await;
        let before = term(&cluster, old).await;
        client.transfer_leader(None).await.ok()?;
        let new = cluster.leader().await;
        (new != old && term(&cluster, new).await == before + 1).then_some(())
    })
    .await;
}
