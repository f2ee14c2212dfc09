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
use super::log_store::Standing;
use super::types::{Membership, Vote};
use super::validation::Refusal;

/// A term so far ahead is not the work of elections: one every 100 ms would take 13 years. A node that was away for long
/// meets terms that are a little ahead, since nodes ask each other before they raise them.
const TERMS_AHEAD: u64 = 1 << 32;

/// What was heard last. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Hearsay(Arc<Shared>);

#[derive(Default)]
struct Shared {
    word: Mutex<Option<Word>>,
    /// Where a majority is, or was.
    term: AtomicU64,
    /// Somebody called who is no member as far as is known, or of a term out of reach.
    stranger: Notify,
}

/// The members as of an entry of the log.
struct Word {
    at: u64,
    members: BTreeSet<u64>,
}

impl Hearsay {
    /// Somebody has seen the entry that names these members.
    pub(super) fn hear(&self, at: u64, members: BTreeSet<u64>) {
        let mut word = self.0.word.lock().unwrap_or_else(PoisonError::into_inner);
        if word.as_ref().is_none_or(|known| known.at < at) {
            *word = Some(Word { at, members });
        }
    }

    /// Whether a node is a member: by the log here, by a newer word of others, or, while there is neither, if it is one
    /// that this node was started with.
    pub(super) fn is_member(&self, node: u64, logged: &Membership, started_with: &BTreeSet<u64>) -> bool {
        let own = logged.log_id().as_ref().map(|log_id| log_id.index);
        let word = self.0.word.lock().unwrap_or_else(PoisonError::into_inner);
        let member = match (&*word, own) {
            (Some(word), own) if own.is_none_or(|own| own < word.at) => word.members.contains(&node),
            (_, Some(_)) => logged.get_node(&node).is_some(),
            (_, None) => started_with.contains(&node),
        };
        if !member {
            self.0.stranger.notify_one();
        }
        member
    }

    /// These are the terms that nodes say they are at, of so many members.
    pub(super) fn hear_of_terms(&self, mut terms: Vec<u64>, members: usize) {
        terms.sort_unstable_by(|one, other| other.cmp(one));
        // So many are there or further that they are a majority.
        if let Some(reached) = terms.get(members / 2) {
            self.0.term.fetch_max(*reached, Ordering::AcqRel);
        }
    }

    /// Whether a vote's term is one that elections can have led to.
    pub(super) fn reaches(&self, vote: &Vote, standing: &Standing) -> Result<(), Refusal> {
        let committed = standing.committed.map_or(0, |committed| committed.leader_id.term);
        let (term, known) = (vote.leader_id.term, committed.max(self.0.term.load(Ordering::Acquire)));
        if term > TERM_LIMIT || term > known.saturating_add(TERMS_AHEAD) {
            self.0.stranger.notify_one();
            return Err(Refusal::Term { term, known });
        }
        Ok(())
    }

    /// Returns when somebody has called who is no member, or whose term is out of reach.
    pub(super) async fn stranger(&self) {
        self.0.stranger.notified().await;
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
        let hearsay = Hearsay::default();
        let promised = Vote::new(TERMS_AHEAD + 5, 2);
        let standing = Standing { vote: Some(promised), purged: None, committed: Some(log_id::<TypeConfig>(5, 1, 9)) };
        let reaches = |term| hearsay.reaches(&Vote::new(term, 2), &standing).is_ok();
        assert!(reaches(TERMS_AHEAD + 5) && !reaches(TERMS_AHEAD + 6), "what was promised leads no further");
        hearsay.hear_of_terms(vec![5, 1 << 40, 6], 4);
        assert!(!reaches(TERMS_AHEAD + 7), "two of four are no majority");
        hearsay.hear_of_terms(vec![5, 1 << 40, TERMS_AHEAD + 6], 3);
        assert!(reaches(2 * TERMS_AHEAD + 6) && !reaches(1 << 40));
        assert!(!reaches(u64::MAX));
    }

    #[test]
    fn the_newest_word_counts() {
        let (hearsay, started_with) = (Hearsay::default(), BTreeSet::from([1, 2, 3]));
        let is_member = |node, logged: &Membership| hearsay.is_member(node, logged, &started_with);
        assert!(is_member(3, &Membership::default()) && !is_member(4, &Membership::default()));
        let own = logged(10, &[1, 2]);
        assert!(is_member(2, &own) && !is_member(3, &own), "what it was started with is over with the first entry");
        hearsay.hear(20, BTreeSet::from([2, 4]));
        hearsay.hear(15, BTreeSet::from([1, 2]));
        assert!(is_member(4, &own) && !is_member(1, &own));
        assert!(is_member(4, &Membership::default()));
        assert!(!is_member(4, &logged(30, &[1, 2])), "the log has gone on since");
    }
}
