//! Tests of the checker for sessions that lost a message, duplicated one, or had a different result.

use rekindle_jepsen::checkers::CheckResult;
use rekindle_jepsen::checkers::sessions::Reference;
use rekindle_jepsen::outside::{Line, WorkerAction};
use serde_json::json;

use crate::{accepts, begins, line, rejects};

fn sends(payload: u64) -> WorkerAction {
    WorkerAction::Send { peer: "B".to_owned(), label: "x".to_owned(), payload: json!(payload) }
}

fn receives(payload: u64) -> WorkerAction {
    WorkerAction::Receive { peer: "A".to_owned(), label: "x".to_owned(), payload: json!(payload) }
}

fn finishes(result: u64) -> WorkerAction {
    WorkerAction::Finish { result: json!(result) }
}

/// A session in which A sends 1, 2 and 3, and B has these runs.
fn session(runs: &[&[WorkerAction]]) -> Vec<Line> {
    let mut lines = [begins(0), sends(1), sends(2), sends(3), finishes(3)].map(|what| line(1, 1, what)).to_vec();
    for (run, actions) in (1..).zip(runs) {
        lines.extend(actions.iter().map(|what| Line { role: "B".to_owned(), ..line(run, run, what.clone()) }));
    }
    lines
}

fn whole() -> [WorkerAction; 5] {
    [begins(0), receives(1), receives(2), receives(3), finishes(6)]
}

fn judge(runs: &[&[WorkerAction]]) -> CheckResult {
    Reference::read(&session(&[&whole()])).expect("consistent").check("s", &session(runs), true)
}

#[test]
fn a_recovered_run_that_matches_the_reference_is_accepted() {
    accepts(&judge(&[&whole()[..3], &[begins(1), receives(2), receives(3), finishes(6)]]));
    // The session completes while a finished role replays for its peer.
    accepts(&judge(&[&whole(), &whole()[..2]]));
}

#[test]
fn a_checkpoint_that_no_run_has_reached_is_rejected() {
    let found = judge(&[&whole()[..2], &[begins(2), receives(3), finishes(6)]]);
    rejects(&found, "resumes after 2 events, but earlier runs completed 1");
}

#[test]
fn a_lost_message_is_rejected() {
    rejects(&judge(&[&[begins(0), receives(1), receives(3), finishes(4)]]), "role `B`: event 1 of run 1");
}

#[test]
fn a_message_delivered_twice_is_rejected() {
    let twice = [begins(0), receives(1), receives(2), receives(2), receives(3), finishes(6)];
    rejects(&judge(&[&twice]), "event 2 of run 1");
    // A later run does not excuse it.
    rejects(&judge(&[&twice[..4], &whole()]), "event 2 of run 1");
}

#[test]
fn a_different_result_is_rejected() {
    rejects(&judge(&[&[begins(0), receives(1), receives(2), receives(3), finishes(7)]]), "Number(7)");
}

#[test]
fn a_role_that_never_finished_or_never_ran_is_rejected() {
    rejects(&judge(&[&whole()[..4], &[begins(3)]]), "has not finished, and stopped after 3 events");
    rejects(&judge(&[]), "has not finished, and stopped after 0 events");
}

#[test]
fn a_reference_that_has_lost_a_message_is_rejected() {
    let read = Reference::read(&session(&[&[begins(0), receives(1), receives(3), finishes(4)]]));
    assert_eq!(read.err().as_deref(), Some("`B` has not received what `A` has sent"));
}
