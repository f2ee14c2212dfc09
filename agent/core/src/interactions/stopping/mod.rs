//! Handles the steps and child sessions that are still running when their caller is cancelled, times out or is told to stop.

pub(crate) mod abandonment;
pub(crate) mod compensations;
pub(crate) mod lost_successes;
pub(crate) mod progress;
