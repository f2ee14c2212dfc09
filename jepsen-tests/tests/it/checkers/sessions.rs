//! Tests of the checker for sessions that lost a message, duplicated one, or had a different result.

use std::collections::BTreeMap;

use rekindle_jepsen::checkers::CheckResult;
use rekindle_jepsen::checkers::sessions::{Event, ObservedSession, check, standing};
use rekindle_jepsen::outside::{Line, WorkerAction};
use serde_json::json;

use crate::{accepts, rejects};

fn line(role: &str, incarnation: u64, what: WorkerAction) -> Line {
    Line {
        at: incarnation,
        session: "s".to_owned(),
        role: role.to_owned(),
        incarnation,
        pid: u32::try_from(incarnation).expect("small"),
        host: "a1".to_owned(),
        what,
    }
}

fn begins(base: u64) -> WorkerAction {
    WorkerAction::Start { base, position: base, alone: true }
}

fn sends(payload: u64) -> WorkerAction {
    WorkerAction::Send { peer: "B".to_owned(), label: "x".to_owned(), payload: json!(payload) }
}

fn receives(payload: u64) -> WorkerAction {
    WorkerAction::Receive { peer: "A".to_owned(), label: "x".to_owned(), payload: json!(payload) }
}

fn finishes(result: u64) -> WorkerAction {
    WorkerAction::Finish { result: json!(result) }
}

/// A failure-free run: A sends 1, 2, 3 to B, which adds them up.
fn calm() -> Vec<Line> {
    let first = [begins(0), sends(1), sends(2), sends(3), finishes(3)].map(|what| line("A", 1, what));
    let second = [
        begins(0),
        WorkerAction::Ask,
        receives(1),
        WorkerAction::Ask,
        receives(2),
        WorkerAction::Ask,
        receives(3),
        finishes(6),
    ]
    .map(|what| line("B", 1, what));
    first.into_iter().chain(second).collect()
}

/// Checks the failure-free run with different lines for B.
fn with_second(second: Vec<(u64, WorkerAction)>) -> CheckResult {
    let first = calm().into_iter().filter(|line| line.role == "A");
    let lines = first.chain(second.into_iter().map(|(incarnation, what)| line("B", incarnation, what))).collect();
    let seen = ObservedSession { session: "s".to_owned(), completed: true, lines };
    check(&[(seen, expected())])
}

fn expected() -> BTreeMap<String, rekindle_jepsen::checkers::sessions::SurvivingHistory> {
    let (calm, broken) = standing(&calm());
    assert_eq!(broken, Vec::<String>::new());
    calm
}

#[test]
fn a_recovered_run_that_matches_the_reference_is_accepted() {
    accepts(&with_second(vec![
        (1, begins(0)),
        (1, WorkerAction::Ask),
        (1, receives(1)),
        (1, WorkerAction::Ask),
        (1, receives(2)),
        (2, begins(1)),
        (2, WorkerAction::Ask),
        (2, receives(2)),
        (2, WorkerAction::Ask),
        (2, receives(3)),
        (2, finishes(6)),
    ]));
}

#[test]
fn an_unlogged_receive_is_accepted_only_if_requested() {
    // The process died after receiving a message but before logging it. Its successor resumes after two events.
    let lines = vec![
        (1, begins(0)),
        (1, WorkerAction::Ask),
        (1, receives(1)),
        (1, WorkerAction::Ask),
        (2, begins(2)),
        (2, WorkerAction::Ask),
        (2, receives(3)),
        (2, finishes(6)),
    ];
    accepts(&with_second(lines.clone()));
    // Without the request, the receive cannot have happened.
    let unasked = lines.into_iter().enumerate().filter(|(place, _)| *place != 3).map(|(_, line)| line).collect();
    rejects(&with_second(unasked), "resumes after 2 events, but earlier incarnations completed 1");
}

#[test]
fn a_lost_message_is_rejected() {
    let lines = vec![
        (1, begins(0)),
        (1, WorkerAction::Ask),
        (1, receives(1)),
        (1, WorkerAction::Ask),
        (1, receives(3)),
        (1, finishes(4)),
    ];
    let found = with_second(lines);
    rejects(&found, "event 1 of role `B`");
    rejects(&found, "3 messages sent, 2 received");
    rejects(&found, "has the result");
}

#[test]
fn a_message_delivered_twice_is_rejected() {
    let lines =
        vec![(1, begins(0)), (1, receives(1)), (1, receives(2)), (1, receives(2)), (1, receives(3)), (1, finishes(6))];
    rejects(&with_second(lines), "3 messages sent, 4 received");
}

#[test]
fn a_different_result_is_rejected() {
    let lines = vec![(1, begins(0)), (1, receives(1)), (1, receives(2)), (1, receives(3)), (1, finishes(7))];
    rejects(&with_second(lines), "has the result Some(Number(7))");
}

#[test]
fn a_role_that_never_finished_is_rejected() {
    let lines = vec![(1, begins(0)), (1, receives(1)), (1, receives(2)), (1, receives(3)), (2, begins(3))];
    rejects(&with_second(lines), "has the result None");
}

#[test]
fn a_role_that_never_ran_is_rejected() {
    rejects(&with_second(Vec::new()), "role `B` completed 0 events");
}

#[test]
fn undone_events_do_not_survive() {
    let (roles, broken) = standing(&[
        line("A", 1, begins(0)),
        line("A", 1, sends(1)),
        line("A", 1, sends(2)),
        line("A", 2, begins(1)),
        line("A", 2, sends(9)),
    ]);
    assert_eq!(broken, Vec::<String>::new());
    let payloads: Vec<_> = roles["A"]
        .events
        .iter()
        .map(|event| match event {
            Event::Send { payload, .. } => payload.clone(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(payloads, [json!(1), json!(9)]);
}
