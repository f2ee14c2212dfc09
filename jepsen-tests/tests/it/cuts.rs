//! Partitions have the shape that they are named after.

use std::collections::BTreeSet;

use rekindle_jepsen::faults::Fault;
use rekindle_jepsen::netns::cuts::{Hosts, around_worker, pairs};
use rekindle_jepsen::schedule::SeededRng;

const FIVE: Hosts = Hosts { nodes: 5, agents: 2, leader: 2 };

/// For each of five nodes, the nodes that it can exchange messages with, including itself.
fn neighbours(fault: Fault, seed: u64) -> Vec<BTreeSet<usize>> {
    let (cut, words) = pairs(fault, FIVE, &mut SeededRng::new(seed)).expect("a partition");
    assert!(!cut.is_empty() && !words.is_empty());
    let linked = |one: usize, other: usize| !cut.contains(&(one, other)) && !cut.contains(&(other, one));
    (0..5).map(|one| (0..5).filter(|other| *other == one || linked(one, *other)).collect()).collect()
}

#[test]
fn halves_leave_one_majority() {
    for seed in 0..50 {
        let mut sizes: Vec<_> = neighbours(Fault::Halves, seed).iter().map(BTreeSet::len).collect();
        sizes.sort_unstable();
        assert_eq!(sizes, [2, 2, 3, 3, 3]);
    }
}

#[test]
fn each_node_in_a_ring_reaches_a_different_majority() {
    for seed in 0..50 {
        let seen = neighbours(Fault::MajorityRing, seed);
        assert!(seen.iter().all(|seen| seen.len() == 3), "{seen:?}");
        assert_eq!(seen.iter().collect::<BTreeSet<_>>().len(), 5);
    }
}

#[test]
fn a_bridge_connects_a_majority_without_the_leader() {
    for seed in 0..50 {
        let seen = neighbours(Fault::Bridge, seed);
        assert_eq!(seen[2].len(), 2, "the leader reaches one other");
        let mut sizes: Vec<_> = seen.iter().map(BTreeSet::len).collect();
        sizes.sort_unstable();
        assert_eq!(sizes, [1, 2, 3, 3, 4], "{seen:?}");
    }
}

#[test]
fn two_leaves_connects_followers_only_to_the_leader() {
    let seen = neighbours(Fault::TwoLeaves, 1);
    for (place, seen) in seen.iter().enumerate() {
        assert_eq!(seen.len(), if place == 2 { 5 } else { 2 });
        assert!(seen.contains(&2));
    }
}

#[test]
fn a_one_way_partition_drops_only_outgoing_packets() {
    let (cut, _) = pairs(Fault::OneWay, FIVE, &mut SeededRng::new(1)).expect("a partition");
    let mute: BTreeSet<_> = cut.iter().map(|(_, from)| from).collect();
    assert_eq!((cut.len(), mute.len()), (4, 1));
    assert!(!cut.iter().any(|(at, _)| mute.contains(at)));
}

#[test]
fn an_attached_worker_is_cut_from_the_agents_or_from_the_whole_cluster() {
    assert_eq!(around_worker(Fault::AttachedRelay, FIVE, 1), [(5, 8), (8, 5), (6, 8), (8, 6)]);
    let cut = around_worker(Fault::AttachedCut, FIVE, 0);
    assert_eq!(cut, (0..7).flat_map(|host| [(host, 7), (7, host)]).collect::<Vec<_>>());
}

#[test]
fn agents_are_cut_from_all_nodes_or_from_each_other() {
    let (cut, _) = pairs(Fault::AgentCut, FIVE, &mut SeededRng::new(1)).expect("a partition");
    assert_eq!(cut.len(), 10);
    let (cut, _) = pairs(Fault::AgentsApart, FIVE, &mut SeededRng::new(1)).expect("a partition");
    assert_eq!(cut, [(5, 6), (6, 5)]);
}
