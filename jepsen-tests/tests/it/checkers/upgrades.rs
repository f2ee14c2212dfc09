//! Tests of the checkers for upgrades that disrupt workers or clients.

use rekindle_jepsen::checkers::names::Answer;
use rekindle_jepsen::checkers::upgrades::{requests, workers};
use rekindle_jepsen::history::Outcome;
use rekindle_jepsen::outside::WorkerAction;

use crate::{accepts, begins, get, line, operation, rejects};

#[test]
fn a_moved_role_is_accepted_and_a_killed_one_is_rejected() {
    accepts(&workers(&[line(1, 1, begins(0)), line(2, 1, WorkerAction::End), line(3, 2, begins(24))]));
    rejects(
        &workers(&[line(1, 1, begins(0)), line(3, 2, begins(24))]),
        "run 1 of role `A` of session `s`, on a1, was killed",
    );
}

#[test]
fn every_request_is_answered() {
    let answered = operation(0, get(), Outcome::Known(Answer::Absent), (1, 2));
    accepts(&requests(std::slice::from_ref(&answered)));
    for outcome in [Outcome::Failed, Outcome::Unknown] {
        rejects(&requests(&[answered.clone(), operation(1, get(), outcome, (3, 4))]), "client 1 got no response");
    }
}
