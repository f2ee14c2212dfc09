//! Defines the fixed layouts in which Raft's votes, log entries and snapshot metadata are stored and sent.

use std::collections::{BTreeMap, BTreeSet};

use openraft::alias::LeaderIdOf;
use openraft::entry::RaftEntry;
use openraft::errors::NodeNotFound;
use openraft::{BasicNode, EntryPayload};
use serde::{Deserialize, Serialize};

use super::Encoded;
use crate::raft::log_command::LogCommand;
use crate::raft::types::{LogEntry, LogId, Members, Membership, SnapshotMeta, TypeConfig, Vote};
use crate::storage::entry_bytes::EntryBytes;

type LeaderId = LeaderIdOf<TypeConfig>;

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteLayout {
    term: u64,
    node_id: u64,
    committed: bool,
}

impl Encoded for Vote {
    type Layout = VoteLayout;

    fn to_layout(&self) -> VoteLayout {
        VoteLayout { term: self.leader_id.term, node_id: self.leader_id.node_id, committed: self.committed }
    }

    fn from_layout(VoteLayout { term, node_id, committed }: VoteLayout) -> Self {
        Vote { leader_id: LeaderId { term, node_id }, committed }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogIdLayout {
    term: u64,
    node_id: u64,
    index: u64,
}

impl Encoded for LogId {
    type Layout = LogIdLayout;

    fn to_layout(&self) -> LogIdLayout {
        LogIdLayout { term: self.leader_id.term, node_id: self.leader_id.node_id, index: self.index }
    }

    fn from_layout(LogIdLayout { term, node_id, index }: LogIdLayout) -> Self {
        LogId::new(LeaderId { term, node_id }, index)
    }
}

#[derive(Serialize, Deserialize)]
struct MembersLayout {
    /// One set, or two in a joint configuration.
    voters: Vec<BTreeSet<u64>>,
    endpoints: BTreeMap<u64, String>,
}

/// Decodes only if every voter has an endpoint.
#[derive(Clone, Serialize, Deserialize)]
#[serde(into = "MembersLayout", try_from = "MembersLayout")]
struct CheckedMembers(Members);

impl From<CheckedMembers> for MembersLayout {
    fn from(CheckedMembers(members): CheckedMembers) -> Self {
        let endpoints = members.nodes().map(|(id, node)| (*id, node.addr.clone())).collect();
        MembersLayout { voters: members.get_joint_config().clone(), endpoints }
    }
}

impl TryFrom<MembersLayout> for CheckedMembers {
    type Error = NodeNotFound<u64>;

    fn try_from(layout: MembersLayout) -> Result<Self, Self::Error> {
        let nodes: BTreeMap<_, _> = layout.endpoints.into_iter().map(|(id, addr)| (id, BasicNode { addr })).collect();
        Members::new(layout.voters, nodes).map(CheckedMembers)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EntryLayout {
    id: LogIdLayout,
    payload: PayloadLayout,
}

#[derive(Serialize, Deserialize)]
enum PayloadLayout {
    Blank,
    Command(EntryBytes),
    Membership(CheckedMembers),
}

impl Encoded for LogEntry {
    type Layout = EntryLayout;

    fn to_layout(&self) -> EntryLayout {
        let payload = match &self.payload {
            EntryPayload::Blank => PayloadLayout::Blank,
            EntryPayload::Normal(command) => PayloadLayout::Command(EntryBytes(command.bytes.clone())),
            EntryPayload::Membership(members) => PayloadLayout::Membership(CheckedMembers(members.clone())),
        };
        EntryLayout { id: self.log_id.to_layout(), payload }
    }

    fn from_layout(layout: EntryLayout) -> Self {
        let payload = match layout.payload {
            PayloadLayout::Blank => EntryPayload::Blank,
            PayloadLayout::Command(EntryBytes(bytes)) => EntryPayload::Normal(LogCommand::new(bytes)),
            PayloadLayout::Membership(CheckedMembers(members)) => EntryPayload::Membership(members),
        };
        LogEntry::new(LogId::from_layout(layout.id), payload)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMetaLayout {
    last_entry: Option<LogIdLayout>,
    membership_entry: Option<LogIdLayout>,
    members: CheckedMembers,
    /// Always empty.
    snapshot_id: String,
}

impl Encoded for SnapshotMeta {
    type Layout = SnapshotMetaLayout;

    fn to_layout(&self) -> SnapshotMetaLayout {
        SnapshotMetaLayout {
            last_entry: self.last_log_id.to_layout(),
            membership_entry: self.last_membership.log_id().to_layout(),
            members: CheckedMembers(self.last_membership.membership().clone()),
            snapshot_id: String::new(),
        }
    }

    fn from_layout(layout: SnapshotMetaLayout) -> Self {
        SnapshotMeta {
            last_log_id: Option::from_layout(layout.last_entry),
            last_membership: Membership::new(Option::from_layout(layout.membership_entry), layout.members.0),
        }
    }
}
