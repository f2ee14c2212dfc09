//! Remembers up to where each sequence of events or messages is deleted, so that the next deletion starts there.
//!
//! Range tombstones that all start at zero are nested, and every read pays for each pair of them. Even disjoint ones cost each read
//! time in proportion to their number. So the few records that the stable line passes in a round are deleted one by one.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// By the key of a sequence's index 0: an index below which it has no record. Unknown for sequences from before this process.
#[derive(Debug, Default)]
pub(super) struct Floors(BTreeMap<Vec<u8>, u64>);

impl Floors {
    /// A record is written.
    pub(super) fn written(&mut self, sequence: &[u8], index: u64) {
        if let Some(floor) = self.0.get_mut(sequence) {
            *floor = index.min(*floor);
        }
    }

    /// All records up to `last` are to be deleted. Returns the indices that may still have one.
    pub(super) fn raise(&mut self, sequence: Vec<u8>, last: u64) -> RangeInclusive<u64> {
        let floor = self.0.entry(sequence).or_default();
        std::mem::replace(floor, last.saturating_add(1).max(*floor))..=last
    }

    /// The sequences whose keys lie in this range are gone.
    pub(super) fn remove(&mut self, from: &[u8], to: &[u8]) {
        self.0.extract_if(from.to_vec()..to.to_vec(), |_, _| true).for_each(drop);
    }
}
