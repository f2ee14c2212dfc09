//! Marks a thread as simulated, and holds its seeded random number generator.

use std::cell::RefCell;

use rand::SeedableRng;
use rand::rngs::SmallRng;

thread_local! {
    pub(crate) static SEEDED_RNG: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// From now on this thread is that of a simulation: every random number that the consensus draws on it follows from
/// `seed`, and what a node would leave to other threads is done on this one, at once.
pub fn seed_thread(seed: u64) {
    SEEDED_RNG.set(Some(SmallRng::seed_from_u64(seed)));
}

/// Whether this thread is that of a simulation.
pub(crate) fn is_simulated() -> bool {
    SEEDED_RNG.with_borrow(Option::is_some)
}
