//! Exposes Raft's state to the simulation, which inspects it after each step.

use std::io;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::{EntryPayload, ServerState};
use rekindle_model::ids::NodeId;

use super::Consensus;
use crate::raft::types::LogEntry;

/// A leader and its term, ordered so that a later leader compares greater.
///
/// A term can have several leaders: a node that has voted for one candidate may still vote for one with a greater id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderTerm {
    pub term: u64,
    /// The leader.
    pub node: NodeId,
}

/// The Raft state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The term and leader of the node's latest vote.
    pub leader_term: LeaderTerm,
    /// Whether this node is the established leader.
    pub leads: bool,
    /// Index of the last entry of its log.
    pub last_log: Option<u64>,
    /// Index of the last entry that it has applied.
    pub applied: Option<u64>,
    /// The number of voters; `None` during a membership change.
    pub voters: Option<usize>,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedEntry {
    pub index: u64,
    /// The term and leader that created the entry.
    pub leader_term: LeaderTerm,
    pub content: Content,
}

/// The payload of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The blank entry with which a leader starts its term.
    Nothing,
    /// An encoded state machine entry.
    Command(Bytes),
    /// A membership entry.
    Nodes(Vec<NodeId>),
}

impl Consensus {
    /// The current Raft status.
    pub(crate) fn now(&self) -> RaftStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let of = metrics.vote.leader_id;
        let members = &metrics.membership_config;
        let voters = match members.get_joint_config().as_slice() {
            [voters] if *members.log_id() <= metrics.last_applied => Some(voters.len()),
            _ => None,
        };
        RaftStatus {
            voters,
            leader_term: LeaderTerm { term: of.term, node: NodeId(of.node_id) },
            leads: metrics.state == ServerState::Leader,
            last_log: metrics.last_log_index,
            applied: metrics.last_applied.map(|last| last.index),
        }
    }

    /// The available log entries from index `from` on.
    pub(crate) fn logged(&self, from: u64) -> io::Result<Vec<LoggedEntry>> {
        Ok(self.log.read(from, u64::MAX, usize::MAX)?.into_iter().map(logged).collect())
    }
}

fn logged(entry: LogEntry) -> LoggedEntry {
    let of = entry.log_id.leader_id;
    let content = match entry.payload {
        EntryPayload::Blank => Content::Nothing,
        EntryPayload::Normal(command) => Content::Command(command.bytes),
        EntryPayload::Membership(members) => Content::Nodes(members.nodes().map(|(id, _)| NodeId(*id)).collect()),
    };
    LoggedEntry {
        index: entry.log_id.index,
        leader_term: LeaderTerm { term: of.term, node: NodeId(of.node_id) },
        content,
    }
}
