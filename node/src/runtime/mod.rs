//! The process that a node runs in: clock, threads, exit statuses, and hooks for the simulation.

pub mod clock;
pub(crate) mod exit;
pub mod mutants;
pub(crate) mod priority;
pub(crate) mod simulation;
pub(crate) mod threads;
