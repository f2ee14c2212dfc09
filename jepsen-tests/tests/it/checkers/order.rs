//! Tests of the checker that compares replies with the log's order.

use rekindle_jepsen::checkers::CheckResult;
use rekindle_jepsen::checkers::names::{Answer, Call, Names};
use rekindle_jepsen::checkers::order::check;
use rekindle_jepsen::history::Operation;
use rekindle_jepsen::history::Outcome::{self, Known, Unknown};

use crate::{accepts, cancel, get, operation, rejects, start};

fn at(index: u64, call: Call, outcome: Outcome<Answer>, span: (u64, u64)) -> Operation<Call, Answer> {
    Operation { index: Some(index), ..operation(0, call, outcome, span) }
}

fn judge(operations: &[Operation<Call, Answer>]) -> CheckResult {
    check(&Names, operations, |call| call.name().to_owned())
}

#[test]
fn a_log_order_consistent_with_all_responses_is_accepted() {
    accepts(&judge(&[
        at(5, start(0), Known(Answer::Started), (0, 10)),
        at(6, cancel(), Known(Answer::Cancelled), (5, 30)),
        at(9, get(), Known(Answer::SeenCancelled), (20, 40)),
    ]));
}

#[test]
fn an_answer_that_the_log_does_not_explain_is_rejected() {
    let history = [at(5, start(0), Known(Answer::Started), (0, 10)), at(6, get(), Known(Answer::Absent), (0, 10))];
    rejects(&judge(&history), "entry 6");
}

#[test]
fn a_log_order_that_contradicts_real_time_is_rejected() {
    // The operations are on different names, so a per-key check would miss the violation.
    let other = Call::Start { name: "m".to_owned(), variant: 0 };
    let history = [at(7, start(0), Known(Answer::Started), (0, 10)), at(6, other, Known(Answer::Started), (20, 30))];
    rejects(&judge(&history), "requested only at");
}

#[test]
fn two_operations_of_one_entry_are_rejected() {
    let history =
        [at(7, start(0), Known(Answer::Started), (0, 10)), at(7, cancel(), Known(Answer::Cancelled), (0, 10))];
    rejects(&judge(&history), "entry 7 is reported for two");
}

#[test]
fn an_unknown_outcome_allows_only_its_possible_effects() {
    let history = |asked: u64, answer| {
        [operation(1, start(0), Unknown, (asked, asked + 10)), at(6, get(), Known(answer), (20, 30))]
    };
    accepts(&judge(&history(0, Answer::SeenOpen)));
    accepts(&judge(&history(0, Answer::Absent)));
    rejects(&judge(&history(0, Answer::SeenCancelled)), "entry 6");
    rejects(&judge(&history(40, Answer::SeenOpen)), "entry 6");
}

/// The checker has to track all possible states, or it skips most of what follows a read.
#[test]
fn a_read_does_not_hide_a_violation() {
    let read = operation(1, get(), Known(Answer::Absent), (0, 10));
    let history =
        [read, at(5, start(0), Known(Answer::Started), (20, 30)), at(6, cancel(), Known(Answer::Absent), (20, 30))];
    rejects(&judge(&history), "entry 6");
}

#[test]
fn a_history_without_log_indexes_is_undecided() {
    let history = [operation(0, start(0), Known(Answer::Started), (0, 10))];
    assert!(matches!(judge(&history), CheckResult::Undecided(_)));
}
