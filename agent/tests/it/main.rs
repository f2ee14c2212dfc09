//! Tests of the agent with a scripted leader. `cli/tests/it/operations/leases.rs` tests what a lease means for workers.

#![allow(clippy::unwrap_used, clippy::missing_panics_doc)]

mod host;
mod leader;
mod link;

/// This test binary doubles as the agents' keeper.
#[test]
#[ignore = "it is the keeper of the other tests"]
fn is_the_keeper() {
    rekindle_keeper::run().expect("a keeper");
}
