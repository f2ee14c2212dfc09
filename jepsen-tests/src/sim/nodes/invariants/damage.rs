//! A node that meets damage on its disk says so, and stops.

use super::super::disk::CORRUPTION_ERROR;
use super::{NodeObservations, broken};

pub(crate) const NAME: &str = "damage";

/// Turns that a node may take to react to corruption.
const MAX_DETECTION_TURNS: u32 = 100;

/// A node that has met damage has had another turn.
pub(crate) fn goes_on(at: usize, seen: &mut NodeObservations) {
    seen.damaged += 1;
    if seen.damaged > MAX_DETECTION_TURNS {
        broken(NAME, format!("n{} read corrupt data from its disk, but keeps running", at + 1));
    }
}

/// It has ended with these words.
pub(crate) fn ends(at: usize, reason: &str) {
    if !reason.contains(CORRUPTION_ERROR) {
        broken(NAME, format!("n{} read corrupt data from its disk, but exits for another reason: {reason}", at + 1));
    }
}
