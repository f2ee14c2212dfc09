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
use super::group_commit::{MEMBERS, gather};
use super::quorum_acks::{Since, Witnesses};
use super::types::Raft;

const NO_LEADER: RequestError = RequestError::NotLeader { leader: None };

type Reader = oneshot::Sender<Result<(), RequestError>>;

/// Clones share it.
#[derive(Clone)]
pub(super) struct Reads {
    ask: mpsc::Sender<Reader>,
    witnesses: Arc<Witnesses>,
}

impl Reads {
    /// With what has to run for anybody to be answered.
    pub(super) fn new(raft: Raft, witnesses: Arc<Witnesses>) -> (Self, impl Future<Output = ()>) {
        let (ask, asked) = mpsc::channel(MEMBERS);
        (Reads { ask, witnesses: Arc::clone(&witnesses) }, confirm(raft, witnesses, asked))
    }

    /// Whether a majority has followed this node so lately that it votes for no other one yet.
    pub(super) async fn has_lease(&self, raft: &Raft) -> bool {
        let lease = Since::Last(Duration::from_millis(raft.config().election_timeout_max));
        let leads = raft.get_read_linearizer(ReadPolicy::LeaseRead).await.is_ok();
        let term = raft.server_metrics().borrow_watched().vote.leader_id.term;
        leads && is_witnessed(raft, &self.witnesses, term, lease)
    }

    /// Whether a majority has answered this leader within the last few election timeouts.
    pub(super) fn has_quorum(&self, raft: &Raft, term: u64) -> bool {
        let recently = Since::Last(Duration::from_millis(4 * raft.config().election_timeout_max));
        is_witnessed(raft, &self.witnesses, term, recently)
    }

    /// Returns once the applied state here holds everything that was committed when this was called.
    pub(super) async fn barrier(&self) -> Result<(), RequestError> {
        let (tell, told) = oneshot::channel();
        self.ask.send(tell).await.map_err(|_| NO_LEADER)?;
        told.await.unwrap_or(Err(NO_LEADER))
    }
}

async fn confirm(raft: Raft, witnesses: Arc<Witnesses>, mut asked: mpsc::Receiver<Reader>) {
    while let Some(readers) = gather(&mut asked).await {
        let answer = timeout(QUORUM_TIMEOUT, ask(&raft, &witnesses)).await.unwrap_or(Err(NO_LEADER));
        for reader in readers {
            // It may have gone.
            drop(reader.send(answer.clone()));
        }
    }
}

/// Until the library's word is borne out, which it nearly always is at once.
async fn ask(raft: &Raft, witnesses: &Witnesses) -> Result<(), RequestError> {
    let read = witnesses.begin();
    loop {
        let term = match raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(confirmed) => confirmed.committed_leader_id().term,
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(not_leader(forward));
            }
            // No majority confirms it, or it is stopping.
            Err(_) => return Err(NO_LEADER),
        };
        if is_witnessed(raft, witnesses, term, read) {
            return Ok(());
        }
    }
}

fn is_witnessed(raft: &Raft, witnesses: &Witnesses, term: u64, since: Since) -> bool {
    let metrics = raft.server_metrics();
    let now = metrics.borrow_watched();
    let voters = now.membership_config.membership().get_joint_config();
    voters.iter().all(|voters| witnesses.confirm(since, (now.id, term), voters))
}
