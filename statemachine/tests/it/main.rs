//! Tests of the replicated state machine.

mod arguments;
mod compatibility;
mod fixture;
mod legacy;
mod rules;
mod trace;
mod twin;
