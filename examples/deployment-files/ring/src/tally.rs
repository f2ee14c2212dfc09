//! The token, which carries the ring's results so far.

use serde::{Deserialize, Serialize};

use crate::primes;

/// Statistics of the primes below `next`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// The ring examines the numbers below this.
    pub(crate) numbers: usize,
    /// The length of a segment.
    segment: usize,
    /// The first number that has not been examined.
    next: usize,
    /// Primes found.
    pub(crate) primes: usize,
    /// The largest of them; 0 if there is none.
    largest: usize,
    /// The widest gap between consecutive primes.
    widest_gap: usize,
    /// The prime after which that gap comes.
    gap_after: usize,
}

impl Tally {
    /// An empty tally for the numbers below `numbers`, which are examined in `segments` segments.
    pub(crate) fn new(numbers: usize, segments: usize) -> Self {
        let segment = numbers.div_ceil(segments).max(1);
        Self { numbers, segment, next: 0, primes: 0, largest: 0, widest_gap: 0, gap_after: 0 }
    }

    /// Whether all numbers have been examined.
    pub(crate) fn is_complete(&self) -> bool {
        self.next >= self.numbers
    }

    /// Examines the next segment, if there is one.
    pub(crate) fn add_segment(&mut self) {
        let end = self.numbers.min(self.next + self.segment);
        for prime in primes::between(self.next, end) {
            let gap = prime - self.largest;
            if self.primes > 0 && gap > self.widest_gap {
                (self.widest_gap, self.gap_after) = (gap, self.largest);
            }
            self.primes += 1;
            self.largest = prime;
        }
        self.next = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(numbers: usize, segments: usize) -> Tally {
        let mut tally = Tally::new(numbers, segments);
        for _ in 0..segments {
            tally.add_segment();
        }
        assert!(tally.is_complete());
        Tally { segment: 0, ..tally }
    }

    #[test]
    fn does_not_depend_on_the_segments() {
        let one = whole(1000, 1);
        assert_eq!((one.primes, one.largest, one.widest_gap, one.gap_after), (168, 997, 20, 887));
        for segments in [2, 7, 100, 999, 5000] {
            assert_eq!(whole(1000, segments), one, "{segments} segments");
        }
    }

    #[test]
    fn completes_for_a_range_without_primes() {
        for numbers in 0..3 {
            assert_eq!(whole(numbers, 5).primes, 0, "below {numbers}");
        }
    }
}
