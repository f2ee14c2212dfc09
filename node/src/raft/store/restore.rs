//! Writes the initial Raft storage of a restored cluster's only node: a snapshot followed by an empty log.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use openraft::vote::RaftLeaderIdExt;
use openraft::{BasicNode, RaftTypeConfig};
use rekindle_model::ids::NodeId;

use super::{log_store, snapshots};
use crate::raft::types::{LogId, Members, Membership, SnapshotMeta, TypeConfig, Vote};
use crate::storage::{Disk, Op};

/// The term in which the node appears to have been leader.
const TERM: u64 = 1;
const GENERATION: u64 = 1;

/// Writes `state` as the snapshot at `index`. It takes effect when the returned operations are committed.
pub(crate) fn write(disk: &dyn Disk, node: NodeId, endpoint: &str, index: u64, state: &Bytes) -> io::Result<Vec<Op>> {
    let last = LogId::new(<TypeConfig as RaftTypeConfig>::LeaderId::new_committed(TERM, node.0), index);
    let members = Members::new(vec![[node.0].into()], BTreeMap::from([(node.0, BasicNode::new(endpoint))]));
    let members = Membership::new(Some(last), members.map_err(io::Error::other)?);
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership: members };
    let (bytes, mut ops) = snapshots::write(disk, GENERATION, |take| take(state))?;
    // Store the vote of a candidate that got no responses, so that the node campaigns again in the next term.
    ops.extend(log_store::begin(&last, &Vote::new(TERM + 1, node.0)));
    ops.push(snapshots::describe(GENERATION, bytes, &meta));
    Ok(ops)
}
