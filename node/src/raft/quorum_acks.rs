//! Which nodes have answered a request that was sent after a read began, or within the lease of the leader.
//!
//! The library keeps such an account too, by what an answer says of the log. So it takes a late answer to entries also for the answer to
//! the news of their commit, which may have been sent much later: a leader that was deposed in between would answer a read, or
//! renew a lease. Here an answer counts for its own request alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

#[derive(Default)]
pub(super) struct QuorumAcks {
    /// Reads that have begun.
    reads: AtomicU64,
    /// The newest request that each node has accepted.
    accepted: Mutex<BTreeMap<u64, Sent>>,
}

/// When a request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sent {
    term: u64,
    reads: u64,
    at: Instant,
}

/// Which requests count towards a quorum, by when they were sent.
#[derive(Clone, Copy, Debug)]
pub(super) enum AckWindow {
    /// The read of this number began.
    Read(u64),
    /// So long ago.
    Last(Duration),
}

impl AckWindow {
    fn covers(self, sent: &Sent) -> bool {
        match self {
            AckWindow::Read(read) => sent.reads >= read,
            AckWindow::Last(time) => sent.at.elapsed() < time,
        }
    }
}

impl QuorumAcks {
    /// A read begins.
    pub(super) fn begin(&self) -> AckWindow {
        AckWindow::Read(self.reads.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// Of a request that the leader of `term` is about to send.
    pub(super) fn sending(&self, term: u64) -> Sent {
        Sent { term, reads: self.reads.load(Ordering::SeqCst), at: Instant::now() }
    }

    /// A node has answered a request, and knew of no later leader.
    pub(super) fn accepted(&self, node: u64, sent: Sent) {
        let mut accepted = self.accepted.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = accepted.entry(node).or_insert(sent);
        *newest = sent.max(*newest);
    }

    /// Whether most of `voters` have followed `leader` in `term` since then.
    pub(super) fn confirm(&self, since: AckWindow, (leader, term): (u64, u64), voters: &BTreeSet<u64>) -> bool {
        let accepted = self.accepted.lock().unwrap_or_else(PoisonError::into_inner);
        let follows = |node: &&u64| {
            **node == leader || accepted.get(node).is_some_and(|sent| sent.term == term && since.covers(sent))
        };
        voters.iter().filter(follows).count() > voters.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_runs_from_the_request_and_not_from_its_answer() {
        let (quorum_acks, voters) = (QuorumAcks::default(), BTreeSet::from([1, 2, 3]));
        let lease = Duration::from_secs(1);
        let at = Instant::now().checked_sub(lease).expect("the machine runs for a second");
        quorum_acks.accepted(2, Sent { at, ..quorum_acks.sending(7) });
        assert!(!quorum_acks.confirm(AckWindow::Last(lease), (1, 7), &voters));
        assert!(quorum_acks.confirm(AckWindow::Last(Duration::MAX), (1, 7), &voters));
    }

    #[test]
    fn a_late_answer_to_an_earlier_request_confirms_no_read_nor_does_one_of_a_learner_or_of_another_term() {
        let (quorum_acks, voters) = (QuorumAcks::default(), BTreeSet::from([1, 2, 3]));
        let early = quorum_acks.sending(7);
        let read = quorum_acks.begin();
        quorum_acks.accepted(2, early);
        quorum_acks.accepted(3, quorum_acks.sending(9));
        quorum_acks.accepted(4, quorum_acks.sending(7));
        assert!(!quorum_acks.confirm(read, (1, 7), &voters));
        quorum_acks.accepted(2, quorum_acks.sending(7));
        quorum_acks.accepted(2, early);
        assert!(quorum_acks.confirm(read, (1, 7), &voters));
    }
}
