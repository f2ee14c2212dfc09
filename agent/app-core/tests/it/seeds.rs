//! The seeds of the randomized tests.

use std::ops::Range;

/// `SEEDS=N` selects the first N seeds, and `SEEDS=A..B` a range.
pub(crate) fn seeds(default: u64) -> Range<u64> {
    let Ok(text) = std::env::var("SEEDS") else { return 0..default };
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    first.parse().expect("a number")..end.parse().expect("a number")
}
