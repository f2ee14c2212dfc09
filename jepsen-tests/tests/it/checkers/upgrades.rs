//! Tests of the checkers for upgrades that disrupt workers or clients.

use rekindle_jepsen::checkers::names::Answer;
use rekindle_jepsen::checkers::upgrades::{requests, workers};
use rekindle_jepsen::history::Outcome;
use rekindle_jepsen::outside::{Line, WorkerAction};
use serde_json::Value;

use crate::{accepts, get, operation, rejects};

/// The lines of one role's processes, each given as (start position, number of events).
fn role(processes: &[(u64, usize)]) -> Vec<Line> {
    let line = |incarnation: u64, what| Line {
        at: incarnation,
        session: "s".to_owned(),
        role: "A".to_owned(),
        incarnation,
        pid: 1,
        host: "a1".to_owned(),
        what,
    };
    let sends = || WorkerAction::Send { peer: "B".to_owned(), label: "x".to_owned(), payload: Value::Null };
    let mut lines = Vec::new();
    for (incarnation, (base, events)) in (1..).zip(processes) {
        lines.push(line(incarnation, WorkerAction::Start { base: *base, position: *base, alone: true }));
        lines.extend((0..*events).map(|_| line(incarnation, sends())));
    }
    lines
}

#[test]
fn a_moved_worker_is_accepted_and_a_killed_one_is_rejected() {
    accepts(&workers(&role(&[(0, 24), (24, 10)])));
    // The first process logged its last send, but exited before sending the message.
    accepts(&workers(&role(&[(0, 25), (24, 10)])));
    rejects(&workers(&role(&[(0, 30), (24, 10)])), "resumes after 24 events, but its predecessor had completed 30");
}

#[test]
fn every_request_is_answered() {
    let answered = operation(0, get(), Outcome::Known(Answer::Absent), (1, 2));
    accepts(&requests(std::slice::from_ref(&answered)));
    for outcome in [Outcome::Failed, Outcome::Unknown] {
        rejects(&requests(&[answered.clone(), operation(1, get(), outcome, (3, 4))]), "client 1 got no response");
    }
}
