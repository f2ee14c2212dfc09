//! Marks a thread as part of a deterministic test simulation, and holds its seeded random number generator.

use std::cell::RefCell;

use rand::SeedableRng;
use rand::rngs::SmallRng;

thread_local! {
    pub(crate) static SEEDED_RNG: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Marks this thread as simulated: Raft's random numbers derive from `seed`, and work that a node would offload to
/// other threads runs inline.
pub fn seed_thread(seed: u64) {
    SEEDED_RNG.set(Some(SmallRng::seed_from_u64(seed)));
}

/// Whether this thread is simulated.
pub(crate) fn is_simulated() -> bool {
    SEEDED_RNG.with_borrow(Option::is_some)
}
