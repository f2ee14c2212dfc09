//! Queues a role's checkpoints until the cluster has stored them.
//!
//! Invariants
//! * they are asked to be stored in the order of their positions, each to be added to the events that the cluster knows through
//!   the one before; nobody waits for the answer to that;
//! * none is asked to be stored before every send that precedes it is held by its receiver's supervisor, nor before every
//!   output that precedes it is committed, nor before its blob is whole, if it has one;
//! * what the cluster has no room for stays here, with all that comes after it, and is asked for again, one at a time.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use rekindle_protocol::counts::Counts;
use rekindle_statemachine::backoff::Exponential;
use rekindle_statemachine::command::Rejection;
use rekindle_statemachine::saved::{Blob, BlobName, SavedState};

/// Maximum number of a role's checkpoints in flight to the blob store.
const MAX_CONCURRENT_SAVES: usize = 4;
/// Delay before the first retry when the cluster has no capacity; it doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(crate) struct Checkpoints {
    known: u64,
    /// Where the last one was saved, or the process has begun.
    saved: u64,
    pending: VecDeque<Checkpoint>,
    /// How many of them the cluster is asked to store, the first ones.
    asked: usize,
    /// Positions of the role's saved states past the stable line, and of those that it could go on from without.
    ahead: VecDeque<u64>,
    /// The role has waited for so long for others to save their states that it goes on without, until the stable line rises.
    pub(crate) unbounded: bool,
    /// The pending ones have waited so long for receivers that new ones displace some of them, until one is stored.
    pub(crate) thinning: bool,
    /// The number of sent checkpoints that the cluster rejected for lack of capacity. Once all are rejected, the first
    /// is retried.
    rejected_full: usize,
    /// … the first one is asked for again at this time.
    retry_at: Option<Instant>,
    /// After which the next pause is this long.
    pause: Exponential,
}

/// A worker's state at a position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) position: u64,
    /// Messages sent before it.
    pub(crate) sent: Counts,
    /// `None` if the role has no state to save and only says how far it got.
    pub(crate) data: Option<Data>,
    /// Number of the last border before it.
    pub(crate) border: u64,
    /// Number of the last output before it.
    pub(crate) outputs: u64,
    /// Whether some of those outputs followed an earlier checkpoint or border question at the same position.
    pub(crate) covers_outputs: bool,
}

/// What a worker has saved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Data {
    /// As the cluster is to have it.
    Ready(SavedState),
    /// On its way to the blob store, under this name.
    Saving(BlobName),
}

impl Checkpoints {
    /// For a role of which the cluster knows so many events, whose process goes on from `saved`, and that has saved its state in these
    /// places past the stable line.
    pub(crate) fn new(known: u64, saved: u64, ahead: &[u64]) -> Self {
        Checkpoints {
            known,
            saved,
            pending: VecDeque::new(),
            asked: 0,
            ahead: ahead.iter().copied().collect(),
            unbounded: false,
            thinning: false,
            rejected_full: 0,
            retry_at: None,
            pause: Exponential::new(INITIAL_BACKOFF, MAX_BACKOFF),
        }
    }

    /// How many saved states a failure may take from the role.
    pub(crate) fn ahead(&self) -> usize {
        self.ahead.len()
    }

    /// No failure sends the role back to before `stable`.
    pub(crate) fn settle(&mut self, stable: u64) {
        while self.ahead.pop_front_if(|position| *position <= stable).is_some() {}
        self.unbounded = false;
        // What lay before it has made room.
        self.retry_at = None;
    }

    /// How many events of the role the cluster knows through its checkpoints or its restart.
    pub(crate) fn known(&self) -> u64 {
        self.known
    }

    /// How many are not stored yet.
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// The position of the newest one that is not stored yet.
    pub(crate) fn last(&self) -> Option<u64> {
        self.pending.back().map(|checkpoint| checkpoint.position)
    }

    /// How many events of the role are saved, or are going to be.
    pub(crate) fn saved_until(&self) -> u64 {
        self.saved
    }

    /// The worker saves its state, which `counts` among those that a failure may take.
    pub(crate) fn push(&mut self, checkpoint: Checkpoint, counts: bool) {
        self.saved = checkpoint.position;
        if counts && self.ahead.back() != Some(&checkpoint.position) {
            self.ahead.push_back(checkpoint.position);
        }
        self.pending.push_back(checkpoint);
    }

    /// Whether the worker is to wait before it saves once more. States that go to the blob store are large: fewer of them may be
    /// under way.
    pub(crate) fn are_full(&self, most: usize) -> bool {
        let saving = self.pending.iter().filter(|checkpoint| checkpoint.is_being_saved()).count();
        self.pending.len() >= most || saving >= MAX_CONCURRENT_SAVES
    }

    /// Whether a checkpoint waits for the cluster or the blob store. Any other pending one waits for a receiver.
    pub(crate) fn are_being_stored(&self) -> bool {
        self.asked > 0 || self.cluster_is_full() || self.pending.iter().any(Checkpoint::is_being_saved)
    }

    /// Whether a pending checkpoint has not been sent to the cluster yet.
    pub(crate) fn has_unsent(&self) -> bool {
        self.asked < self.pending.len()
    }

    /// Drops one unsent checkpoint and returns its position. Like the cluster, it keeps those at multiples of high powers of two.
    pub(crate) fn thin(&mut self) -> Option<u64> {
        let unsent = self.pending.iter().enumerate().skip(self.asked);
        let (at, _) = unsent.min_by_key(|(at, checkpoint)| (checkpoint.border.trailing_zeros(), Reverse(*at)))?;
        let position = self.pending.remove(at)?.position;
        self.ahead.retain(|ahead| *ahead != position);
        Some(position)
    }

    /// Adds a progress report before the unsent checkpoints, unless the cluster is told about that position anyway.
    pub(crate) fn insert_report(&mut self, report: Checkpoint) {
        let told = self.asked.checked_sub(1).map_or(self.known, |last| self.pending[last].position);
        let is_first = self.pending.get(self.asked).is_none_or(|next| report.position < next.position);
        if report.position > told && is_first {
            self.saved = self.saved.max(report.position);
            self.pending.insert(self.asked, report);
        }
    }

    /// The next one to send, if `is_ready` accepts it, and the position that the cluster knows by then.
    pub(crate) fn ask(&mut self, is_ready: impl Fn(&Checkpoint) -> bool) -> Option<(u64, &Checkpoint)> {
        let waits = self.rejected_full > 0 || self.retry_at.is_some() || (self.cluster_is_full() && self.asked > 0);
        if waits {
            return None;
        }
        let after = self.asked.checked_sub(1).map_or(self.known, |last| self.pending[last].position);
        let next = self.pending.get(self.asked).filter(|next| !next.is_being_saved() && is_ready(next))?;
        self.asked += 1;
        Some((after, next))
    }

    /// The blob of this name is whole, or there is none and will be none: then its checkpoint is not stored.
    pub(crate) fn saved(&mut self, name: BlobName, blob: Option<Blob>) {
        let Some(at) = self.pending.iter().position(|it| it.data == Some(Data::Saving(name))) else { return };
        if let Some(blob) = blob {
            self.pending[at].data = Some(Data::Ready(SavedState::Blob(blob)));
        } else {
            let lost = self.pending.remove(at);
            self.ahead.retain(|position| lost.as_ref().is_none_or(|lost| lost.position != *position));
        }
    }

    /// The answer for the one at `position` came; gives the checkpoint if it was stored.
    pub(crate) fn answered(&mut self, position: u64, stored: bool) -> Option<Checkpoint> {
        let at = self.pending.iter().take(self.asked).position(|asked| asked.position == position)?;
        self.asked -= 1;
        if !stored {
            self.ahead.retain(|ahead| *ahead != position);
        }
        let checkpoint = self.pending.remove(at).filter(|_| stored)?;
        self.known = self.known.max(position);
        self.pause.reset();
        self.thinning = false;
        Some(checkpoint)
    }

    /// Whether this rejection is for lack of capacity, or follows from an earlier one that was.
    pub(crate) fn is_capacity_rejection(&self, rejection: &Rejection) -> bool {
        let follows = self.rejected_full > 0 && !rejection.is_stale();
        self.asked > 0 && (follows || matches!(rejection, Rejection::Limit { .. }))
    }

    /// Counts a sent checkpoint that was rejected for lack of capacity.
    pub(crate) fn note_capacity_rejection(&mut self, now: Instant) {
        self.rejected_full += 1;
        self.pause(now);
    }

    /// Once every answer is there, what was turned away waits.
    pub(crate) fn pause(&mut self, now: Instant) {
        if self.rejected_full > 0 && self.rejected_full >= self.asked {
            (self.asked, self.rejected_full) = (0, 0);
            self.retry_at = Some(now + self.pause.advance());
        }
    }

    /// Whether the cluster had no capacity at the last attempt.
    pub(crate) fn cluster_is_full(&self) -> bool {
        self.rejected_full > 0 || self.pause.has_grown()
    }

    /// When it is asked again, if it had no room.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Ends a pause that is over; gives whether one was.
    pub(crate) fn resume(&mut self, now: Instant) -> bool {
        self.retry_at.take_if(|at| *at <= now).is_some()
    }
}

impl Checkpoint {
    fn is_being_saved(&self) -> bool {
        matches!(self.data, Some(Data::Saving(_)))
    }
}

#[cfg(test)]
mod tests {
    use rekindle_protocol::image::RoleId;
    use rekindle_statemachine::ids::{Incarnation, StoreId};
    use rekindle_statemachine::saved::Content;

    use super::*;

    const PEER: RoleId = RoleId(1);

    fn checkpoint(position: u64, sent: u64) -> Checkpoint {
        let sent = [(PEER, sent)].into_iter().collect();
        Checkpoint { position, sent, data: None, border: position, outputs: 0, covers_outputs: false }
    }

    #[test]
    fn one_after_the_other_and_only_when_its_sends_are_held() {
        let mut checkpoints = Checkpoints::new(2, 2, &[]);
        (1..=4).for_each(|number| checkpoints.push(checkpoint(2 + 2 * number, number), true));
        let mut ask =
            |held| checkpoints.ask(|next| next.sent.get(PEER) <= held).map(|(after, next)| (after, next.position));
        assert_eq!([ask(0), ask(3), ask(3), ask(3), ask(3)], [None, Some((2, 4)), Some((4, 6)), Some((6, 8)), None]);
        // Answers may come in any order.
        assert_eq!(checkpoints.answered(6, true).map(|stored| stored.position), Some(6));
        assert_eq!(checkpoints.answered(4, true).map(|stored| stored.position), Some(4));
        assert_eq!(checkpoints.known(), 6);
        assert_eq!(checkpoints.answered(8, false), None);
        assert_eq!(checkpoints.ask(|_| true).map(|(after, next)| (after, next.position)), Some((6, 10)));
        assert_eq!(checkpoints.answered(12, true), None, "received a response without a request");
        assert_eq!((checkpoints.known(), checkpoints.pending()), (6, 1));
    }

    #[test]
    fn what_the_stable_line_has_not_passed_is_counted() {
        let mut checkpoints = Checkpoints::new(6, 6, &[4, 6]);
        checkpoints.push(checkpoint(8, 0), true);
        checkpoints.push(checkpoint(8, 0), true);
        assert_eq!(checkpoints.ahead(), 3);
        checkpoints.settle(6);
        assert_eq!(checkpoints.ahead(), 1);
    }

    #[test]
    fn a_blob_is_whole_before_the_cluster_hears_of_it_and_others_wait_for_it() {
        let name = |number| BlobName { incarnation: Incarnation(1), number, position: 2 * number };
        let mut checkpoints = Checkpoints::new(0, 0, &[]);
        for number in [1, 2] {
            checkpoints.push(Checkpoint { data: Some(Data::Saving(name(number))), ..checkpoint(2 * number, 0) }, true);
        }
        let blob = Blob { store: StoreId(1), name: name(2), bytes: 1, hash: [0; 32], content: Content::File };
        checkpoints.saved(name(2), Some(blob));
        assert_eq!(checkpoints.ask(|_| true), None, "the first one is under way");
        checkpoints.saved(name(1), None);
        let asked = checkpoints.ask(|_| true).and_then(|(_, next)| next.data.clone());
        assert_eq!(asked, Some(Data::Ready(SavedState::Blob(blob))), "the first one failed");
    }
}
