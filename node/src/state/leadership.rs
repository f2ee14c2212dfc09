//! Defines the types that describe this node's view of Raft: the current leader, the members and the progress of the log.

use std::time::Duration;

use rekindle_model::ids::NodeId;
use rekindle_proto::status::LeaderHint;

/// The current leader, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    /// This node leads.
    Leading {
        /// The term.
        term: u64,
    },
    /// Another node leads.
    Following(LeaderHint),
    /// This node knows of no leader.
    Unknown,
}

/// This node's view of the log and the members.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) term: u64,
    pub(crate) leader: Option<NodeId>,
    pub(crate) last_log: u64,
    pub(crate) snapshot: u64,
    pub(crate) members: Vec<Member>,
    /// A membership change is in its joint configuration.
    pub(crate) changing: bool,
}

/// A node of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) endpoint: String,
    pub(crate) voter: bool,
    /// The last index replicated to the member. Known only to the leader.
    pub(crate) matched: Option<u64>,
    /// The time since its last response to the leader.
    pub(crate) heard: Option<Duration>,
}
