//! Records the members and terms that other nodes report and the local log lacks, to decide whether to accept a Raft call's sender and
//! term.
//!
//! A node that was offline may not know the current leader, and rejects it as an unknown peer. It then queries the
//! peers that it knows, and trusts their member list while that is newer than its own log. Likewise, a term far ahead
//! of its own is accepted only once a majority reports having reached it.
//!
//! Invariant: no single message can move a node to a term that the other nodes would reject. Terms are therefore
//! checked against the committed term and the majority's reports, never against this node's own vote, which successive
//! messages could ratchet up.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

use super::validation::Refusal;
use crate::raft::TERM_LIMIT;
use crate::raft::store::log_store::LogStatus;
use crate::raft::types::{Membership, Vote};

/// Elections cannot produce a term this far ahead: one every 100 ms would take 13 years. Because of pre-vote, even a
/// node that was offline for long finds the term only slightly ahead.
const MAX_TERMS_AHEAD: u64 = 1 << 32;

/// The latest members and terms that other nodes have reported. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct PeerReports(Arc<Shared>);

#[derive(Default)]
struct Shared {
    reported: Mutex<Option<ReportedMembers>>,
    /// The highest term that a majority has reported reaching.
    term: AtomicU64,
    /// Notified on a call from a non-member, or with an implausible term.
    unknown_peer_seen: Notify,
}

/// The members as of an entry of the log.
struct ReportedMembers {
    at: u64,
    members: BTreeSet<u64>,
}

impl PeerReports {
    /// Records that, according to another node, the entry at index `at` names these members.
    pub(crate) fn learn_members(&self, at: u64, members: BTreeSet<u64>) {
        let mut reported = self.0.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.as_ref().is_none_or(|known| known.at < at) {
            *reported = Some(ReportedMembers { at, members });
        }
    }

    /// Whether `node` is a member according to the newer of the local log and the peers' reports or, if neither exists,
    /// to the configured peers.
    pub(crate) fn is_member(&self, node: u64, logged: &Membership, started_with: &BTreeSet<u64>) -> bool {
        let own = logged.log_id().as_ref().map(|log_id| log_id.index);
        let reported = self.0.reported.lock().unwrap_or_else(PoisonError::into_inner);
        let member = match (&*reported, own) {
            (Some(reported), own) if own.is_none_or(|own| own < reported.at) => reported.members.contains(&node),
            (_, Some(_)) => logged.get_node(&node).is_some(),
            (_, None) => started_with.contains(&node),
        };
        if !member {
            self.0.unknown_peer_seen.notify_one();
        }
        member
    }

    /// Records the terms that nodes report, in a cluster of `members` nodes.
    pub(crate) fn learn_terms(&self, mut terms: Vec<u64>, members: usize) {
        terms.sort_unstable_by(|one, other| other.cmp(one));
        // The highest term that a majority has reached.
        if let Some(reached) = terms.get(members / 2) {
            self.0.term.fetch_max(*reached, Ordering::AcqRel);
        }
    }

    /// Rejects a vote whose term cannot be the result of elections.
    pub(crate) fn check_term(&self, vote: &Vote, log_status: &LogStatus) -> Result<(), Refusal> {
        let committed = log_status.committed.map_or(0, |committed| committed.leader_id.term);
        let (term, known) = (vote.leader_id.term, committed.max(self.0.term.load(Ordering::Acquire)));
        if term > TERM_LIMIT || term > known.saturating_add(MAX_TERMS_AHEAD) {
            self.0.unknown_peer_seen.notify_one();
            return Err(Refusal::Term { term, known });
        }
        Ok(())
    }

    /// Completes after a call from a non-member, or with an implausible term.
    pub(crate) async fn unknown_peer_seen(&self) {
        self.0.unknown_peer_seen.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use openraft::Membership as Members;
    use openraft::testing::log_id;

    use super::*;
    use crate::raft::types::TypeConfig;

    fn logged(at: u64, ids: &[u64]) -> Membership {
        let members = Members::new_with_defaults(vec![ids.iter().copied().collect()], []);
        Membership::new(Some(log_id::<TypeConfig>(1, 1, at)), members)
    }

    #[test]
    fn a_term_far_ahead_needs_reports_from_a_majority() {
        let peer_reports = PeerReports::default();
        let promised = Vote::new(MAX_TERMS_AHEAD + 5, 2);
        let log_status =
            LogStatus { vote: Some(promised), purged: None, committed: Some(log_id::<TypeConfig>(5, 1, 9)) };
        let check_term = |term| peer_reports.check_term(&Vote::new(term, 2), &log_status).is_ok();
        assert!(
            check_term(MAX_TERMS_AHEAD + 5) && !check_term(MAX_TERMS_AHEAD + 6),
            "what was promised leads no further"
        );
        peer_reports.learn_terms(vec![5, 1 << 40, 6], 4);
        assert!(!check_term(MAX_TERMS_AHEAD + 7), "two of four are no majority");
        peer_reports.learn_terms(vec![5, 1 << 40, MAX_TERMS_AHEAD + 6], 3);
        assert!(check_term(2 * MAX_TERMS_AHEAD + 6) && !check_term(1 << 40));
        assert!(!check_term(u64::MAX));
    }

    #[test]
    fn the_newest_member_list_wins() {
        let (peer_reports, started_with) = (PeerReports::default(), BTreeSet::from([1, 2, 3]));
        let is_member = |node, logged: &Membership| peer_reports.is_member(node, logged, &started_with);
        assert!(is_member(3, &Membership::default()) && !is_member(4, &Membership::default()));
        let own = logged(10, &[1, 2]);
        assert!(is_member(2, &own) && !is_member(3, &own), "what it was started with is over with the first entry");
        peer_reports.learn_members(20, BTreeSet::from([2, 4]));
        peer_reports.learn_members(15, BTreeSet::from([1, 2]));
        assert!(is_member(4, &own) && !is_member(1, &own));
        assert!(is_member(4, &Membership::default()));
        assert!(!is_member(4, &logged(30, &[1, 2])), "the log has gone on since");
    }
}
