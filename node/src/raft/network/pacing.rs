//! Decides when a replication stream sends its next request.
//!
//! A request costs the leader a message and the follower a sync, however few entries it has. Two kinds can wait:
//! * openraft announces each commit in an empty request. It is dropped if another request follows promptly, because that one
//!   carries the commit index too;
//! * a *spare* follower is one whose last entries were committed before it acknowledged them. It gets its entries in batches, until a
//!   commit depends on it again.
//!
//! Invariant: if the other followers stall, a commit is delayed by at most twice [`DELAY`].

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::raft::types::{LogEntry, TypeConfig};

/// How long a commit notification waits for entries, and a spare follower for a commit without it.
const DELAY: Duration = Duration::from_millis(10);
/// A spare follower gets a batch after this many delays, even if commits continue.
const MAX_DELAYS: usize = 5;
/// A request of this size gains nothing from a delay. A follower that catches up gets only such requests.
const FULL_BATCH_ENTRIES: usize = 256;
const FULL_BATCH_BYTES: usize = 256 << 10;

type Request = AppendEntriesRequest<TypeConfig>;

/// The pace of one stream, which follows its acknowledgements.
#[derive(Default)]
pub(super) struct Pace {
    /// The index of the last acknowledged entry.
    matched: Option<u64>,
    is_spare: watch::Sender<bool>,
}

impl Pace {
    /// Records that the follower has the log up to `matched`, while the leader has committed it up to `committed`.
    pub(super) fn acknowledge(&mut self, matched: Option<u64>, committed: Option<u64>) {
        // The response to an empty request does not show whether the follower is needed.
        if matched > self.matched {
            self.matched = matched;
            let is_spare = committed >= matched;
            self.is_spare.send_if_modified(|known| std::mem::replace(known, is_spare) != is_spare);
        }
    }

    /// Paces `requests`. openraft reads the log when the stream is polled, so a delay makes the next request larger.
    ///
    /// `committed` returns the leader's commit index.
    pub(super) fn apply<C>(
        &self,
        requests: BoxStream<'static, Request>,
        committed: C,
    ) -> impl Stream<Item = Request> + Send + use<C>
    where
        C: Fn() -> Option<u64> + Send + Sync + 'static,
    {
        // `was_full` is `None` before the first request, which probes where the logs match and is therefore kept.
        let start = (requests.fuse(), None, self.is_spare.subscribe(), committed);
        stream::unfold(start, |(mut requests, was_full, mut is_spare, committed)| async move {
            if was_full == Some(false) && *is_spare.borrow_and_update() {
                // The last request is not acknowledged yet. If its acknowledgement comes first, the other follower becomes spare.
                tokio::select! {
                    biased;
                    _ = is_spare.changed() => {}
                    () = wait_while_committing(&committed) => {}
                }
            }
            let mut request = requests.next().await?;
            while request.entries.is_empty() && was_full.is_some() {
                let Ok(Some(next)) = timeout(DELAY, requests.next()).await else { break };
                request = next;
            }
            let was_full = Some(is_full(&request.entries));
            Some((request, (requests, was_full, is_spare, committed)))
        })
    }
}

async fn wait_while_committing(committed: impl Fn() -> Option<u64>) {
    for _ in 0..MAX_DELAYS {
        let before = committed();
        sleep(DELAY).await;
        if committed() == before {
            return;
        }
    }
}

fn is_full(entries: &[LogEntry]) -> bool {
    let bytes = |entry: &LogEntry| if let EntryPayload::Normal(it) = &entry.payload { it.bytes.len() } else { 0 };
    entries.len() >= FULL_BATCH_ENTRIES || entries.iter().map(bytes).sum::<usize>() >= FULL_BATCH_BYTES
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::RaftTypeConfig;
    use openraft::vote::RaftLeaderIdExt;

    use super::*;
    use crate::raft::log_command::LogCommand;
    use crate::raft::types::{LogId, Vote};

    fn request(entries: usize, bytes: usize) -> Request {
        let log_id = LogId::new(<TypeConfig as RaftTypeConfig>::LeaderId::new_committed(1, 1), 1);
        let entry = LogEntry { log_id, payload: EntryPayload::Normal(LogCommand::new(vec![0; bytes].into())) };
        Request { vote: Vote::new(1, 1), prev_log_id: None, entries: vec![entry; entries], leader_commit: None }
    }

    /// Whether a request follows `first` at once, after these acknowledgements of (matched, committed).
    fn is_prompt(first: Request, acknowledgements: &[(u64, u64)]) -> bool {
        let mut pace = Pace::default();
        let mut requests = pace.apply(stream::iter([first, request(1, 1)]).boxed(), || None).boxed();
        assert!(requests.next().now_or_never().is_some());
        for (matched, committed) in acknowledgements {
            pace.acknowledge(Some(*matched), Some(*committed));
        }
        requests.next().now_or_never().is_some()
    }

    #[tokio::test]
    async fn only_a_follower_that_no_commit_needed_waits() {
        assert!(is_prompt(request(1, 1), &[(5, 4)]));
        assert!(!is_prompt(request(1, 1), &[(5, 5)]));
        assert!(is_prompt(request(1, 1), &[(5, 5), (6, 5)]), "it is needed again");
        assert!(is_prompt(request(1, 1), &[(5, 4), (5, 5)]), "it has acknowledged a commit notification");
    }

    #[tokio::test]
    async fn a_follower_stops_waiting_once_a_commit_has_needed_it() {
        let mut pace = Pace::default();
        let mut requests = pace.apply(stream::iter([request(1, 1), request(1, 1)]).boxed(), || None).boxed();
        pace.acknowledge(Some(5), Some(5));
        assert!(requests.next().now_or_never().is_some());
        assert!(requests.next().now_or_never().is_none());
        pace.acknowledge(Some(6), Some(5));
        assert!(requests.next().now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_spare_follower_waits_only_while_the_others_commit() {
        for (commits, delays) in [(0, 1), (2, 3), (u64::MAX, MAX_DELAYS as u64)] {
            // Each delay lies between two readings.
            let readings = std::cell::Cell::new(0_u64);
            wait_while_committing(|| Some(readings.replace(readings.get() + 1).div_ceil(2).min(commits))).await;
            assert_eq!(readings.get() / 2, delays);
        }
    }

    #[tokio::test]
    async fn a_follower_that_catches_up_does_not_wait() {
        assert!(is_prompt(request(FULL_BATCH_ENTRIES, 1), &[(5, 900)]));
        assert!(is_prompt(request(1, FULL_BATCH_BYTES), &[(5, 900)]));
    }

    #[tokio::test]
    async fn a_commit_notification_is_dropped_only_if_a_request_follows() {
        let requests = stream::iter([0, 0, 2, 0].map(|entries| request(entries, 1))).boxed();
        let sent: Vec<_> =
            Pace::default().apply(requests, || None).map(|request| request.entries.len()).collect().await;
        assert_eq!(sent, [0, 2, 0]);
    }
}
