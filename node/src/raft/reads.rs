//! Linearizable reads that come at about the same time share one question to the majority (`ReadIndex`, Ongaro 6.4).
//!
//! Invariant: nobody is answered by a question that was put before it asked.

use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use rekindle_proto::status::RequestError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::consensus::{QUORUM_TIMEOUT, not_leader};
use super::group_commit::{MAX_GROUP_SIZE, gather};
use super::quorum_acks::{AckWindow, QuorumAcks};
use super::types::Raft;

const NO_LEADER: RequestError = RequestError::NotLeader { leader: None };

type Reader = oneshot::Sender<Result<(), RequestError>>;

/// Clones share it.
#[derive(Clone)]
pub(super) struct Reads {
    ask: mpsc::Sender<Reader>,
    quorum_acks: Arc<QuorumAcks>,
}

impl Reads {
    /// With what has to run for anybody to be answered.
    pub(super) fn new(raft: Raft, quorum_acks: Arc<QuorumAcks>) -> (Self, impl Future<Output = ()>) {
        let (ask, asked) = mpsc::channel(MAX_GROUP_SIZE);
        (Reads { ask, quorum_acks: Arc::clone(&quorum_acks) }, confirm(raft, quorum_acks, asked))
    }

    /// Whether a majority has followed this node so lately that it votes for no other one yet.
    pub(super) async fn has_lease(&self, raft: &Raft) -> bool {
        let lease = AckWindow::Last(Duration::from_millis(raft.config().election_timeout_max));
        let leads = raft.get_read_linearizer(ReadPolicy::LeaseRead).await.is_ok();
        let term = raft.server_metrics().borrow_watched().vote.leader_id.term;
        leads && is_acked_by_quorum(raft, &self.quorum_acks, term, lease)
    }

    /// Whether a majority has answered this leader within the last few election timeouts.
    pub(super) fn has_quorum(&self, raft: &Raft, term: u64) -> bool {
        let recently = AckWindow::Last(Duration::from_millis(4 * raft.config().election_timeout_max));
        is_acked_by_quorum(raft, &self.quorum_acks, term, recently)
    }

    /// Returns once the applied state here holds everything that was committed when this was called.
    pub(super) async fn barrier(&self) -> Result<(), RequestError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.ask.send(reply_tx).await.map_err(|_| NO_LEADER)?;
        reply_rx.await.unwrap_or(Err(NO_LEADER))
    }
}

async fn confirm(raft: Raft, quorum_acks: Arc<QuorumAcks>, mut asked: mpsc::Receiver<Reader>) {
    while let Some(readers) = gather(&mut asked).await {
        let answer = timeout(QUORUM_TIMEOUT, ask(&raft, &quorum_acks)).await.unwrap_or(Err(NO_LEADER));
        for reader in readers {
            // It may have gone.
            drop(reader.send(answer.clone()));
        }
    }
}

/// Until the library's word is borne out, which it nearly always is at once.
async fn ask(raft: &Raft, quorum_acks: &QuorumAcks) -> Result<(), RequestError> {
    let read = quorum_acks.begin();
    loop {
        let term = match raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(confirmed) => confirmed.committed_leader_id().term,
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(not_leader(forward));
            }
            // No majority confirms it, or it is stopping.
            Err(_) => return Err(NO_LEADER),
        };
        if is_acked_by_quorum(raft, quorum_acks, term, read) {
            return Ok(());
        }
    }
}

fn is_acked_by_quorum(raft: &Raft, quorum_acks: &QuorumAcks, term: u64, since: AckWindow) -> bool {
    let metrics = raft.server_metrics();
    let now = metrics.borrow_watched();
    let voters = now.membership_config.membership().get_joint_config();
    voters.iter().all(|voters| quorum_acks.confirm(since, (now.id, term), voters))
}
