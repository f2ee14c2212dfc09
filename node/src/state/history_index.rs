//! Narrows a search of the finished sessions to the few summaries that are worth reading from disk.
//!
//! Each session has a Bloom filter of its status, app, labels and id, which takes 32 bytes with its key. The index is derived and never
//! stored: it follows the writes to the history, and searches add the records that came with a snapshot.
//!
//! Invariant: every summary whose generation is at least `floor` has an entry. An entry may outlive its summary.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rekindle_proto::convert::apps as convert;
use rekindle_proto::v1;
use rekindle_statemachine::apps::summary::Summary;
use rekindle_statemachine::ids::Generation;

/// Number of consecutive generations per block.
const GENERATIONS_PER_BLOCK: u64 = 1 << 12;
/// Maximum number of entries that a search visits per lock acquisition, because the lock blocks apply.
const MAX_VISITED: usize = 8_192;

/// The Bloom filter of a session, or the bits that a search requires.
#[derive(Clone, Copy, Default)]
pub(crate) struct Signature {
    /// One bit per status. A search matches any of its set bits, or every status if none is set.
    status: u16,
    /// Three bits for the app and for each label.
    terms: u64,
    /// One bit for each trigram of the id.
    trigrams: [u16; 7],
}

impl Signature {
    fn of(summary: &Summary) -> Self {
        Signature::new([convert::status(summary.status)], &summary.app, &summary.labels, &summary.id.0)
    }

    pub(crate) fn wanted(request: &v1::AppListRequest) -> Self {
        Signature::new(request.status(), &request.app, &request.labels, &request.search)
    }

    fn new<'a>(
        statuses: impl IntoIterator<Item = v1::AppStatus>,
        app: &str,
        labels: impl IntoIterator<Item = (&'a String, &'a String)>,
        id: &str,
    ) -> Self {
        let mut signature = Signature::default();
        for status in statuses {
            signature.status |= 1 << (status as u32 % u16::BITS);
        }
        for term in labels.into_iter().map(hash).chain((!app.is_empty()).then(|| hash(app))) {
            signature.terms |= 1 << (term % 64) | 1 << ((term >> 6) % 64) | 1 << ((term >> 12) % 64);
        }
        for trigram in id.as_bytes().windows(3) {
            let number = trigram.iter().fold(0, |number, byte| number << 8 | u32::from(byte.to_ascii_lowercase()));
            let bit = (number.wrapping_mul(0x9e37_79b1) >> 16) as usize;
            signature.trigrams[bit / 16 % signature.trigrams.len()] |= 1 << (bit % 16);
        }
        signature
    }

    fn may_match(&self, wanted: &Signature) -> bool {
        (wanted.status == 0 || self.status & wanted.status != 0)
            && self.terms & wanted.terms == wanted.terms
            && self.trigrams.iter().zip(wanted.trigrams).all(|(has, needs)| has & needs == needs)
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[derive(Default)]
pub(crate) struct HistoryIndex(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    /// The entries of each block, sorted by generation.
    blocks: BTreeMap<u64, Vec<(Generation, Signature)>>,
    floor: u64,
}

/// Sessions that may match, newest first, and the generation at which the search continues.
pub(crate) struct Candidates {
    pub(crate) sessions: Vec<Generation>,
    pub(crate) next: Option<Generation>,
}

impl Entries {
    fn insert(&mut self, summary: &Summary) {
        let block = self.blocks.entry(summary.generation.0 / GENERATIONS_PER_BLOCK).or_default();
        if let Err(at) = block.binary_search_by_key(&summary.generation, |(generation, _)| *generation) {
            if block.len() == block.capacity() {
                // Doubling would waste a third of the memory.
                block.reserve_exact(1 + block.len() / 8);
            }
            block.insert(at, (summary.generation, Signature::of(summary)));
        }
    }
}

impl HistoryIndex {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn insert(&self, summary: &Summary) {
        self.lock().insert(summary);
    }

    pub(super) fn remove(&self, session: Generation) {
        let (blocks, key) = (&mut self.lock().blocks, session.0 / GENERATIONS_PER_BLOCK);
        let Some(block) = blocks.get_mut(&key) else { return };
        if let Ok(at) = block.binary_search_by_key(&session, |(generation, _)| *generation) {
            block.remove(at);
        }
        if block.is_empty() {
            blocks.remove(&key);
        }
    }

    /// Raises the floor above `entry` after a snapshot was installed, because the snapshot's records are not indexed.
    pub(super) fn forget_up_to(&self, entry: u64) {
        self.lock().floor = entry.saturating_add(1);
    }

    /// The next candidates from `newest` downwards; `None` if the index does not reach that far.
    pub(crate) fn candidates(&self, newest: Generation, wanted: &Signature) -> Option<Candidates> {
        let entries = self.lock();
        if newest.0 < entries.floor {
            return None;
        }
        let all =
            entries.blocks.range(..=newest.0 / GENERATIONS_PER_BLOCK).rev().flat_map(|(_, block)| block.iter().rev());
        let mut covered = all.skip_while(|(it, _)| *it > newest).take_while(|(it, _)| it.0 >= entries.floor);
        let matching = covered.by_ref().take(MAX_VISITED).filter(|(_, signature)| signature.may_match(wanted));
        let sessions = matching.map(|(generation, _)| *generation).collect();
        let next = covered.next().map(|(generation, _)| *generation).or(entries.floor.checked_sub(1).map(Generation));
        Some(Candidates { sessions, next })
    }

    /// Indexes the summaries that a disk scan read from `newest` downwards, if it began just below the floor, and
    /// lowers the floor. An empty `summaries` means that the scan reached the oldest record.
    pub(crate) fn extend(&self, newest: Generation, summaries: &[Summary]) {
        let mut entries = self.lock();
        if entries.floor.checked_sub(1) == Some(newest.0) {
            for summary in summaries {
                entries.insert(summary);
            }
            entries.floor = summaries.last().map_or(0, |oldest| oldest.generation.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use rekindle_statemachine::apps::summary::Status;
    use rekindle_statemachine::ids::{EntryTime, SessionId};

    use super::*;

    const SESSIONS: u64 = 100_000;

    fn summary(number: u64) -> Summary {
        Summary {
            id: SessionId(format!("Order-{number}")),
            generation: Generation(number),
            app: if number == 500 { "rare" } else { "shop" }.to_owned(),
            revision: 1,
            status: if number == 77 { Status::Failed } else { Status::Completed },
            reason: String::new(),
            started: EntryTime(number),
            finished: None,
            labels: [("customer".to_owned(), number.to_string())].into(),
            agent: None,
            extension: <_>::default(),
        }
    }

    fn search(index: &HistoryIndex, request: &v1::AppListRequest) -> Vec<u64> {
        let (mut found, mut next) = (Vec::new(), Some(Generation(u64::MAX)));
        while let Some(candidates) = next.and_then(|from| index.candidates(from, &Signature::wanted(request))) {
            found.extend(candidates.sessions.iter().map(|generation| generation.0));
            next = candidates.next;
        }
        found
    }

    #[test]
    fn a_rare_filter_reads_few_summaries_and_misses_none() {
        let (index, all) = (HistoryIndex::default(), v1::AppListRequest::default);
        (1..=SESSIONS).for_each(|number| index.insert(&summary(number)));
        assert_eq!(search(&index, &all()), (1..=SESSIONS).rev().collect::<Vec<_>>());
        for (request, expected) in [
            (v1::AppListRequest { status: vec![v1::AppStatus::Failed.into()], ..all() }, 77),
            (v1::AppListRequest { app: "rare".to_owned(), ..all() }, 500),
            (v1::AppListRequest { labels: [("customer".to_owned(), "4711".to_owned())].into(), ..all() }, 4711),
            (v1::AppListRequest { search: "order-31415".to_owned(), ..all() }, 31_415),
        ] {
            let found = search(&index, &request);
            assert!(found.contains(&expected) && found.len() < 1_000, "{request:?}: {} candidates", found.len());
            index.remove(Generation(expected));
            assert!(!search(&index, &request).contains(&expected));
        }
        assert_eq!(size_of::<(Generation, Signature)>(), 32);
    }

    #[test]
    fn records_of_a_snapshot_are_added_without_a_gap() {
        let (index, all) = (HistoryIndex::default(), v1::AppListRequest::default());
        index.forget_up_to(10);
        index.insert(&summary(12));
        index.insert(&summary(3));
        index.extend(Generation(5), &[summary(4)]);
        assert_eq!(search(&index, &all), [12]);
        index.extend(Generation(10), &[summary(9), summary(6)]);
        index.extend(Generation(5), &[summary(4), summary(3)]);
        assert!(index.candidates(Generation(2), &Signature::default()).is_none());
        index.extend(Generation(2), &[]);
        assert_eq!(search(&index, &all), [12, 9, 6, 4, 3]);
        assert!(index.candidates(Generation(2), &Signature::default()).is_some());
    }
}
