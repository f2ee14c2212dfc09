//! Bad histories of attached workers, each of which a checker must reject.

use rekindle_jepsen::checkers::apps::Effect::{self, Charge, Receipt};
use rekindle_jepsen::checkers::apps::{Observations, Order, Orphan, View};
use rekindle_jepsen::checkers::attached::Event::{self, Acted, Began, Doubted, Refunded};
use rekindle_jepsen::checkers::attached::{Call, Line, TAKEOVER_MS, check, effects, steps};
use rekindle_proto::v1::AppStatus;

use crate::{accepts, rejects};

const AMOUNTS: [u64; 3] = [10, 20, 30];

fn line(event: Event, effect: Effect, round: u64, amount: u64) -> Line {
    let call = Call { order: "o".to_owned(), effect, round, amount };
    Line { call, event, booking: "first".to_owned(), process: "w1/a".to_owned(), at_ms: 0 }
}

fn again(effect: Effect) -> Line {
    Line { booking: "second".to_owned(), ..line(Acted, effect, 1, 20) }
}

/// The effects of the first `rounds` rounds, followed by `more`.
fn ledger(rounds: usize, more: &[Line]) -> Vec<Line> {
    let round = |(round, amount)| [Charge, Receipt].map(|effect| line(Acted, effect, round, amount));
    (0..).zip(AMOUNTS).take(rounds).flat_map(round).chain(more.iter().cloned()).collect()
}

fn observed(status: AppStatus, outputs: &[u64], named: &[&str]) -> Observations {
    let orphans = named.iter().map(|&call| Orphan { call: call.to_owned(), ..Orphan::default() }).collect();
    let end = View { status, result: Some(outputs.to_vec()), outputs: outputs.to_vec(), orphans, ..View::default() };
    let order = Order { is_attached: true, starts: vec![true], views: vec![end], ..Order::default() };
    Observations { orders: [("o".to_owned(), order)].into(), unfinished: 0, is_complete: true }
}

fn completed(named: &[&str]) -> Observations {
    observed(AppStatus::Completed, &AMOUNTS, named)
}

#[test]
fn a_session_must_finish() {
    for (_, result) in check(&completed(&[]), &ledger(3, &[])) {
        accepts(&result);
    }
    for status in [AppStatus::Running, AppStatus::Queued, AppStatus::Paused] {
        let [.., (_, orders)] = check(&observed(status, &[10], &[]), &ledger(1, &[]));
        rejects(&orders, "against its plan");
    }
}

#[test]
fn a_charge_repeats_only_if_the_session_names_that_call() {
    let twice = ledger(3, &[again(Charge)]);
    accepts(&effects(&completed(&["charge-1-20"]), &twice));
    for named in [&[][..], &["charge-0-10"], &["charge-1-2"], &["receipt-1-20"]] {
        rejects(&effects(&completed(named), &twice), "`charge-1-20` took effect twice");
    }
}

#[test]
fn a_step_without_a_lookup_never_repeats() {
    rejects(&effects(&completed(&["receipt-1-20"]), &ledger(3, &[again(Receipt)])), "although it has no lookup");
}

#[test]
fn an_output_needs_its_effects() {
    let only = |effect| ledger(2, &[line(Acted, effect, 2, 30)]);
    accepts(&effects(&completed(&["receipt-2-30"]), &only(Charge)));
    rejects(&effects(&completed(&[]), &only(Charge)), "`receipt-2-30` has an output, but no effect");
    rejects(&effects(&completed(&["charge-2-30"]), &only(Receipt)), "`charge-2-30` has an output, but no effect");
    rejects(&effects(&completed(&["charge-1-20"]), &ledger(3, &[line(Refunded, Charge, 1, 20)])), "but was refunded");
}

#[test]
fn an_effect_outside_the_run_is_undone_or_named() {
    for (effect, name) in [(Charge, "charge-1-7"), (Receipt, "receipt-1-7")] {
        let displaced = ledger(3, &[line(Acted, effect, 1, 7)]);
        accepts(&effects(&completed(&[name]), &displaced));
        rejects(&effects(&completed(&[]), &displaced), "neither undone nor named");
    }
    accepts(&effects(&completed(&[]), &ledger(3, &[line(Acted, Charge, 1, 7), line(Refunded, Charge, 1, 7)])));
    rejects(&effects(&completed(&[]), &ledger(3, &[line(Refunded, Charge, 1, 7)])), "never took place");
    rejects(&effects(&Observations::default(), &ledger(1, &[])), "no client has started it");
}

#[test]
fn a_cancelled_order_keeps_no_charge_and_one_receipt_per_round() {
    let cancelled = observed(AppStatus::Cancelled, &[10], &[]);
    rejects(&effects(&cancelled, &ledger(1, &[])), "`charge-0-10` is neither undone nor named");
    let mut lines = ledger(2, &[line(Refunded, Charge, 1, 20), line(Refunded, Charge, 0, 10)]);
    accepts(&effects(&cancelled, &lines));
    lines.push(line(Acted, Receipt, 1, 21));
    rejects(&effects(&cancelled, &lines), "`receipt-1-21` is neither undone nor named");
}

#[test]
fn a_living_process_keeps_its_step_until_the_takeover() {
    let at = |at_ms, process: &str, event| Line { at_ms, process: process.to_owned(), ..line(event, Charge, 0, 10) };
    let taken_over = |at_ms| [at(0, "w1/a", Began), at(at_ms, "w2/b", Doubted), at(at_ms + 1, "w1/a", Acted)];
    accepts(&steps(&taken_over(TAKEOVER_MS)));
    rejects(&steps(&taken_over(3_000)), "after 3000 ms, although w1/a was alive");
    rejects(&steps(&[at(0, "w1/a", Began), at(500, "w1/a", Doubted)]), "was alive");
    // The worker was killed and restarted.
    accepts(&steps(&[at(0, "w1/a", Began), at(500, "w1/c", Doubted)]));
}
