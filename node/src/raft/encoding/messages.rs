//! Defines the fixed wire layouts of Raft's requests and responses for votes, appends and leadership transfers.

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::Encoded;
use super::log::{EntryLayout, LogIdLayout, VoteLayout};
use crate::raft::types::{LogEntry, LogId, TypeConfig, Vote};

/// A vote or pre-vote request, as it is sent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Candidacy {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    /// Whether a leader asked the candidate to take over. The receiver knows which one from that leader's announcement.
    pub(crate) is_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for Candidacy {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<TypeConfig>) -> Self {
        Candidacy { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl Encoded for Candidacy {
    type Layout = (VoteLayout, Option<LogIdLayout>, bool);

    fn to_layout(&self) -> Self::Layout {
        (self.vote.to_layout(), self.last_log_id.to_layout(), self.is_transfer)
    }

    fn from_layout((vote, last, is_transfer): Self::Layout) -> Self {
        Candidacy { vote: Vote::from_layout(vote), last_log_id: Option::from_layout(last), is_transfer }
    }
}

impl Encoded for VoteResponse<TypeConfig> {
    type Layout = (VoteLayout, bool, Option<LogIdLayout>);

    fn to_layout(&self) -> Self::Layout {
        (self.vote.to_layout(), self.vote_granted, self.last_log_id.to_layout())
    }

    fn from_layout((vote, vote_granted, last): Self::Layout) -> Self {
        VoteResponse { vote: Vote::from_layout(vote), vote_granted, last_log_id: Option::from_layout(last) }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AppendLayout {
    vote: VoteLayout,
    previous: Option<LogIdLayout>,
    entries: Vec<EntryLayout>,
    committed: Option<LogIdLayout>,
}

impl Encoded for AppendEntriesRequest<TypeConfig> {
    type Layout = AppendLayout;

    fn to_layout(&self) -> AppendLayout {
        AppendLayout {
            vote: self.vote.to_layout(),
            previous: self.prev_log_id.to_layout(),
            entries: self.entries.iter().map(LogEntry::to_layout).collect(),
            committed: self.leader_commit.to_layout(),
        }
    }

    fn from_layout(layout: AppendLayout) -> Self {
        AppendEntriesRequest {
            vote: Vote::from_layout(layout.vote),
            prev_log_id: Option::from_layout(layout.previous),
            entries: layout.entries.into_iter().map(LogEntry::from_layout).collect(),
            leader_commit: Option::from_layout(layout.committed),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendErrorLayout {
    /// Omits openraft's optional hint, so the leader finds the last matching entry by binary search.
    Conflict(LogIdLayout),
    HigherVote(VoteLayout),
}

impl Encoded for AppendResult<TypeConfig> {
    type Layout = Result<Option<LogIdLayout>, AppendErrorLayout>;

    fn to_layout(&self) -> Self::Layout {
        self.as_ref().map(Option::to_layout).map_err(|error| match error {
            AppendError::Conflict { log_id, .. } => AppendErrorLayout::Conflict(log_id.to_layout()),
            AppendError::HigherVote(vote) => AppendErrorLayout::HigherVote(vote.to_layout()),
        })
    }

    fn from_layout(layout: Self::Layout) -> Self {
        layout.map(Option::from_layout).map_err(|error| match error {
            AppendErrorLayout::Conflict(id) => AppendError::Conflict { log_id: LogId::from_layout(id), hint: None },
            AppendErrorLayout::HigherVote(vote) => AppendError::HigherVote(Vote::from_layout(vote)),
        })
    }
}

impl Encoded for SnapshotResponse<TypeConfig> {
    type Layout = VoteLayout;

    fn to_layout(&self) -> VoteLayout {
        self.vote.to_layout()
    }

    fn from_layout(vote: VoteLayout) -> Self {
        SnapshotResponse { vote: Vote::from_layout(vote) }
    }
}

impl Encoded for TransferLeaderRequest<TypeConfig> {
    type Layout = (VoteLayout, u64, Option<LogIdLayout>);

    fn to_layout(&self) -> Self::Layout {
        (self.from_leader().to_layout(), *self.to_node_id(), self.last_log_id().map(LogId::to_layout))
    }

    fn from_layout((from, to, last): Self::Layout) -> Self {
        TransferLeaderRequest::new(Vote::from_layout(from), to, Option::from_layout(last))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum TransferErrorLayout {
    VoteChanged { expected: VoteLayout, actual: VoteLayout },
    LogNotFlushed { expected: Option<LogIdLayout>, actual: Option<LogIdLayout> },
}

impl Encoded for TransferLeaderResponse<TypeConfig> {
    type Layout = Result<(), TransferErrorLayout>;

    fn to_layout(&self) -> Self::Layout {
        self.as_ref().copied().map_err(|error| match error {
            TransferLeaderError::VoteChanged { expected, actual } => {
                TransferErrorLayout::VoteChanged { expected: expected.to_layout(), actual: actual.to_layout() }
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                TransferErrorLayout::LogNotFlushed { expected: expected.to_layout(), actual: actual.to_layout() }
            }
        })
    }

    fn from_layout(layout: Self::Layout) -> Self {
        layout.map_err(|error| match error {
            TransferErrorLayout::VoteChanged { expected, actual } => TransferLeaderError::VoteChanged {
                expected: Vote::from_layout(expected),
                actual: Vote::from_layout(actual),
            },
            TransferErrorLayout::LogNotFlushed { expected, actual } => TransferLeaderError::LogNotFlushed {
                expected: Option::from_layout(expected),
                actual: Option::from_layout(actual),
            },
        })
    }
}
