//! Flow control of application sessions and their steps. `REKINDLE_SEEDS=N` runs more seeds; a failure names its seed.

mod batches;
mod clock;
pub(crate) mod cluster;
mod imports;
mod inheritance;
mod leases;
mod limits;
mod revisions;
mod sessions;
mod several_limits;
mod shown_steps;
