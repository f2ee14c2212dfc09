//! Every checker must reject bad histories, and every run must be determined by its seed.

mod checkers;
mod cuts;
mod netns;
mod nodes;
mod outside;
mod schedule;

use rekindle_jepsen::checkers::CheckResult;
use rekindle_jepsen::checkers::names::{Answer, Call};
use rekindle_jepsen::history::{Operation, Outcome};
use rekindle_jepsen::outside::{Line, WorkerAction};

/// An operation on a name, from `invoked` to `returned`.
fn operation(client: u32, call: Call, outcome: Outcome<Answer>, span: (u64, u64)) -> Operation<Call, Answer> {
    Operation { client, call, outcome, invoked: span.0, returned: span.1, index: None }
}

fn start(variant: u8) -> Call {
    Call::Start { name: "n".to_owned(), variant }
}

fn cancel() -> Call {
    Call::Cancel { name: "n".to_owned() }
}

fn get() -> Call {
    Call::Get { name: "n".to_owned() }
}

/// A line in the event log of role `A`.
fn line(at: u64, run: u64, what: WorkerAction) -> Line {
    Line { at, session: "s".to_owned(), role: "A".to_owned(), run, pid: 10, host: "a1".to_owned(), what }
}

fn begins(base: u64) -> WorkerAction {
    WorkerAction::Start { base, alone: true, recovery: None }
}

/// Asserts a violation with a finding that contains `words`.
#[track_caller]
fn rejects(judgement: &CheckResult, words: &str) {
    match judgement {
        CheckResult::Violated(findings) => {
            assert!(findings.iter().any(|finding| finding.contains(words)), "{words:?} is not in {findings:#?}");
        }
        other => panic!("not rejected: {other:?}"),
    }
}

#[track_caller]
fn accepts(judgement: &CheckResult) {
    assert!(matches!(judgement, CheckResult::Holds { .. }), "{judgement:?}");
}
