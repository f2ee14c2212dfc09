//! Tests of the agent with real worker processes and a scripted leader.

#![allow(clippy::unwrap_used, clippy::missing_panics_doc)]

mod channels;
mod failures;
mod forged;
mod host;
mod leader;
mod link;
mod logs;
mod recoveries;
mod recovery;
mod sessions;
mod standby;

/// This test binary doubles as the agents' keeper.
#[test]
#[ignore = "it is the keeper of the other tests"]
fn is_the_keeper() {
    rekindle_keeper::run().expect("a keeper");
}

#[allow(dead_code, reason = "shared with the unit tests")]
#[path = "../../deployment/core/src/session/testing.rs"]
mod plan;
