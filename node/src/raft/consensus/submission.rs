//! Submits entries to the log and returns their results.
//!
//! A leader that has had no response from a quorum for a while rejects entries, because another may have been elected.
//! On a busy machine or after a brief network outage this resolves itself, so submissions wait for it.
//!
//! Invariants
//! * an entry is resubmitted only if it was rejected, and is therefore in no log;
//! * after one result times out, no later result is awaited, because it could be matched to the wrong entry.

use std::collections::VecDeque;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use openraft::LinearizerOption;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::raft::{WriteOption, WriteResult};
use rekindle_model::reply::{EntryReply, Refusal, Rejection};
use rekindle_proto::status::RequestError;
use tokio::time::{Instant, timeout, timeout_at};

use super::errors::{QUORUM_TIMEOUT, not_leader, stopping};
use crate::raft::log_command::LogCommand;
use crate::raft::types::{Raft, TypeConfig};

const STALE_LOOKUP: EntryReply = EntryReply::Rejected(Rejection::Refused(Refusal::StaleLookup));

/// A batch of submitted entries.
pub(crate) struct Submission {
    raft: Raft,
    /// The entries that have no result yet.
    entries: VecDeque<LogCommand>,
    results: BoxStream<'static, Result<WriteResult<TypeConfig>, RequestError>>,
    /// When they were first submitted.
    begun: Instant,
    /// A result timed out.
    given_up: bool,
}

impl Submission {
    /// Submits the entries, in order.
    pub(crate) async fn begin(raft: Raft, entries: Vec<LogCommand>) -> Result<Self, RequestError> {
        let results = write(&raft, entries.clone()).await?;
        Ok(Submission { raft, entries: entries.into(), results, begun: Instant::now(), given_up: false })
    }

    /// The results, in the same order, each when its entry is applied.
    pub(crate) fn answers(self) -> impl Stream<Item = Result<EntryReply, RequestError>> + Send + Unpin + use<> {
        stream::unfold(self, async |mut submission| Some((submission.next().await?, submission))).fuse().boxed()
    }

    async fn next(&mut self) -> Option<Result<EntryReply, RequestError>> {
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
                // The entry's lookups were too old, mostly because a new leader had not applied the whole log. Clients retry this error.
                Ok(Some(Ok(Ok(written)))) if written.response == STALE_LOOKUP => {
                    Err(RequestError::NotLeader { leader: None })
                }
                Ok(Some(Ok(Ok(written)))) => Ok(written.response),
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

    /// Waits for a leadership transfer to finish. A client redirected earlier would find no leader, and back off for
    /// longer than the transfer takes.
    async fn wait_for_new_leader(&mut self) {
        let (mut metrics, patience) = (self.raft.server_metrics(), self.raft.config().election_timeout_min);
        let follows = metrics.wait_until(|now| now.current_leader.is_some_and(|leader| leader != now.id));
        // Even on a timeout, the transfer's target is the best guess.
        drop(timeout_at(self.begun + Duration::from_millis(patience), follows).await);
    }

    /// Waits for a quorum and resubmits all remaining entries, since the entries of a batch are rejected together.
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
    entries: Vec<LogCommand>,
) -> Result<BoxStream<'static, Result<WriteResult<TypeConfig>, RequestError>>, RequestError> {
    let results = raft.client_write_many(entries, WriteOption::default()).await.map_err(|_| stopping())?;
    // When Raft stops, its stream ends after one error, yet each remaining entry still polls it for a result.
    Ok(results.map(|result| result.map_err(|_| stopping())).fuse().boxed())
}
