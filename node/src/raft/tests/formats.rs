//! Checks each of the node's formats against recorded bytes.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use openraft::BasicNode;
use openraft::alias::EntryPayloadOf;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::testing::{blank_ent, log_id, membership_ent};
use rekindle_model::ids::NodeId;
use rekindle_proto::payload::Format;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::recorded;
use crate::backup;
use crate::membership::participation::{self, ClusterIdentity};
use crate::membership::peers;
use crate::raft::encoding::messages::Candidacy;
use crate::raft::encoding::{Encoded, decode, encode};
use crate::raft::log_command::LogCommand;
use crate::raft::store::snapshot_receiver::Header;
use crate::raft::store::{log_store, snapshots};
use crate::raft::types::{LogEntry, LogId, Members, Membership, SnapshotMeta, TypeConfig, Vote};
use crate::raft::{MESSAGE, SNAPSHOT_HEADER};

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, format: Format, value: &T) {
    recorded::check(name, value, &format.encode(value), |bytes| format.decode(bytes).ok());
}

fn check_layout<T: Encoded + PartialEq + Debug>(name: &str, format: Format, value: &T) {
    recorded::check(name, value, &encode(format, value), |bytes| decode(format, bytes).ok());
}

fn id(index: u64) -> LogId {
    log_id::<TypeConfig>(6, 1, index)
}

fn normal(index: u64) -> LogEntry {
    LogEntry::new(
        log_id::<TypeConfig>(3, 2, index),
        EntryPayloadOf::<TypeConfig>::Normal(LogCommand::new(Bytes::from_static(b"\x01command"))),
    )
}

#[test]
fn the_log_on_disk() {
    check_layout("log_entry_blank", log_store::ENTRY, &blank_ent::<TypeConfig>(1, 1, 0));
    check_layout("log_entry_command", log_store::ENTRY, &normal(300));
    let members = vec![[1, 2, 3].into()];
    check_layout("log_entry_membership", log_store::ENTRY, &membership_ent::<TypeConfig>(1, 1, 1, members));
    check_layout("log_vote", log_store::MARK, &Vote::new(7, 2));
    check_layout("log_vote_committed", log_store::MARK, &Vote::new_committed(7, 2));
    check_layout("log_mark", log_store::MARK, &log_id::<TypeConfig>(7, 2, 70_000));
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
fn a_voter_without_an_endpoint_does_not_decode() {
    let entry = |voter: u8| decode::<LogEntry>(log_store::ENTRY, &[1, 1, 1, 1, 2, 1, 1, voter, 1, 7, 1, b'a']);
    entry(7).expect("node 7 has an endpoint");
    entry(8).expect_err("node 8 has none");
}

#[test]
fn election_messages() {
    let request = VoteRequest::<TypeConfig>::new(Vote::new(7, 2), Some(id(42)));
    let transfer = VoteRequest { leadership_transfer_from: Some(Vote::new_committed(6, 1)), ..request };
    check_layout("vote_request", MESSAGE, &Candidacy::from(request));
    check_layout("vote_request_transfer", MESSAGE, &Candidacy::from(transfer));
    check_layout("vote_response", MESSAGE, &VoteResponse::<TypeConfig>::new(Vote::new(7, 2), Some(id(42)), true));
}

#[test]
fn append_requests() {
    let nodes: BTreeMap<u64, _> = (1..=4).map(|node| (node, BasicNode::new(format!("n:{node}")))).collect();
    let joint = Members::new(vec![[1, 2].into(), [2, 3].into()], nodes).expect("every voter has an endpoint");
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(6, 1),
        prev_log_id: Some(log_id::<TypeConfig>(3, 2, 299)),
        entries: vec![
            normal(300),
            blank_ent::<TypeConfig>(6, 1, 301),
            LogEntry::new(id(302), EntryPayloadOf::<TypeConfig>::Membership(joint)),
        ],
        leader_commit: Some(id(301)),
    };
    let written = encode(MESSAGE, &request);
    let fields = |request: AppendEntriesRequest<TypeConfig>| {
        (request.vote, request.prev_log_id, request.entries, request.leader_commit)
    };
    recorded::check("append_request", &fields(request), &written, |bytes| decode(MESSAGE, bytes).ok().map(fields));
}

#[test]
fn append_responses() {
    let check = check_layout::<AppendResult<TypeConfig>>;
    let conflict = |hint| Err(AppendError::Conflict { log_id: id(42), hint });
    check("append_accepted", MESSAGE, &Ok(Some(id(42))));
    check("append_conflict", MESSAGE, &conflict(None));
    check("append_higher_vote", MESSAGE, &Err(AppendError::HigherVote(Vote::new(7, 2))));
    let hinted = conflict(Some(ConflictHint::new(vec![id(40)])));
    assert_eq!(encode(MESSAGE, &hinted), encode(MESSAGE, &conflict(None)));
}

#[test]
fn transfer_messages() {
    let leader = Vote::new_committed(6, 1);
    check_layout("transfer_request", MESSAGE, &TransferLeaderRequest::<TypeConfig>::new(leader, 2, Some(id(42))));
    let check = check_layout::<TransferLeaderResponse<TypeConfig>>;
    check("transfer_accepted", MESSAGE, &Ok(()));
    let changed = TransferLeaderError::VoteChanged { expected: leader, actual: Vote::new(7, 2) };
    check("transfer_vote_changed", MESSAGE, &Err(changed));
    let behind = TransferLeaderError::LogNotFlushed { expected: Some(id(42)), actual: None };
    check("transfer_log_not_flushed", MESSAGE, &Err(behind));
}

#[test]
fn snapshot_messages() {
    check_layout("snapshot_response", MESSAGE, &SnapshotResponse::<TypeConfig>::new(Vote::new_committed(5, 3)));
    let header = Header { vote: Vote::new_committed(5, 3), meta: meta(), bytes: 5, checksum: [7; 32] };
    check("snapshot_header", SNAPSHOT_HEADER, &header);
}
