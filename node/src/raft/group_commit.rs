//! Group commit: what clients ask for at about the same time is written, sent and synced together.
//!
//! The threads of the consensus come before those of clients. Left to themselves they would take up each request the moment it is
//! decoded, and spend most of their time on rounds of one or two. So groups are made on the threads of the clients.
//!
//! Invariants
//! * entries go to the log in the order in which they came here;
//! * who asks alone waits for nobody.

use std::time::Duration;

use futures::StreamExt;
use rekindle_proto::status::RequestError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;

use super::consensus::stopping;
use super::submission::{Committed, Submission};
use super::types::{EntryBytes, Raft};

/// Requests in a group at most; more wait for room.
pub(super) const MEMBERS: usize = 4_096;
/// For so long at most a group waits for the one before: where the others are far away, many are under way at a time.
const LINGER: Duration = Duration::from_millis(2);
/// How often at most others get their turn on this thread before a group is closed.
const MAX_YIELDS: usize = 4;

type Answer = Result<Committed, RequestError>;
type Tell = oneshot::Sender<Vec<Answer>>;
type Member = (Vec<EntryBytes>, Tell);

/// Clones share it.
#[derive(Clone)]
pub(super) struct Groups(mpsc::Sender<Member>);

impl Groups {
    /// With what has to run for anybody to be answered.
    pub(super) fn new(raft: Raft) -> (Self, impl Future<Output = ()>) {
        let (join, joined) = mpsc::channel(MEMBERS);
        (Groups(join), commit(raft, joined))
    }

    /// Gives one answer for each entry, in their order, once the last is applied.
    pub(super) async fn submit(
        &self,
        entries: Vec<EntryBytes>,
    ) -> Result<impl Future<Output = Vec<Answer>> + Send + use<>, RequestError> {
        let count = entries.len();
        let (tell, told) = oneshot::channel();
        if count > 0 {
            self.0.send((entries, tell)).await.map_err(|_| stopping())?;
        }
        Ok(async move {
            let mut answers = told.await.unwrap_or_default();
            answers.resize_with(count, || Err(stopping()));
            answers
        })
    }
}

/// The next who ask, with those whose requests have arrived and are not decoded yet; `None` once nobody can ask.
pub(super) async fn gather<T>(asked: &mut mpsc::Receiver<T>) -> Option<Vec<T>> {
    let mut group = vec![asked.recv().await?];
    for _ in 0..MAX_YIELDS {
        let waiting = asked.len();
        yield_now().await;
        if asked.len() == waiting {
            break;
        }
    }
    group.extend(std::iter::from_fn(|| asked.try_recv().ok()).take(MEMBERS - 1));
    Some(group)
}

async fn commit(raft: Raft, mut joined: mpsc::Receiver<Member>) {
    let mut under_way = JoinSet::new();
    while let Some(group) = gather(&mut joined).await {
        let part = |(entries, tell): Member| ((entries.len(), tell), entries);
        let (members, entries): (Vec<_>, Vec<_>) = group.into_iter().map(part).unzip();
        let Ok(submission) = Submission::begin(raft.clone(), entries.into_iter().flatten().collect()).await else {
            return;
        };
        while under_way.try_join_next().is_some() {}
        under_way.spawn(answer(submission, members));
        // Either way it is time for the next.
        drop(timeout(LINGER, under_way.join_next()).await);
    }
}

async fn answer(submission: Submission, members: Vec<(usize, Tell)>) {
    let mut answers = submission.answers();
    for (count, tell) in members {
        let own = answers.by_ref().take(count).collect().await;
        // It may have gone.
        drop(tell.send(own));
    }
}
