//! A node that reads corrupt data reports it and stops.

use super::super::disk::CORRUPTION_ERROR;
use super::{NodeObservations, broken};

pub(crate) const NAME: &str = "damage";

/// Turns that a node may take to react to corruption.
const MAX_DETECTION_TURNS: u32 = 100;

/// Called when a node has taken another turn after reading corrupt data.
pub(crate) fn goes_on(at: usize, seen: &mut NodeObservations) {
    seen.damaged += 1;
    if seen.damaged > MAX_DETECTION_TURNS {
        broken(NAME, format!("n{} read corrupt data from its disk, but keeps running", at + 1));
    }
}

/// Checks the node's exit reason.
pub(crate) fn ends(at: usize, reason: &str) {
    if !reason.contains(CORRUPTION_ERROR) {
        broken(NAME, format!("n{} read corrupt data from its disk, but exits for another reason: {reason}", at + 1));
    }
}
