//! Group commit: concurrent client requests are written, sent and synced together.
//!
//! Raft's threads have priority over those that serve clients. They would pick up each request as soon as it is
//! decoded, and spend most of their time on batches of one or two. Groups are therefore formed on the client threads.
//!
//! Invariants
//! * entries enter the log in the order in which they arrived here;
//! * a lone request is not delayed.

use std::time::Duration;

use futures::StreamExt;
use rekindle_model::reply::EntryReply;
use rekindle_proto::status::RequestError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;

use super::errors::stopping;
use super::submission::Submission;
use crate::raft::log_command::LogCommand;
use crate::raft::types::Raft;

/// Maximum number of requests in a group; further ones wait.
pub(crate) const MAX_GROUP_SIZE: usize = 4_096;
/// The longest that a group waits for the previous one. It exceeds a commit on a busy node, whose groups then grow with the load.
/// With long round trips, several groups are in flight.
const LINGER: Duration = Duration::from_millis(10);
/// How many times to yield to other tasks before closing a group.
const MAX_YIELDS: usize = 4;

type Answer = Result<EntryReply, RequestError>;
type ReplySender = oneshot::Sender<Vec<Answer>>;
type GroupRequest = (Vec<LogCommand>, ReplySender);

/// A handle to the group commit task. Clones share it.
#[derive(Clone)]
pub(crate) struct GroupCommitter(mpsc::Sender<GroupRequest>);

impl GroupCommitter {
    /// Also returns the future that processes requests, which the caller must spawn.
    pub(crate) fn new(raft: Raft) -> (Self, impl Future<Output = ()>) {
        let (join, joined) = mpsc::channel(MAX_GROUP_SIZE);
        (GroupCommitter(join), commit(raft, joined))
    }

    /// Returns one result per entry, in order, once the last is applied.
    pub(crate) async fn submit(
        &self,
        entries: Vec<LogCommand>,
    ) -> Result<impl Future<Output = Vec<Answer>> + Send + use<>, RequestError> {
        let count = entries.len();
        let (reply_tx, reply_rx) = oneshot::channel();
        if count > 0 {
            self.0.send((entries, reply_tx)).await.map_err(|_| stopping())?;
        }
        Ok(async move {
            let mut answers = reply_rx.await.unwrap_or_default();
            answers.resize_with(count, || Err(stopping()));
            answers
        })
    }
}

/// Collects the next group, yielding so that requests which have arrived but are not yet decoded can join. `None` once
/// the channel is closed.
pub(crate) async fn gather<T>(asked: &mut mpsc::Receiver<T>) -> Option<Vec<T>> {
    let mut group = vec![asked.recv().await?];
    for _ in 0..MAX_YIELDS {
        let waiting = asked.len();
        yield_now().await;
        if asked.len() == waiting {
            break;
        }
    }
    group.extend(std::iter::from_fn(|| asked.try_recv().ok()).take(MAX_GROUP_SIZE - 1));
    Some(group)
}

async fn commit(raft: Raft, mut joined: mpsc::Receiver<GroupRequest>) {
    let mut in_flight = JoinSet::new();
    while let Some(group) = gather(&mut joined).await {
        let part = |(entries, reply_tx): GroupRequest| ((entries.len(), reply_tx), entries);
        let (members, entries): (Vec<_>, Vec<_>) = group.into_iter().map(part).unzip();
        let Ok(submission) = Submission::begin(raft.clone(), entries.into_iter().flatten().collect()).await else {
            return;
        };
        while in_flight.try_join_next().is_some() {}
        in_flight.spawn(answer(submission, members));
        // Start the next group when one completes or the linger time is over.
        drop(timeout(LINGER, in_flight.join_next()).await);
    }
}

async fn answer(submission: Submission, members: Vec<(usize, ReplySender)>) {
    let mut answers = submission.answers();
    for (count, reply_tx) in members {
        let own = answers.by_ref().take(count).collect().await;
        // The caller may have cancelled.
        drop(reply_tx.send(own));
    }
}
