//! Tests of the replicated state machine.

mod apps;
mod arguments;
mod compatibility;
mod deployment;
mod fixture;
mod trace;
mod twin;
