//! Members that this node's log does not name yet, and terms that it has not heard of, by the word of others.
//!
//! A node that was away may not know who leads now, and refuses a stranger. So it asks those that it knows, and believes
//! them as long as their word is newer than its log. It is the same with terms: one that is far ahead is not the work of
//! elections, unless a majority says that it is there.
//!
//! Invariant: what one message can make a node promise is within reach for every other node. So a term is measured by what
//! is committed and by what a majority says, never by what was promised to somebody: a second message would lead further.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

use super::TERM_LIMIT;
use super::log_store::LogStatus;
use super::types::{Membership, Vote};
use super::validation::Refusal;

/// A term so far ahead is not the work of elections: one every 100 ms would take 13 years. A node that was away for long
/// meets terms that are a little ahead, since nodes ask each other before they raise them.
const MAX_TERMS_AHEAD: u64 = 1 << 32;

/// The latest members and terms that other nodes have reported. Clones share it.
#[derive(Clone, Default)]
pub(super) struct PeerReports(Arc<Shared>);

#[derive(Default)]
struct Shared {
    reported: Mutex<Option<ReportedMembers>>,
    /// Where a majority is, or was.
    term: AtomicU64,
    /// Somebody called who is no member as far as is known, or of a term out of reach.
    unknown_peer_seen: Notify,
}

/// The members as of an entry of the log.
struct ReportedMembers {
    at: u64,
    members: BTreeSet<u64>,
}

impl PeerReports {
    /// Records that, according to another node, the entry at index `at` names these members.
    pub(super) fn learn_members(&self, at: u64, members: BTreeSet<u64>) {
        let mut reported = self.0.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.as_ref().is_none_or(|known| known.at < at) {
            *reported = Some(ReportedMembers { at, members });
        }
    }

    /// Whether a node is a member: by the log here, by a newer word of others, or, while there is neither, if it is one
    /// that this node was started with.
    pub(super) fn is_member(&self, node: u64, logged: &Membership, started_with: &BTreeSet<u64>) -> bool {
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

    /// These are the terms that nodes say they are at, of so many members.
    pub(super) fn learn_terms(&self, mut terms: Vec<u64>, members: usize) {
        terms.sort_unstable_by(|one, other| other.cmp(one));
        // So many are there or further that they are a majority.
        if let Some(reached) = terms.get(members / 2) {
            self.0.term.fetch_max(*reached, Ordering::AcqRel);
        }
    }

    /// Whether a vote's term is one that elections can have led to.
    pub(super) fn check_term(&self, vote: &Vote, log_status: &LogStatus) -> Result<(), Refusal> {
        let committed = log_status.committed.map_or(0, |committed| committed.leader_id.term);
        let (term, known) = (vote.leader_id.term, committed.max(self.0.term.load(Ordering::Acquire)));
        if term > TERM_LIMIT || term > known.saturating_add(MAX_TERMS_AHEAD) {
            self.0.unknown_peer_seen.notify_one();
            return Err(Refusal::Term { term, known });
        }
        Ok(())
    }

    /// Returns when somebody has called who is no member, or whose term is out of reach.
    pub(super) async fn unknown_peer_seen(&self) {
        self.0.unknown_peer_seen.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use openraft::Membership as Members;
    use openraft::testing::log_id;

    use super::super::types::TypeConfig;
    use super::*;

    fn logged(at: u64, ids: &[u64]) -> Membership {
        let members = Members::new_with_defaults(vec![ids.iter().copied().collect()], []);
        Membership::new(Some(log_id::<TypeConfig>(1, 1, at)), members)
    }

    #[test]
    fn a_term_far_ahead_takes_the_word_of_a_majority() {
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
    fn the_newest_word_counts() {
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
