//! Commands that need no running cluster.

mod bad_input;
mod benchmarks;
mod run;
mod strategies;
mod streams;
mod test_workers;
