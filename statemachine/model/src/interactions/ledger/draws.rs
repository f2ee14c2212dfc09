//! Records where a role has called `ctx.uuid()`, and which of those UUIDs get new values after a rollback.
//!
//! An SDK numbers its draws, and reports the first of each *batch*: the draws between two calls, answers or checkpoints.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

/// Beyond this, the middle one is dropped. A restored role repeats only its first draws and its recent ones.
const MAX_RENEWALS: usize = 1024;

/// For each role, the number of a batch.
pub(crate) type Holdings = BTreeMap<RoleId, u64>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Draws {
    /// From each of these numbers on, the values derive from that execution.
    pub renewals: Vec<(u64, String)>,
    /// The role of a fork has yet to draw past its line. Only its SDK can tell the number of that draw.
    pub(super) is_forked: bool,
    /// Those in the journal and the last one before it, in order.
    pub(super) batches: Vec<Batch>,
    /// Those past a line, until the pivot.
    pub displaced: Vec<Batch>,
    /// Those past the line of an open repair, which it could not renew. From feature level 10 on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<Batch>,
    /// The last batch that an effect may hold which has left the ledger without a compensation.
    pub held: u64,
    /// The compensated steps whose UUIDs could not be renewed.
    pub(super) spent: Vec<SpentCall>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SpentCall {
    pub name: String,
    pub digest: u64,
    /// Its key, if it has got no new UUID. A call in that place may pass the old one with other arguments.
    pub place: Option<String>,
    /// The last round that its role had reached. Absent if its UUID may be from any earlier round, and so may outlast that one.
    pub(super) round: Option<u64>,
    /// It was not compensated, but belongs to the original of a fork.
    pub(super) is_forked: bool,
    /// It was given up for a discrepancy that no operator has seen.
    #[serde(default)]
    pub(super) needs_consent: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub number: u64,
    pub position: u64,
    /// The number of messages that the role had sent.
    pub sent: u64,
    /// A member that joins again counts from the start.
    pub joined: u64,
    /// A checkpoint follows at the same position, so a line there leaves it as it is.
    pub is_saved: bool,
}

impl Draws {
    /// In a fork that has yet to draw past its line, the number of the last batch that it is known to borrow.
    pub fn borrowed(&self) -> Option<u64> {
        self.is_forked.then(|| self.batches.last().map_or(0, |batch| batch.number))
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.displaced.is_empty() && self.renewals.is_empty() && self.held == 0
    }

    /// Whether a report adds nothing, as in a replay.
    pub fn knows(&self, batch: &Batch) -> bool {
        if batch.is_saved {
            let last = self.batches[..self.batches.partition_point(|it| it.number <= batch.number)].last();
            return last.is_none_or(|it| it.is_saved || it.position < batch.position);
        }
        let next = self.batches.get(self.batches.partition_point(|it| it.number < batch.number));
        next.is_some_and(|it| it.position <= batch.position && it.joined == batch.joined)
    }

    pub fn note(&mut self, batch: Batch) {
        let is_outdated = |it: &mut Batch| {
            it.number >= batch.number
                || it.joined != batch.joined
                || it.position > batch.position
                || (it.position == batch.position && batch.is_saved)
        };
        while self.batches.pop_if(is_outdated).is_some() {}
        // Of the batches at one position, only the first and the last matter.
        if matches!(self.batches[..], [.., first, _] if first.position == batch.position && !first.is_saved) {
            self.batches.pop();
        }
        self.batches.push(batch);
    }

    pub fn pass_checkpoint(&mut self, position: u64, round: u64) {
        self.batches.drain(..self.batches.partition_point(|it| it.position < position).saturating_sub(1));
        self.spent.retain(|call| call.counts_in(round));
    }

    /// Renews none of the draws that the last cut has displaced.
    pub(super) fn keep_displaced(&mut self) {
        self.displaced.clear();
    }

    pub(super) fn last_displaced(&self, is_earlier: impl Fn(&Batch) -> bool) -> Option<u64> {
        self.displaced[..self.displaced.partition_point(is_earlier)].last().map(|batch| batch.number)
    }

    pub(super) fn renew(&mut self, number: u64, execution: &str) {
        self.renewals.retain(|(from, _)| *from < number);
        if self.renewals.len() >= MAX_RENEWALS {
            self.renewals.remove(MAX_RENEWALS / 2);
        }
        self.renewals.push((number, execution.to_owned()));
    }
}
