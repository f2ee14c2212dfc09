//! A node that meets damage on its disk says so, and stops.

use super::super::disk::DAMAGE;
use super::{Seen, broken};

pub(crate) const NAME: &str = "damage";

/// What it may take for the news to go through a node.
const TURNS: u32 = 100;

/// A node that has met damage has had another turn.
pub(crate) fn goes_on(at: usize, seen: &mut Seen) {
    seen.damaged += 1;
    if seen.damaged > TURNS {
        broken(NAME, format!("n{} read corrupt data from its disk, but keeps running", at + 1));
    }
}

/// It has ended with these words.
pub(crate) fn ends(at: usize, reason: &str) {
    if !reason.contains(DAMAGE) {
        broken(NAME, format!("n{} read corrupt data from its disk, but exits for another reason: {reason}", at + 1));
    }
}
