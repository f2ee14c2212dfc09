use rekindle_model::cluster::features::Level;

use super::*;

const IDENTITY: ClusterIdentity = ClusterIdentity::of_byte(7);
const OTHER: ClusterIdentity = ClusterIdentity::of_byte(8);

fn peers(ids: &[u64]) -> BTreeMap<NodeId, String> {
    ids.iter().map(|id| (NodeId(*id), format!("host-{id}:71"))).collect()
}

/// Node 2 of three.
fn config() -> NodeConfig {
    NodeConfig::new(NodeId(2), "test", "/data/2", peers(&[1, 2, 3]))
}

fn empty(node: u64) -> PeerInfo {
    PeerInfo {
        cluster: "test".into(),
        node: NodeId(node),
        identity: None,
        history: false,
        peers: peers(&[1, 2, 3]),
        peers_at: None,
        last_node: NodeId(0),
        term: None,
        takes_work: true,
        acknowledged: BTreeMap::new(),
        level: Level::FIRST,
        highest_level: Level::HIGHEST,
        release: String::new(),
        wall_clock_ms: None,
        scrubbed: 0,
        key: String::new(),
    }
}

fn founded(node: u64, identity: ClusterIdentity) -> PeerInfo {
    PeerInfo { identity: Some(identity), ..empty(node) }
}

fn with_log(node: u64, identity: Option<ClusterIdentity>) -> PeerInfo {
    PeerInfo { identity, history: true, ..empty(node) }
}

/// The decision of node 2, given the responses of nodes 1 and 3.
fn judged(own: Affiliation, one: Option<PeerInfo>, three: Option<PeerInfo>) -> BootstrapDecision {
    decide(&config(), own, &BTreeMap::from([(NodeId(1), one), (NodeId(3), three)]))
}

fn waits_for(finding: &BootstrapDecision) -> String {
    match finding {
        BootstrapDecision::Wait(obstacles) => {
            let obstacles: Vec<String> = obstacles.iter().map(ToString::to_string).collect();
            obstacles.join("; ")
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_cluster_is_new_only_if_every_peer_reports_no_log() {
    assert_eq!(judged(Affiliation::None, Some(empty(1)), Some(empty(3))), BootstrapDecision::New(None));
    let silent = judged(Affiliation::None, Some(empty(1)), None);
    assert_eq!(waits_for(&silent), "node 3 at host-3:71 does not answer");
    let alone = judged(Affiliation::None, None, None);
    assert_eq!(waits_for(&alone), "node 1 at host-1:71 does not answer; node 3 at host-3:71 does not answer");
}

#[test]
fn an_empty_directory_is_refused_once_a_peers_log_lists_the_node() {
    for three in [None, Some(empty(3)), Some(with_log(3, Some(IDENTITY)))] {
        for identity in [None, Some(IDENTITY)] {
            let finding = judged(Affiliation::None, Some(with_log(1, identity)), three.clone());
            let BootstrapDecision::Refused(refusal @ Refusal::Forgotten { .. }) = finding else {
                panic!("{finding:?}")
            };
            let text = refusal.to_string();
            assert!(text.contains("node 1 at host-1:71"), "{text}");
            assert!(text.contains("cluster replace"), "{text}");
        }
    }
}

#[test]
fn a_node_that_the_log_does_not_list_is_refused_as_a_non_member() {
    let log = PeerInfo { peers: peers(&[1, 3, 4]), ..with_log(1, None) };
    let finding = judged(Affiliation::None, Some(log), None);
    assert!(matches!(finding, BootstrapDecision::Refused(Refusal::NoMember { .. })), "{finding:?}");
}

#[test]
fn an_interrupted_bootstrap_resumes_with_its_identity() {
    let known = BootstrapDecision::New(Some(IDENTITY));
    assert_eq!(judged(Affiliation::None, Some(empty(1)), Some(founded(3, IDENTITY))), known);
    assert_eq!(judged(Affiliation::Of(IDENTITY), Some(founded(1, IDENTITY)), Some(empty(3))), known);
    assert_eq!(
        judged(Affiliation::Of(IDENTITY), Some(empty(1)), Some(with_log(3, Some(IDENTITY)))),
        BootstrapDecision::Begun
    );
}

#[test]
fn identities_of_different_clusters_are_not_mixed() {
    let mixed = judged(Affiliation::Of(IDENTITY), Some(founded(1, OTHER)), Some(empty(3)));
    assert!(waits_for(&mixed).contains("different clusters"), "{mixed:?}");
    let foreign = judged(Affiliation::Of(IDENTITY), Some(with_log(1, Some(OTHER))), None);
    assert!(matches!(foreign, BootstrapDecision::Refused(Refusal::OtherCluster { .. })), "{foreign:?}");
    // A log without an identity predates identities, so it belongs to another cluster.
    let older = judged(Affiliation::Of(IDENTITY), Some(with_log(1, None)), None);
    assert!(matches!(older, BootstrapDecision::Refused(Refusal::OtherCluster { .. })), "{older:?}");
}

#[test]
fn obstacles_name_foreign_nodes_and_different_peer_lists() {
    let stranger = PeerInfo { cluster: "prod".into(), history: true, ..empty(1) };
    let finding = judged(Affiliation::None, Some(stranger), Some(empty(3)));
    assert_eq!(waits_for(&finding), "node 1 of cluster `prod` answers at host-1:71, where node 1 should be");
    let mixed_up = judged(Affiliation::None, Some(with_log(3, None)), Some(empty(3)));
    assert_eq!(waits_for(&mixed_up), "node 3 of cluster `test` answers at host-1:71, where node 1 should be");
    let other = PeerInfo { peers: peers(&[1, 3]), ..empty(3) };
    let finding = judged(Affiliation::None, Some(empty(1)), Some(other));
    assert_eq!(waits_for(&finding), "node 3 was started with other --peers: 1=host-1:71,3=host-3:71");
}

#[test]
fn a_cluster_does_not_begin_while_only_some_nodes_have_a_key() {
    let with_key = |node, key: &str| Some(PeerInfo { key: key.to_owned(), ..empty(node) });
    let mixed = waits_for(&judged(Affiliation::None, with_key(1, "1f"), with_key(3, "1f")));
    assert!(mixed.starts_with("node 2 has no encryption key"), "{mixed}");
    assert_eq!(judged(Affiliation::None, with_key(1, NO_KEY), with_key(3, NO_KEY)), BootstrapDecision::New(None));
}
