//! What a simulation sees of the consensus after each of its steps.

use std::io;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::{EntryPayload, ServerState};
use rekindle_statemachine::ids::NodeId;

use super::consensus::Consensus;
use super::types::LogEntry;

/// A leader and its term. Of two, the greater one is the later one.
///
/// A term can have several: a node that has voted for one candidate may still vote for one with a greater id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderTerm {
    /// The term.
    pub term: u64,
    /// Who leads.
    pub node: NodeId,
}

/// The Raft state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The latest leadership that it has voted for, or heard of.
    pub leader_term: LeaderTerm,
    /// Whether it is its own, and has begun.
    pub leads: bool,
    /// Index of the last entry of its log.
    pub last_log: Option<u64>,
    /// Index of the last entry that it has applied.
    pub applied: Option<u64>,
    /// How many vote, unless that is being changed.
    pub voters: Option<usize>,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedEntry {
    /// Its place.
    pub index: u64,
    /// Whose entry it is.
    pub leader_term: LeaderTerm,
    /// What is in it.
    pub content: Content,
}

/// What is in an entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// Nothing: a leader has begun.
    Nothing,
    /// An entry of the state machine, in its encoding.
    Command(Bytes),
    /// Who the nodes are.
    Nodes(Vec<NodeId>),
}

impl Consensus {
    /// How it stands.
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

    /// The log from an index on, as far as it is there.
    pub(crate) fn logged(&self, from: u64) -> io::Result<Vec<LoggedEntry>> {
        Ok(self.log.read(from, u64::MAX, usize::MAX)?.into_iter().map(logged).collect())
    }
}

fn logged(entry: LogEntry) -> LoggedEntry {
    let of = entry.log_id.leader_id;
    let content = match entry.payload {
        EntryPayload::Blank => Content::Nothing,
        EntryPayload::Normal(bytes) => Content::Command(bytes.0),
        EntryPayload::Membership(members) => Content::Nodes(members.nodes().map(|(id, _)| NodeId(*id)).collect()),
    };
    LoggedEntry {
        index: entry.log_id.index,
        leader_term: LeaderTerm { term: of.term, node: NodeId(of.node_id) },
        content,
    }
}
