//! Changes of the members, in the library's terms.
//!
//! Invariants
//! * whoever gets or loses a vote does so through a membership of both groups, old and new: at no moment can two majorities
//!   decide without each other;
//! * what a leader leaves half done, between the two, is finished by the next one: [`Change::Finish`].

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};
use rekindle_proto::status::RequestError;
use rekindle_statemachine::ids::NodeId;
use tokio::time::timeout;

use super::consensus::{Consensus, QUORUM_TIMEOUT, not_leader, stopping};

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Takes one node out, or in, or both. Who comes in has no vote.
    Exchange { out: Option<NodeId>, into: Option<(NodeId, String)> },
    /// Gives a node its vote.
    Promote(NodeId),
    /// A node is at another endpoint.
    Move(NodeId, String),
    /// Completes what an earlier leader began.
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
            // Another change came between the look at the members and this one.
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
                    // Whoever has a vote goes with it.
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
