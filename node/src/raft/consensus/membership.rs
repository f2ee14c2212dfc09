//! Carries out membership changes through openraft, such as adding a learner, promoting it to voter, or removing a node.
//!
//! Invariants
//! * two disjoint quorums never exist: unless the old and new quorums all intersect, voters change through a joint
//!   configuration of both sets;
//! * the next leader completes a change that was left in the joint configuration: [`Change::Finish`].

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};
use rekindle_model::ids::NodeId;
use rekindle_proto::status::RequestError;
use tokio::time::timeout;

use super::Consensus;
use super::errors::{QUORUM_TIMEOUT, not_leader, stopping};

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Removes a node, adds a learner, or both.
    Exchange { out: Option<NodeId>, into: Option<(NodeId, String)> },
    /// Promotes a learner to voter.
    Promote(NodeId),
    /// Changes a node's endpoint.
    Move(NodeId, String),
    /// Completes a change that an earlier leader left in the joint configuration.
    Finish,
}

/// The error for a membership change while another one is in progress.
pub(crate) fn change_in_progress() -> RequestError {
    RequestError::Overloaded { what: "another membership change is in progress; retry when it has finished".to_owned() }
}

impl Consensus {
    /// Returns when the change is committed and applied here.
    pub(crate) async fn change(&self, change: Change) -> Result<(), RequestError> {
        let changed =
            timeout(QUORUM_TIMEOUT, self.raft.change_membership(self.to_openraft_change(change), false)).await;
        match changed {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => Err(not_leader(forward)),
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_),
            )))) => Err(change_in_progress()),
            // A new leader has not committed an entry of its own term yet. Clients retry this error.
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::UncommittedLeaderLog(_),
            )))) => Err(RequestError::NotLeader { leader: None }),
            // Another change happened after the members were read.
            Ok(Err(RaftError::APIError(error @ ClientWriteError::ChangeMembershipError(_)))) => {
                let message = format!("the membership changed concurrently: {error}");
                Err(RequestError::Unfit { reason: "NODES_CHANGED", message })
            }
            Ok(Err(RaftError::APIError(error))) => Err(RequestError::OutcomeUnknown { message: error.to_string() }),
            Ok(Err(RaftError::Fatal(_))) => Err(stopping()),
            Err(_) => Err(RequestError::OutcomeUnknown { message: "no majority of the nodes answers".to_owned() }),
        }
    }

    fn to_openraft_change(&self, change: Change) -> ChangeMembers<u64, BasicNode> {
        let node = |(id, endpoint): (NodeId, String)| BTreeMap::from([(id.0, BasicNode::new(endpoint))]);
        match change {
            Change::Exchange { out, into } => {
                let metrics = self.raft.metrics().borrow_watched().clone();
                let votes = |id: &u64| metrics.membership_config.voter_ids().any(|voter| voter == *id);
                let out = out.map(|id| {
                    let ids = BTreeSet::from([id.0]);
                    // Removing a voter also removes the node.
                    if votes(&id.0) { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) }
                });
                let into = into.map(|new| ChangeMembers::AddNodes(node(new)));
                ChangeMembers::Batch(out.into_iter().chain(into).collect())
            }
            Change::Promote(id) => ChangeMembers::AddVoterIds(BTreeSet::from([id.0])),
            Change::Move(id, endpoint) => ChangeMembers::SetNodes(node((id, endpoint))),
            Change::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
        }
    }
}
