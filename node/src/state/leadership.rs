//! The leader and the progress of the log, as this node sees them.

use std::time::Duration;

use rekindle_proto::status::LeaderHint;
use rekindle_statemachine::ids::NodeId;

/// Who leads, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    /// This node, in this term.
    Leading {
        /// The term.
        term: u64,
    },
    /// Another one.
    Following(LeaderHint),
    /// Nobody, or nobody that this node has heard of.
    Unknown,
}

/// How the log stands here.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) term: u64,
    pub(crate) leader: Option<NodeId>,
    pub(crate) last_log: u64,
    pub(crate) snapshot: u64,
    pub(crate) members: Vec<Member>,
    /// A change of those who vote is half done.
    pub(crate) changing: bool,
}

/// A node of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) endpoint: String,
    pub(crate) voter: bool,
    /// Known to the leader only.
    pub(crate) matched: Option<u64>,
    /// How long ago the leader heard from it.
    pub(crate) heard: Option<Duration>,
}
