//! Batches concurrent linearizable reads into one quorum check (`ReadIndex`, Ongaro 6.4).
//!
//! Invariant: a read is never confirmed by a check that started before it.

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use rekindle_proto::status::RequestError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::errors::{QUORUM_TIMEOUT, not_leader};
use super::group_commit::{MAX_GROUP_SIZE, gather};
use crate::raft::types::Raft;

const NO_LEADER: RequestError = RequestError::NotLeader { leader: None };

type Reader = oneshot::Sender<Result<(), RequestError>>;

/// A handle to the task that confirms reads. Clones share it.
#[derive(Clone)]
pub(crate) struct Reads {
    ask: mpsc::Sender<Reader>,
}

impl Reads {
    /// Also returns the future that confirms reads, which the caller must spawn.
    pub(crate) fn new(raft: Raft) -> (Self, impl Future<Output = ()>) {
        let (ask, asked) = mpsc::channel(MAX_GROUP_SIZE);
        (Reads { ask }, confirm(raft, asked))
    }

    /// Returns once the applied state here holds everything that was committed when this was called.
    pub(crate) async fn barrier(&self) -> Result<(), RequestError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.ask.send(reply_tx).await.map_err(|_| NO_LEADER)?;
        reply_rx.await.unwrap_or(Err(NO_LEADER))
    }
}

async fn confirm(raft: Raft, mut asked: mpsc::Receiver<Reader>) {
    while let Some(readers) = gather(&mut asked).await {
        let answer = timeout(QUORUM_TIMEOUT, ask(&raft)).await.unwrap_or(Err(NO_LEADER));
        for reader in readers {
            // The reader may have cancelled.
            drop(reader.send(answer.clone()));
        }
    }
}

async fn ask(raft: &Raft) -> Result<(), RequestError> {
    match raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => Err(not_leader(forward)),
        // No quorum confirms this leader, or the node is stopping.
        Err(_) => Err(NO_LEADER),
    }
}
