//! A leader that is killed before it has written the entries that its followers acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rekindle_node::{NodeConfig, Timings};

use crate::services::cluster::same_digest;
use crate::support::disks::{Disks, Log};
use crate::support::harness::Cluster;
use crate::support::sessions::{ids, write};

/// Raises the disk timeouts so that they never expire, whatever the election timeout.
fn patient_disk(config: NodeConfig) -> NodeConfig {
    let (disk_stall_timeout, disk_timeout) = (Duration::from_mins(10), Duration::from_mins(10));
    NodeConfig { timings: Timings { disk_stall_timeout, disk_timeout, ..config.timings }, ..config }
}

#[tokio::test]
async fn a_leader_that_lost_its_last_writes_does_not_reuse_their_indexes() {
    let disks = Disks::default();
    let mounts = disks.clone();
    let mut cluster = Cluster::start_in(3, patient_disk, move |id, _| mounts.mount(id));
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    let old = cluster.leader().await;
    disks.of(old).hold();
    write(&client, "Acknowledged").await.expect("written by the other two");
    let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    // Kill the leader last, so that no other node is elected in between.
    for id in others.iter().copied().chain([old]) {
        cluster.kill(id);
    }
    disks.of(old).lose();

    cluster.restart(old);
    cluster.restart(others[0]);
    let client = cluster.client();
    write(&client, "After").await.expect("written by the old leader and another");
    cluster.restart(others[1]);
    assert_eq!(same_digest(&cluster).await.len(), 3);
    let all = ["Acknowledged", "After", "Before"].map(str::to_owned);
    assert_eq!(ids(&client).await, BTreeSet::from(all), "what was acknowledged stands");
    no_term_has_two_logs(&disks.logs());
}

/// Checks that entries with the same term and index are identical on all nodes.
fn no_term_has_two_logs(logs: &BTreeMap<u64, Log>) {
    let mut known: BTreeMap<(u64, u64), &Vec<u8>> = BTreeMap::new();
    for log in logs.values() {
        for (index, entry) in log {
            let term = term(*index, entry);
            let first = known.entry((term, *index)).or_insert(entry);
            assert_eq!(*first, entry, "two entries with index {index} in term {term}");
        }
    }
}

/// Decodes an entry's term. The encoding starts with the version, term, leader and index.
fn term(index: u64, entry: &[u8]) -> u64 {
    let mut rest = &entry[1..];
    let (term, _leader, own) = (varint(&mut rest), varint(&mut rest), varint(&mut rest));
    assert_eq!(own, index, "the beginning of an entry is read as it is written");
    term
}

fn varint(bytes: &mut &[u8]) -> u64 {
    let mut value = 0;
    for shift in (0..).step_by(7) {
        let (&byte, rest) = bytes.split_first().expect("a whole number");
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    value
}
