//! Declares the types with which openraft is instantiated for the cluster's single Raft group.

use std::collections::BTreeMap;

use openraft::alias;
use rekindle_model::ids::NodeId;
use rekindle_model::reply::EntryReply;

use super::log_command::LogCommand;
use super::runtime::NodeRuntime;
use super::store::snapshots::Data;
use super::store::state_store::StateStore;

openraft::declare_raft_types!(
    /// The type parameters of the cluster's single Raft group.
    pub(crate) TypeConfig:
        D = LogCommand,
        R = EntryReply,
        NodeId = u64,
        Node = openraft::impls::BasicNode,
        AsyncRuntime = NodeRuntime,
);

pub(crate) type Raft = openraft::Raft<TypeConfig, StateStore>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type LogEntry = alias::EntryOf<TypeConfig>;
pub(crate) type Membership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type Members = openraft::Membership<u64, openraft::impls::BasicNode>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, Data>;

/// The nodes with their endpoints.
pub(super) fn endpoints(membership: &Membership) -> BTreeMap<NodeId, String> {
    membership.nodes().map(|(id, node)| (NodeId(*id), node.addr.clone())).collect()
}
