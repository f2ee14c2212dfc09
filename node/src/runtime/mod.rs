//! The process that a node runs in: clock, threads, exit statuses, and hooks for the simulation.

pub mod clock;
pub(crate) mod exit;
pub(crate) mod memory;
pub mod mutants;
pub(crate) mod priority;
pub(crate) mod simulation;
pub(crate) mod threads;
pub(crate) mod ticks;

use std::sync::{Mutex, MutexGuard, PoisonError};

use rekindle_os::load::Load;

/// The load of this host. A simulated node has none, so that runs are repeatable.
pub(crate) fn load() -> Load {
    if simulation::is_simulated() { Load::default() } else { Load::current() }
}

/// Locks a mutex, even if a thread has panicked while it held it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
