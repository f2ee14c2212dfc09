//! Linearizable and non-linearizable histories.

use rekindle_jepsen::checkers::CheckResult;
use rekindle_jepsen::checkers::Model as _;
use rekindle_jepsen::checkers::linearizable::check;
use rekindle_jepsen::checkers::names::{Answer, Call, Name, Names};
use rekindle_jepsen::history::Operation;
use rekindle_jepsen::history::Outcome::{Failed, Known, Unknown};
use rekindle_jepsen::schedule::SeededRng;

use crate::{accepts, cancel, get, operation, rejects, start};

fn judge(operations: &[Operation<Call, Answer>]) -> CheckResult {
    check(&Names, operations, |call| call.name().to_owned())
}

#[test]
fn a_stale_read_is_rejected() {
    let history =
        [operation(0, start(0), Known(Answer::Started), (0, 10)), operation(1, get(), Known(Answer::Absent), (20, 30))];
    rejects(&judge(&history), "the history of `n` is not linearizable");
}

#[test]
fn an_acknowledged_change_that_vanishes_is_rejected() {
    let history = [
        operation(0, start(0), Known(Answer::Started), (0, 10)),
        operation(1, get(), Known(Answer::SeenOpen), (20, 30)),
        operation(0, cancel(), Known(Answer::Cancelled), (40, 50)),
        operation(1, get(), Known(Answer::SeenOpen), (60, 70)),
    ];
    rejects(&judge(&history), "client 1");
}

#[test]
fn two_successful_starts_of_one_name_are_rejected() {
    for (variant, answer) in [(0, Answer::Started), (1, Answer::Started), (1, Answer::Found)] {
        let history = [
            operation(0, start(0), Known(Answer::Started), (0, 50)),
            operation(1, start(variant), Known(answer), (10, 40)),
        ];
        rejects(&judge(&history), "not linearizable");
    }
}

#[test]
fn two_successful_cancellations_of_one_name_are_rejected() {
    let history = [
        operation(0, start(0), Known(Answer::Started), (0, 10)),
        operation(0, cancel(), Known(Answer::Cancelled), (20, 30)),
        operation(1, cancel(), Known(Answer::Cancelled), (20, 30)),
    ];
    rejects(&judge(&history), "not linearizable");
}

#[test]
fn operations_without_a_response_do_not_count_as_checked() {
    let history = [operation(0, start(0), Unknown, (0, 10)), operation(1, get(), Failed, (20, 30))];
    assert_eq!(judge(&history), CheckResult::Holds { examined: 0 });
}

#[test]
fn reusing_the_name_of_an_ended_session_is_rejected() {
    let ended = [
        operation(0, start(0), Known(Answer::Started), (0, 10)),
        operation(0, cancel(), Known(Answer::Cancelled), (20, 30)),
    ];
    let again = |answer| ended.iter().cloned().chain([operation(1, start(0), Known(answer), (40, 50))]);
    accepts(&judge(&again(Answer::Found).collect::<Vec<_>>()));
    rejects(&judge(&again(Answer::Started).collect::<Vec<_>>()), "not linearizable");
}

#[test]
fn non_monotonic_reads_during_a_write_are_rejected() {
    // The cancel overlaps both reads. The first read observes it, but the later read does not.
    let history = [
        operation(0, start(0), Known(Answer::Started), (0, 10)),
        operation(0, cancel(), Known(Answer::Cancelled), (20, 100)),
        operation(1, get(), Known(Answer::SeenCancelled), (30, 40)),
        operation(1, get(), Known(Answer::SeenOpen), (50, 60)),
    ];
    rejects(&judge(&history), "not linearizable");
}

#[test]
fn a_read_of_a_failed_write_is_rejected() {
    let history = [operation(0, start(0), Failed, (0, 10)), operation(1, get(), Known(Answer::SeenOpen), (20, 30))];
    rejects(&judge(&history), "not linearizable");
}

#[test]
fn an_unknown_outcome_may_take_effect_later_or_never() {
    // The start may take effect long after its client gave up, or never.
    let asked = operation(0, start(0), Unknown, (0, 10));
    let absent = operation(1, get(), Known(Answer::Absent), (100, 110));
    let open = operation(1, get(), Known(Answer::SeenOpen), (200, 210));
    accepts(&judge(&[asked.clone(), absent.clone(), open.clone()]));
    accepts(&judge(&[asked.clone(), absent.clone()]));
    accepts(&judge(&[asked.clone(), open.clone()]));
    // Once it has taken effect, it cannot be undone.
    let absent_again = operation(1, get(), Known(Answer::Absent), (300, 310));
    rejects(&judge(&[asked, absent, open, absent_again]), "not linearizable");
}

#[test]
fn keys_are_checked_independently() {
    let other = Call::Get { name: "m".to_owned() };
    let history =
        [operation(0, start(0), Known(Answer::Started), (0, 10)), operation(1, other, Known(Answer::Absent), (20, 30))];
    accepts(&judge(&history));
}

/// Histories that are linearizable by construction: each operation takes effect at a moment within its span.
fn constructed(seed: u64, count: u64) -> Vec<Operation<Call, Answer>> {
    let mut dice = SeededRng::new(seed);
    let mut free = [0_u64; 8];
    let mut asked: Vec<(u64, u64, u64, u32, Call)> = Vec::new();
    for _ in 0..count {
        let client = dice.below(free.len());
        let invoked = free[client] + dice.roll() % 5;
        let effect = invoked + 1 + dice.roll() % 40;
        let returned = effect + 1 + dice.roll() % 40;
        free[client] = returned + 1;
        let call = match dice.below(10) {
            0 => cancel(),
            1..3 => start(u8::from(dice.below(2) == 0)),
            _ => get(),
        };
        asked.push((effect, invoked, returned, u32::try_from(client).expect("few clients"), call));
    }
    asked.sort_by_key(|(effect, ..)| *effect);
    let mut state = Name::Absent;
    let every = [
        Answer::Started,
        Answer::Found,
        Answer::Cancelled,
        Answer::SeenOpen,
        Answer::SeenCancelled,
        Answer::Exists,
        Answer::Ended,
        Answer::Absent,
    ];
    let mut history = Vec::new();
    for (_, invoked, returned, client, call) in asked {
        let answer = every.into_iter().find(|answer| Names.step(&state, &call, Some(answer)).is_some());
        let answer = answer.expect("some answer is allowed");
        state = Names.step(&state, &call, Some(&answer)).expect("allowed");
        let outcome = if dice.below(20) == 0 { Unknown } else { Known(answer) };
        history.push(operation(client, call, outcome, (invoked, returned)));
    }
    history
}

#[test]
fn linearizable_histories_are_accepted_and_flipped_reads_are_rejected() {
    let mut rejected = 0;
    for seed in 0..50 {
        let mut history = constructed(seed, 60);
        accepts(&judge(&history));
        // Flip the result of the last read.
        let last = history.iter_mut().rev().find_map(|operation| match &mut operation.outcome {
            Known(answer @ Answer::SeenOpen) => Some((answer, Answer::Absent)),
            Known(answer @ Answer::SeenCancelled) => Some((answer, Answer::SeenOpen)),
            _ => None,
        });
        if let Some((answer, opposite)) = last {
            *answer = opposite;
            rejected += usize::from(matches!(judge(&history), CheckResult::Violated(_)));
        }
    }
    assert!(rejected > 35, "only {rejected} of 50 flipped histories are rejected");
}

#[test]
fn a_long_history_of_one_key_is_decided() {
    accepts(&judge(&constructed(7, 10_000)));
}
