//! Entries on their way into the log, and the answers to them.
//!
//! A leader that no majority has answered for a while takes no entries: another one may be elected. On a busy machine, or
//! over a link that was gone for a moment, that passes by itself. Whoever asks meanwhile waits for it.
//!
//! Invariants
//! * an entry is handed over again only if it was refused, and so is in no log;
//! * an answer that does not come in time is not waited for any more, nor is any after it: it would be taken for that of the next.

use std::collections::VecDeque;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use openraft::LinearizerOption;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::raft::WriteResult;
use rekindle_proto::status::RequestError;
use rekindle_statemachine::command::Reply;
use tokio::time::{Instant, timeout, timeout_at};

use super::consensus::{QUORUM_TIMEOUT, not_leader, stopping};
use super::types::{EntryBytes, Raft, TypeConfig};

/// An entry that is applied.
pub(crate) struct Committed {
    pub(crate) index: u64,
    pub(crate) reply: Reply,
}

/// Some entries that were handed over in one go.
pub(super) struct Submission {
    raft: Raft,
    /// Those that are not answered.
    entries: VecDeque<EntryBytes>,
    results: BoxStream<'static, Result<WriteResult<TypeConfig>, RequestError>>,
    /// When they were handed over first.
    begun: Instant,
    /// An answer did not come in time.
    given_up: bool,
}

impl Submission {
    /// Hands them over, in order.
    pub(super) async fn begin(raft: Raft, entries: Vec<EntryBytes>) -> Result<Self, RequestError> {
        let results = write(&raft, entries.clone()).await?;
        Ok(Submission { raft, entries: entries.into(), results, begun: Instant::now(), given_up: false })
    }

    /// The answers, in the same order, each when its entry is applied.
    pub(super) fn answers(self) -> impl Stream<Item = Result<Committed, RequestError>> + Send + Unpin + use<> {
        stream::unfold(self, async |mut submission| Some((submission.next().await?, submission))).boxed()
    }

    async fn next(&mut self) -> Option<Result<Committed, RequestError>> {
        loop {
            self.entries.front()?;
            if self.given_up {
                self.entries.pop_front();
                return Some(Err(unanswered()));
            }
            let answer = match timeout(QUORUM_TIMEOUT, self.results.next()).await {
                Ok(Some(Ok(Err(ClientWriteError::ForwardToLeader(forward))))) => {
                    if forward.reason == ForwardReason::LeaseExpired && self.resubmit().await {
                        continue;
                    }
                    if forward.reason == ForwardReason::LeadershipTransfer {
                        self.wait_for_new_leader().await;
                    }
                    Err(not_leader(forward))
                }
                Ok(Some(Ok(Ok(written)))) => Ok(Committed { index: written.log_id.index, reply: written.response }),
                Ok(Some(Ok(Err(error)))) => Err(RequestError::OutcomeUnknown { message: error.to_string() }),
                Ok(Some(Err(error))) => Err(error),
                Ok(None) => Err(stopping()),
                Err(_) => {
                    self.given_up = true;
                    Err(unanswered())
                }
            };
            self.entries.pop_front();
            return Some(answer);
        }
    }

    /// Who is sent there before it leads finds no leader, and then waits for longer than the hand-over takes.
    async fn wait_for_new_leader(&mut self) {
        let (mut metrics, patience) = (self.raft.server_metrics(), self.raft.config().election_timeout_min);
        let follows = metrics.wait_until(|now| now.current_leader.is_some_and(|leader| leader != now.id));
        // Whether it leads by then or not, it is the best guess.
        drop(timeout_at(self.begun + Duration::from_millis(patience), follows).await);
    }

    /// Waits for a majority. Entries of one submission are refused together, so the rest of them was, too.
    async fn resubmit(&mut self) -> bool {
        let deadline = self.begun + QUORUM_TIMEOUT;
        let wait = deadline.saturating_duration_since(Instant::now());
        let option = LinearizerOption::new(None, true).with_wait_timeout(wait);
        let confirmed = timeout_at(deadline, self.raft.get_read_linearizer(option)).await;
        if !matches!(confirmed, Ok(Ok(_))) {
            return false;
        }
        let Ok(results) = write(&self.raft, self.entries.iter().cloned().collect()).await else { return false };
        self.results = results;
        true
    }
}

fn unanswered() -> RequestError {
    RequestError::OutcomeUnknown { message: "no majority of the nodes answers".to_owned() }
}

async fn write(
    raft: &Raft,
    entries: Vec<EntryBytes>,
) -> Result<BoxStream<'static, Result<WriteResult<TypeConfig>, RequestError>>, RequestError> {
    let results = raft.client_write_many(entries).await.map_err(|_| stopping())?;
    Ok(results.map(|result| result.map_err(|_| stopping())).boxed())
}
