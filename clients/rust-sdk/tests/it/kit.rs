//! The test kit, used as a user would.

mod cancellations;
mod crashes;
mod declarations;
mod edits;
mod hedging;
mod joins;
mod mocks;
mod posts;
mod protocols;
mod schedules;
mod trials;

use std::fmt::Debug;

use rekindle_sdk::testing::Test;
use rekindle_sdk::{App, Decode, Error, ErrorKind, RoleFn, Workflow};

/// A test of one workflow without input.
fn solo<O: Decode>(function: impl RoleFn<()>) -> Test<O> {
    Test::new(App::without_protocol("app").max_restarts(1).workflow("main", function), Workflow::new("app.main"), &())
}

#[track_caller]
fn assert_fails(outcome: Result<impl Debug, Error>, kind: ErrorKind, text: &str) {
    let error = outcome.expect_err("the test fails");
    assert!(error.kind() == kind && error.to_string().contains(text), "{error:?}");
}
