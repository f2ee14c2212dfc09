//! The commands, as a user runs them.

mod bad_input;
mod benchmarks;
mod run;
mod start;
mod strategies;
mod streams;
mod test_workers;
