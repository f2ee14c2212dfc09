//! Defines the timeout for reaching a quorum, and the errors of a write or a read on a node that is not the leader or is stopping.

use std::time::Duration;

use openraft::errors::ForwardToLeader;
use rekindle_model::ids::NodeId;
use rekindle_proto::status::{LeaderHint, RequestError};

use crate::raft::types::TypeConfig;

/// The timeout for writes and reads, after which the quorum may be lost and a write's outcome is unknown.
pub(super) const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn not_leader(forward: ForwardToLeader<TypeConfig>) -> RequestError {
    let leader = forward.leader_id.zip(forward.leader_node);
    RequestError::NotLeader { leader: leader.map(|(id, node)| LeaderHint { id: NodeId(id), endpoint: node.addr }) }
}

pub(super) fn stopping() -> RequestError {
    RequestError::OutcomeUnknown { message: "this node is stopping".to_owned() }
}
