//! The size of randomized tests.

use std::env;
use std::ops::Range;

/// Returns `slow` under `make test-slow`, which sets `REKINDLE_TIER=slow`, and `fast` otherwise.
pub fn by_tier<T>(fast: T, slow: T) -> T {
    match env::var("REKINDLE_TIER").as_deref() {
        Ok("slow") => slow,
        Ok("fast") | Err(_) => fast,
        Ok(other) => panic!("REKINDLE_TIER is `{other}`; expected `fast` or `slow`"),
    }
}

/// The seeds of a test, given their number in each tier.
///
/// `REKINDLE_SEED=N` selects one seed instead, `REKINDLE_SEEDS=N` the first N, and `REKINDLE_SEEDS=A..B` a range.
pub fn seeds(fast: u64, slow: u64) -> Range<u64> {
    let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("`{text}` is not a seed"));
    if let Ok(seed) = env::var("REKINDLE_SEED") {
        return number(&seed)..number(&seed) + 1;
    }
    let Ok(text) = env::var("REKINDLE_SEEDS") else { return 0..by_tier(fast, slow) };
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    number(first)..number(end)
}
