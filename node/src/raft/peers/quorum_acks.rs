//! Tracks which nodes have acknowledged a request that was sent after a read began, or within the leader's lease.
//!
//! openraft tracks this too, but by the log position in a response. It therefore takes a late response to an append as
//! also acknowledging the commit notification, which may have been sent much later, and a leader that was deposed in
//! between would serve a read or renew a lease. Here a response acknowledges only its own request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

#[derive(Default)]
pub(crate) struct QuorumAcks {
    /// The number of reads that have begun.
    reads: AtomicU64,
    /// The newest request that each node has accepted.
    accepted: Mutex<BTreeMap<u64, Sent>>,
}

/// When a request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sent {
    term: u64,
    reads: u64,
    at: Instant,
}

/// Which requests count towards a quorum, by when they were sent.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AckWindow {
    /// Since the read with this number began.
    Read(u64),
    /// Within this duration before now.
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
    /// Registers a read, and returns the window of requests that can confirm it.
    pub(crate) fn begin(&self) -> AckWindow {
        AckWindow::Read(self.reads.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// Stamps a request that the leader of `term` is about to send.
    pub(crate) fn sending(&self, term: u64) -> Sent {
        Sent { term, reads: self.reads.load(Ordering::SeqCst), at: Instant::now() }
    }

    /// Records that a node accepted a request, and thus knew of no later leader.
    pub(crate) fn accepted(&self, node: u64, sent: Sent) {
        let mut accepted = self.accepted.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = accepted.entry(node).or_insert(sent);
        *newest = sent.max(*newest);
    }

    /// Whether a majority of `voters` has acknowledged `leader` in `term` within the window.
    pub(crate) fn confirm(&self, since: AckWindow, (leader, term): (u64, u64), voters: &BTreeSet<u64>) -> bool {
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
    fn a_lease_runs_from_the_request_not_from_its_response() {
        let (quorum_acks, voters) = (QuorumAcks::default(), BTreeSet::from([1, 2, 3]));
        let lease = Duration::from_secs(1);
        let at = Instant::now().checked_sub(lease).expect("the machine runs for a second");
        quorum_acks.accepted(2, Sent { at, ..quorum_acks.sending(7) });
        assert!(!quorum_acks.confirm(AckWindow::Last(lease), (1, 7), &voters));
        assert!(quorum_acks.confirm(AckWindow::Last(Duration::MAX), (1, 7), &voters));
    }

    #[test]
    fn reads_are_not_confirmed_by_earlier_requests_learners_or_other_terms() {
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
