//! Checks each of the node's formats against recorded bytes.

use std::fmt::Debug;

use bytes::Bytes;
use openraft::alias::EntryPayloadOf;
use openraft::entry::RaftEntry;
use openraft::raft::VoteRequest;
use openraft::testing::{blank_ent, log_id, membership_ent};
use rekindle_proto::payload::Format;
use rekindle_statemachine::ids::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backup;
use crate::membership::participation::{self, ClusterIdentity};
use crate::membership::peers;
use crate::raft::store::snapshot_receiver::Header;
use crate::raft::store::{log_store, snapshots};
use crate::raft::types::{EntryBytes, LogEntry, Membership, SnapshotMeta, TypeConfig, Vote};
use crate::raft::{MESSAGE, SNAPSHOT_HEADER};

#[path = "../../../../proto/src/payload/tests/recorded.rs"]
mod recorded;

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, format: Format, value: &T) {
    recorded::check(name, value, &format.encode(value), |bytes| format.decode(bytes).ok());
}

fn normal(index: u64) -> LogEntry {
    LogEntry::new(
        log_id::<TypeConfig>(3, 2, index),
        EntryPayloadOf::<TypeConfig>::Normal(EntryBytes(Bytes::from_static(b"\x01command"))),
    )
}

#[test]
fn the_log_on_disk() {
    check("log_entry_blank", log_store::ENTRY, &blank_ent::<TypeConfig>(1, 1, 0));
    check("log_entry_command", log_store::ENTRY, &normal(300));
    let members = vec![[1, 2, 3].into()];
    check("log_entry_membership", log_store::ENTRY, &membership_ent::<TypeConfig>(1, 1, 1, members));
    check("log_vote", log_store::MARK, &Vote::new(7, 2));
    check("log_vote_committed", log_store::MARK, &Vote::new_committed(7, 2));
    check("log_mark", log_store::MARK, &log_id::<TypeConfig>(7, 2, 70_000));
}

fn meta() -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: Some(log_id::<TypeConfig>(5, 3, 900)),
        last_membership: Membership::new(Some(log_id::<TypeConfig>(1, 1, 1)), openraft::Membership::default()),
    }
}

#[test]
fn the_snapshot_on_disk() {
    let description = snapshots::Description { generation: 4, bytes: 1 << 20, meta: meta() };
    check("snapshot_description", snapshots::DESCRIPTION, &description);
}

#[test]
fn the_cluster_identity_and_peers_on_disk() {
    check("cluster_identity", participation::IDENTITY_FORMAT, &ClusterIdentity::of_byte(7));
    let peers = [(1, "a:1"), (300, "[::1]:7070")].map(|(id, endpoint)| (NodeId(id), endpoint.to_owned()));
    check("started_with", peers::STARTED_WITH_FORMAT, &peers::Peers::from(peers));
}

#[test]
fn the_backup_header() {
    let (cluster, release) = ("test".to_owned(), "0.1.0".to_owned());
    let header =
        backup::file::Header { cluster, identity: Some(ClusterIdentity::of_byte(7)), index: 41, release, bytes: 5 };
    check("cluster_snapshot_header", backup::file::HEADER, &header);
}

#[test]
fn messages_between_nodes() {
    let request = VoteRequest::<TypeConfig>::new(Vote::new(7, 2), Some(log_id::<TypeConfig>(6, 1, 42)));
    check("vote_request", MESSAGE, &request);
    let header = Header { vote: Vote::new_committed(5, 3), meta: meta(), bytes: 5, checksum: [7; 32] };
    check("snapshot_header", SNAPSHOT_HEADER, &header);
}
