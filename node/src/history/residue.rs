//! Tracks the key ranges in which this node's files may still hold values of deleted or erased sessions. An erasure rewrites only those
//! files.
//!
//! Deleted sessions count too, because an erasure covers an id's earlier runs and the relatives that have expired.
//!
//! Invariant: a range is stored no later than its deletion, and is dropped only by a scrub that began after both.

use std::io;

use rekindle_model::ids::Generation;
use rekindle_model::session::offloaded::RecordId;
use rekindle_proto::payload::Format;
use rekindle_state::history::{details_key, record_key, summary_key};

use super::{HistoryStore, Progress};
use crate::state::history_buffer::{KeyRange, TABLE, on_disk, op};
use crate::storage::{Disk, Durability, Op, Span, corrupt};

const RESIDUE: Format = Format::disk("history's residue", 1);
const RESIDUE_KEY: &[u8] = &[u8::MAX, 6];
/// Beyond this number, the closest ranges are joined.
const MAX_RANGES: usize = 256;

#[derive(Default)]
pub(super) struct Residue {
    /// The ranges that a scrub has begun with.
    scrubbing: Vec<KeyRange>,
    later: Vec<KeyRange>,
}

impl Residue {
    pub(super) fn load(disk: &dyn Disk) -> io::Result<Self> {
        let stored = disk.get(TABLE, &on_disk(RESIDUE_KEY))?;
        let later = stored.map(|bytes| RESIDUE.decode(&bytes).map_err(corrupt)).transpose()?;
        Ok(Residue { scrubbing: Vec::new(), later: later.unwrap_or_default() })
    }

    /// Adds ranges, and returns the write that stores them, unless they are covered already.
    pub(super) fn add(&mut self, ranges: Vec<KeyRange>) -> Option<Op> {
        if ranges.is_empty() {
            return None;
        }
        let later = joined([self.later.clone(), ranges].concat());
        (std::mem::replace(&mut self.later, later) != self.later).then(|| self.put())
    }

    fn put(&self) -> Op {
        put(&joined([&self.scrubbing[..], &self.later].concat()))
    }
}

fn put(ranges: &[KeyRange]) -> Op {
    op(RESIDUE_KEY, Some(RESIDUE.encode(&ranges).into()))
}

pub(super) fn everything() -> Vec<KeyRange> {
    vec![(Vec::new(), vec![u8::MAX; 2])]
}

/// The write that makes the first erasure on a new disk rewrite all of its history.
pub(crate) fn unknown() -> Op {
    put(&everything())
}

pub(super) fn of_key(key: &[u8]) -> KeyRange {
    (key.to_vec(), [key, &[0]].concat())
}

/// The ranges with a session's summary, its details and outputs, and its records.
pub(super) fn of_session(session: Generation) -> [KeyRange; 3] {
    let first_record = |session| {
        let mut id = RecordId::default();
        id.session = session;
        record_key(&id)
    };
    let next = Generation(session.0.saturating_add(1));
    [
        of_key(&summary_key(session)),
        (details_key(session), details_key(next)),
        (first_record(session), first_record(next)),
    ]
}

/// At most [`MAX_RANGES`] sorted, disjoint ranges that cover `ranges`.
fn joined(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    let shared = |left: &[u8], right: &[u8]| left.iter().zip(right).take_while(|(left, right)| left == right).count();
    ranges.sort();
    // Two ranges are joined if the keys between them share a prefix of this length.
    let mut closeness = ranges.iter().map(|(from, _)| from.len()).max().unwrap_or(0) + 1;
    loop {
        ranges.dedup_by(|(from, to), (_, end)| {
            let is_close = from <= end || shared(from, end) >= closeness;
            if is_close && to > end {
                std::mem::swap(end, to);
            }
            is_close
        });
        if ranges.len() <= MAX_RANGES {
            return ranges;
        }
        closeness -= 1;
    }
}

impl HistoryStore {
    pub(super) async fn add_residue(&self, progress: &mut Progress, ranges: Vec<KeyRange>) -> io::Result<()> {
        let Some(put) = progress.residue.add(ranges) else { return Ok(()) };
        self.writer.write(vec![put], Durability::Buffered).await
    }

    /// For a disk that an earlier release may have written, which notes no deletions.
    pub(crate) async fn assume_residue_everywhere(&self) -> io::Result<()> {
        self.add_residue(&mut *self.progress.lock().await, everything()).await
    }

    pub(crate) async fn has_residue(&self) -> bool {
        let residue = &self.progress.lock().await.residue;
        !(residue.later.is_empty() && residue.scrubbing.is_empty())
    }

    /// The ranges to rewrite. Those that are added from now on outlast [`HistoryStore::finish_scrub`].
    pub(crate) async fn begin_scrub(&self) -> Vec<Span> {
        let residue = &mut self.progress.lock().await.residue;
        residue.scrubbing =
            joined([std::mem::take(&mut residue.scrubbing), std::mem::take(&mut residue.later)].concat());
        residue.scrubbing.iter().map(|(from, to)| Span { table: TABLE, from: on_disk(from), to: on_disk(to) }).collect()
    }

    pub(crate) async fn finish_scrub(&self) -> io::Result<()> {
        let mut progress = self.progress.lock().await;
        progress.residue.scrubbing.clear();
        self.writer.write(vec![progress.residue.put()], Durability::Buffered).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::history_buffer::covers;

    #[test]
    fn any_number_of_sessions_is_covered_by_few_ranges_that_spare_distant_ones() {
        let sessions = || (0..5_000).map(|number| Generation(number * 37));
        let mut residue = Residue::default();
        for batch in sessions().collect::<Vec<_>>().chunks(100) {
            residue.add(batch.iter().copied().flat_map(of_session).collect());
        }
        assert!(residue.later.len() <= MAX_RANGES);
        assert!(sessions().flat_map(of_session).all(|(from, _)| covers(&residue.later, &from)));
        assert!(!of_session(Generation(1 << 20)).iter().any(|(from, _)| covers(&residue.later, from)));
        assert_eq!(residue.add(of_session(Generation(37)).into()), None);
    }
}
