//! Every checker must reject bad histories, and every run must be determined by its seed.

mod checkers;
mod costs;
mod cuts;
mod netns;
mod nodes;
mod relay;
mod schedule;
mod sim;

use rekindle_jepsen::checkers::CheckResult;
use rekindle_jepsen::checkers::names::{Answer, Call};
use rekindle_jepsen::history::{Operation, Outcome};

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
