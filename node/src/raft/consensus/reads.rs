//! Batches concurrent linearizable reads into one quorum check (`ReadIndex`, Ongaro 6.4).
//!
//! Invariant: a read is never confirmed by a check that started before it.

use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use rekindle_proto::status::RequestError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::errors::{QUORUM_TIMEOUT, not_leader};
use super::group_commit::{MAX_GROUP_SIZE, gather};
use crate::raft::peers::quorum_acks::{AckWindow, QuorumAcks};
use crate::raft::types::Raft;

const NO_LEADER: RequestError = RequestError::NotLeader { leader: None };

type Reader = oneshot::Sender<Result<(), RequestError>>;

/// A handle to the task that confirms reads. Clones share it.
#[derive(Clone)]
pub(crate) struct Reads {
    ask: mpsc::Sender<Reader>,
    quorum_acks: Arc<QuorumAcks>,
}

impl Reads {
    /// Also returns the future that confirms reads, which the caller must spawn.
    pub(crate) fn new(raft: Raft, quorum_acks: Arc<QuorumAcks>) -> (Self, impl Future<Output = ()>) {
        let (ask, asked) = mpsc::channel(MAX_GROUP_SIZE);
        (Reads { ask, quorum_acks: Arc::clone(&quorum_acks) }, confirm(raft, quorum_acks, asked))
    }

    /// Whether a majority has acknowledged this leader so recently that it cannot vote for another node yet.
    pub(crate) async fn has_lease(&self, raft: &Raft) -> bool {
        let lease = AckWindow::Last(Duration::from_millis(raft.config().election_timeout_max));
        let leads = raft.get_read_linearizer(ReadPolicy::LeaseRead).await.is_ok();
        let term = raft.server_metrics().borrow_watched().vote.leader_id.term;
        leads && is_acked_by_quorum(raft, &self.quorum_acks, term, lease)
    }

    /// Whether a majority has answered this leader within the last few election timeouts.
    pub(crate) fn has_quorum(&self, raft: &Raft, term: u64) -> bool {
        let recently = AckWindow::Last(Duration::from_millis(4 * raft.config().election_timeout_max));
        is_acked_by_quorum(raft, &self.quorum_acks, term, recently)
    }

    /// Returns once the applied state here holds everything that was committed when this was called.
    pub(crate) async fn barrier(&self) -> Result<(), RequestError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.ask.send(reply_tx).await.map_err(|_| NO_LEADER)?;
        reply_rx.await.unwrap_or(Err(NO_LEADER))
    }
}

async fn confirm(raft: Raft, quorum_acks: Arc<QuorumAcks>, mut asked: mpsc::Receiver<Reader>) {
    while let Some(readers) = gather(&mut asked).await {
        let answer = timeout(QUORUM_TIMEOUT, ask(&raft, &quorum_acks)).await.unwrap_or(Err(NO_LEADER));
        for reader in readers {
            // The reader may have cancelled.
            drop(reader.send(answer.clone()));
        }
    }
}

/// Runs `ReadIndex` until [`QuorumAcks`] confirms openraft's result, which it nearly always does the first time.
async fn ask(raft: &Raft, quorum_acks: &QuorumAcks) -> Result<(), RequestError> {
    let read = quorum_acks.begin();
    loop {
        let term = match raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(confirmed) => confirmed.committed_leader_id().term,
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(not_leader(forward));
            }
            // No quorum confirms this leader, or the node is stopping.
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
