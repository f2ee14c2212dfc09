//! Validates messages from other nodes before any part of them is used or stored.
//!
//! Invariants
//! * a node never stores data that would keep it from restarting: terms and indexes stay far from overflow, and entries
//!   decode;
//! * no accepted message contradicts the locally committed log, or violates openraft's assertions about its input.
//!
//! A rejected message changes nothing, and the response gives the reason.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteResponse,
};
use rekindle_model::encoding::bytes::DecodeError;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::unknown_peers::PeerReports;
use crate::raft::encoding::messages::Candidacy;
use crate::raft::store::level_check::SupportedLevel;
use crate::raft::store::log_store::{LogStatus, LogStore};
use crate::raft::types::{LogEntry, LogId, Members, Raft, SnapshotMeta, TypeConfig, Vote};
use crate::raft::{ENTRY_LIMIT, INDEX_LIMIT};

/// How long a candidate's vote request waits for the leader's announcement of the transfer to that candidate.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_millis(50);
/// A decoded entry is several times as large as its bytes, so a follower keeps only those that it is about to apply.
const DECODED_AHEAD: u64 = 4_096;

/// Why a message is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("node {0} is not a member of this cluster: check the peers of both nodes")]
    NotMember(u64),
    #[error("it claims to come from this node itself: check that no other node has the same id")]
    Own,
    #[error("term {term} is implausibly high: the last term known to this node is {known}")]
    Term { term: u64, known: u64 },
    #[error("index {0} is implausibly high")]
    Index(u64),
    #[error("the vote has the wrong kind: a leader's where a candidate's is expected, or the reverse")]
    WrongVote,
    #[error("its log has entries of later terms than its own")]
    Future,
    #[error("received entry {found}, expected entry {expected}")]
    Gap { expected: u64, found: u64 },
    #[error("entry {0} has an earlier term than the entry before it")]
    Backwards(u64),
    #[error("entry {0} conflicts with the committed entry at that index")]
    Contradiction(u64),
    #[error("entry {index} has {bytes} bytes, {ENTRY_LIMIT} are allowed")]
    Long { index: u64, bytes: usize },
    #[error("entry {index} cannot be read ({reason}): run the same release on every node")]
    Unreadable { index: u64, reason: DecodeError },
    #[error("the membership has a group without voters, or an invalid number of groups")]
    Membership,
    #[error("no leader has announced a leadership transfer to node {0}")]
    Unannounced(u64),
    #[error("only this node's current leader may transfer leadership, and only to a member")]
    NotTheLeader,
    #[error("the snapshot is empty, or older than its membership")]
    EmptySnapshot,
    #[error("this node cannot read its own log: {0}")]
    Unknown(io::Error),
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        Status::failed_precondition(format!("refused: {refusal}"))
    }
}

/// Validates messages from other nodes against this node's state.
pub(crate) struct MessageValidator {
    pub(crate) own: u64,
    /// The configured peers, which count as members until the log has its first entry.
    pub(crate) peers: BTreeSet<u64>,
    /// Members that this node's log does not name yet.
    pub(crate) peer_reports: PeerReports,
    pub(crate) log: LogStore,
    pub(crate) raft: Raft,
    pub(crate) supported: SupportedLevel,
    /// How long an announced leadership transfer stays valid.
    pub(crate) transfer_timeout: Duration,
    pub(crate) announced: watch::Sender<Option<AnnouncedTransfer>>,
}

/// A leadership transfer that the leader has announced to this node.
pub(crate) struct AnnouncedTransfer {
    from: Vote,
    to: u64,
    until: Instant,
}

impl MessageValidator {
    /// Validates a vote or pre-vote request.
    pub(crate) fn vote(&self, request: &Candidacy) -> Result<(), Refusal> {
        let log_status = self.log.log_status();
        self.sender(&request.vote, false, &log_status)?;
        if let Some(last) = &request.last_log_id {
            check_log_id(last, &request.vote)?;
            // A candidate starts a new term, so it cannot have an entry of that term yet.
            if last.leader_id.term >= request.vote.leader_id.term {
                return Err(Refusal::Future);
            }
        }
        Ok(())
    }

    /// Validates an append or a heartbeat. Its entries keep their decoded commands.
    pub(crate) fn append(&self, request: &mut AppendEntriesRequest<TypeConfig>) -> Result<(), Refusal> {
        let mut log_status = self.log.log_status();
        self.sender(&request.vote, true, &log_status)?;
        if self.newer_vote(&request.vote).is_some() {
            // A deposed leader may have conflicting entries. None are accepted, and the response carries the newer
            // vote.
            log_status.committed = None;
        }
        for known in [&request.prev_log_id, &request.leader_commit].into_iter().flatten() {
            check_log_id(known, &request.vote)?;
        }
        let mut before = request.prev_log_id;
        if let Some(previous) = &before {
            self.agrees(previous, &log_status)?;
        }
        let applied = self.raft.metrics().borrow_watched().last_applied.map_or(0, |last| last.index);
        for entry in &mut request.entries {
            let found = entry.log_id.index;
            let expected = before.map_or(0, |before| before.index + 1);
            if found != expected {
                return Err(Refusal::Gap { expected, found });
            }
            if before.is_some_and(|before| before.leader_id > entry.log_id.leader_id) {
                return Err(Refusal::Backwards(found));
            }
            check_log_id(&entry.log_id, &request.vote)?;
            self.agrees(&entry.log_id, &log_status)?;
            check_payload(entry, self.supported, applied)?;
            before = Some(entry.log_id);
        }
        Ok(())
    }

    /// Validates a snapshot's header.
    pub(crate) fn snapshot(&self, vote: &Vote, meta: &SnapshotMeta) -> Result<(), Refusal> {
        let log_status = self.log.log_status();
        self.sender(vote, true, &log_status)?;
        let last = meta.last_log_id.as_ref().ok_or(Refusal::EmptySnapshot)?;
        check_log_id(last, vote)?;
        check_members(meta.last_membership.membership())?;
        if meta.last_membership.log_id().is_none_or(|of| of > *last) {
            return Err(Refusal::EmptySnapshot);
        }
        match log_status.committed {
            Some(committed) if *last > committed && last.index <= committed.index => {
                Err(Refusal::Contradiction(last.index))
            }
            _ => self.agrees(last, &log_status),
        }
    }

    /// Validates a leadership transfer, and records it.
    pub(crate) fn transfer(&self, request: &TransferLeaderRequest<TypeConfig>) -> Result<(), Refusal> {
        let log_status = self.log.log_status();
        let (from, to) = (request.from_leader(), *request.to_node_id());
        self.sender(from, true, &log_status)?;
        if let Some(last) = request.last_log_id() {
            check_log_id(last, from)?;
        }
        if log_status.vote.as_ref() != Some(from) || !self.is_member(to) {
            return Err(Refusal::NotTheLeader);
        }
        self.announce(*from, to);
        Ok(())
    }

    /// Records that the leader `from`, possibly this node, is transferring leadership to `to`.
    pub(crate) fn announce(&self, from: Vote, to: u64) {
        self.announced.send_replace(Some(AnnouncedTransfer {
            from,
            to,
            until: Instant::now() + self.transfer_timeout,
        }));
    }

    /// This node's own vote if it is newer than `vote`, in which case the sender must learn of it first.
    pub(crate) fn newer_vote(&self, vote: &Vote) -> Option<Vote> {
        self.log.log_status().vote.filter(|own| vote < own)
    }

    /// Checks that the sender is another member, that its vote fits the message (leader or candidate), and that its
    /// term is plausible.
    fn sender(&self, vote: &Vote, leads: bool, log_status: &LogStatus) -> Result<(), Refusal> {
        let node = vote.leader_id.node_id;
        if node == self.own {
            return Err(Refusal::Own);
        }
        if !self.is_member(node) {
            return Err(Refusal::NotMember(node));
        }
        if vote.committed != leads {
            return Err(Refusal::WrongVote);
        }
        self.peer_reports.check_term(vote, log_status)
    }

    fn is_member(&self, node: u64) -> bool {
        let logged = self.raft.metrics().borrow_watched().membership_config.clone();
        self.peer_reports.is_member(node, &logged, &self.peers)
    }

    /// Rejects a log id that contradicts the locally committed log.
    fn agrees(&self, id: &LogId, log_status: &LogStatus) -> Result<(), Refusal> {
        let Some(committed) = log_status.committed.filter(|committed| id.index <= committed.index) else {
            return Ok(());
        };
        let other = Err(Refusal::Contradiction(id.index));
        if *id > committed {
            return other;
        }
        let known = match log_status.purged {
            // Of the purged entries, only the last one's id is known.
            Some(purged) if id.index < purged.index => return Ok(()),
            Some(purged) if id.index == purged.index => Some(purged),
            _ => self.log.log_id(id.index).map_err(Refusal::Unknown)?,
        };
        if known.is_none_or(|known| known == *id) { Ok(()) } else { other }
    }

    /// The leader that asked this candidate to take over, if any.
    ///
    /// A vote request that bypasses the leader's lease needs a transfer announced by that leader. The announcement goes
    /// to all nodes at once, so it may arrive shortly after the candidate's request.
    pub(crate) async fn transferring_leader(&self, request: &Candidacy) -> Result<Option<Vote>, Refusal> {
        if !request.is_transfer {
            return Ok(None);
        }
        let (candidate, term) = (request.vote.leader_id.node_id, request.vote.leader_id.term);
        let stands = |announced: &Option<AnnouncedTransfer>| {
            announced.as_ref().is_some_and(|announced| {
                announced.to == candidate
                    && announced.from.leader_id.term + 1 == term
                    && Instant::now() <= announced.until
            })
        };
        let mut announced = self.announced.subscribe();
        match timeout(ANNOUNCEMENT_TIMEOUT, announced.wait_for(stands)).await {
            Ok(Ok(transfer)) => Ok(transfer.as_ref().map(|transfer| transfer.from)),
            Ok(Err(_)) | Err(_) => Err(Refusal::Unannounced(candidate)),
        }
    }
}

/// A response from another node, which may carry a newer vote.
pub(crate) trait Answer {
    /// The vote that the caller would adopt from this response.
    fn vote(&mut self) -> Option<&mut Vote>;
}

impl Answer for VoteResponse<TypeConfig> {
    fn vote(&mut self) -> Option<&mut Vote> {
        Some(&mut self.vote)
    }
}

impl Answer for SnapshotResponse<TypeConfig> {
    fn vote(&mut self) -> Option<&mut Vote> {
        Some(&mut self.vote)
    }
}

impl Answer for AppendResult<TypeConfig> {
    fn vote(&mut self) -> Option<&mut Vote> {
        match self {
            Ok(_) | Err(AppendError::Conflict { .. }) => None,
            Err(AppendError::HigherVote(vote)) => Some(vote),
        }
    }
}

impl Answer for TransferLeaderResponse<TypeConfig> {
    fn vote(&mut self) -> Option<&mut Vote> {
        // Informational only: the calling leader does not adopt a vote from this response.
        None
    }
}

fn check_log_id(id: &LogId, vote: &Vote) -> Result<(), Refusal> {
    if id.index > INDEX_LIMIT {
        return Err(Refusal::Index(id.index));
    }
    if id.leader_id > vote.leader_id { Err(Refusal::Future) } else { Ok(()) }
}

fn check_payload(entry: &mut LogEntry, supported: SupportedLevel, applied: u64) -> Result<(), Refusal> {
    let index = entry.log_id.index;
    match &mut entry.payload {
        EntryPayload::Blank => Ok(()),
        EntryPayload::Normal(command) if command.bytes.len() > ENTRY_LIMIT => {
            Err(Refusal::Long { index, bytes: command.bytes.len() })
        }
        EntryPayload::Normal(command) => {
            let decoded = supported.entry(&command.bytes).map_err(|reason| Refusal::Unreadable { index, reason })?;
            if index.saturating_sub(applied) <= DECODED_AHEAD {
                command.keep_decoded(decoded);
            }
            Ok(())
        }
        EntryPayload::Membership(members) => check_members(members),
    }
}

fn check_members(members: &Members) -> Result<(), Refusal> {
    let groups = members.get_joint_config();
    let sound = (1..=2).contains(&groups.len()) && groups.iter().all(|group| !group.is_empty());
    if sound { Ok(()) } else { Err(Refusal::Membership) }
}
