//! Bad histories of app sessions, each of which a checker must reject.

use rekindle_jepsen::checkers::apps::{
    DECLINED, Effect, Entry, Observations, Order, Orphan, Plan, View, effects, endings, results, starts,
};
use rekindle_proto::v1::AppStatus;

use crate::{accepts, rejects};

const AMOUNTS: [u64; 3] = [10, 20, 30];
const INTERRUPTED: &str =
    "role `bank` was rolled back across step `charge([1,7])`, which was interrupted, and now calls";

fn entry(effect: Effect, round: u64, amount: u64) -> Entry {
    let step = if effect == Effect::Refund { "charge" } else { effect.name() };
    Entry { effect, order: "o".to_owned(), round, amount, key: format!("{step} {round} {amount}") }
}

/// A ledger with the charges and receipts of the first `rounds` rounds, followed by `more`.
fn ledger(rounds: usize, more: &[Entry]) -> Vec<Entry> {
    let round = |(round, amount)| [entry(Effect::Charge, round, amount), entry(Effect::Receipt, round, 0)];
    (0..).zip(AMOUNTS).take(rounds).flat_map(round).chain(more.iter().cloned()).collect()
}

fn view(status: AppStatus, outputs: &[u64]) -> View {
    let result = (status == AppStatus::Completed).then(|| outputs.to_vec());
    View { status, result, outputs: outputs.to_vec(), ..View::default() }
}

fn paused(reason: &str) -> View {
    View { reason: reason.to_owned(), ..view(AppStatus::Paused, &[10]) }
}

/// The observations of one completed order, modified by `change`.
fn observed(change: impl FnOnce(&mut Order)) -> Observations {
    let end = view(AppStatus::Completed, &AMOUNTS);
    let views = vec![view(AppStatus::Running, &[10]), end.clone(), end];
    let mut order = Order { starts: vec![true, false], views, ..Order::default() };
    change(&mut order);
    Observations { orders: [("o".to_owned(), order)].into(), unfinished: 0, is_complete: true }
}

fn completed() -> Observations {
    observed(|_| {})
}

fn cancelled() -> Observations {
    observed(|order| (order.plan, order.views) = (Plan::CancelAfter(0), vec![view(AppStatus::Cancelled, &[10])]))
}

#[test]
fn good_histories_are_accepted() {
    let refund = entry(Effect::Refund, 0, 10);
    // A compensation is idempotent, so it may run twice.
    for (observations, ledger) in [(completed(), ledger(3, &[])), (cancelled(), ledger(1, &[refund.clone(), refund]))] {
        observations.check(&ledger).iter().for_each(|(_, result)| accepts(result));
    }
}

#[test]
fn an_effect_that_happens_twice_is_rejected() {
    for again in [entry(Effect::Charge, 1, 20), entry(Effect::Charge, 1, 21)] {
        rejects(&effects(&completed(), &ledger(3, &[again])), "has the charge of round 1 twice");
    }
    rejects(&effects(&completed(), &ledger(3, &[entry(Effect::Receipt, 2, 0)])), "has the receipt of round 2 twice");
    let foreign = Entry { order: "other".to_owned(), ..entry(Effect::Charge, 0, 1) };
    rejects(&effects(&completed(), &ledger(3, &[foreign])), "no client has started it");
}

#[test]
fn a_missing_or_needless_effect_or_compensation_is_rejected() {
    rejects(&effects(&cancelled(), &ledger(1, &[])), "neither undone nor reported charge([0,10])");
    rejects(&effects(&completed(), &ledger(3, &[entry(Effect::Refund, 1, 20)])), "round 1 was refunded");
    rejects(&effects(&completed(), &ledger(3, &[entry(Effect::Refund, 1, 21)])), "that was not made");
    for only in [entry(Effect::Charge, 2, 30), entry(Effect::Receipt, 2, 0)] {
        rejects(&effects(&completed(), &ledger(2, &[only])), "has the output 30 in round 2, without its");
    }
}

#[test]
fn a_rollback_must_refund_a_displaced_charge_or_report_it() {
    let rolled_back = |views: &[View]| {
        observed(|order| {
            order.is_nondeterministic = true;
            order.views = [views, &order.views[..]].concat();
        })
    };
    let (first, second) = (entry(Effect::Charge, 1, 7), entry(Effect::Charge, 1, 8));
    accepts(&effects(&rolled_back(&[]), &ledger(3, &[first.clone(), entry(Effect::Refund, 1, 7)])));
    let one_left = ledger(3, std::slice::from_ref(&first));
    rejects(&effects(&rolled_back(&[]), &one_left), "neither undone nor reported charge([1,7])");
    let reported = rolled_back(&[paused(INTERRUPTED), paused(INTERRUPTED)]);
    accepts(&effects(&reported, &one_left));
    accepts(&endings(&reported));
    rejects(&effects(&reported, &ledger(3, &[first, second])), "neither undone nor reported charge([1,8])");
    rejects(&effects(&reported, &ledger(3, &[entry(Effect::Charge, 1, 20)])), "has the charge of round 1 twice");
}

/// A varying order that has completed with one round, in which it reserved and shipped item 1.
fn varying(reported: &[&str]) -> Observations {
    let orphans = reported.iter().map(|&call| Orphan { key: call.to_owned(), call: call.to_owned() }).collect();
    observed(|order| {
        (order.is_nondeterministic, order.varies) = (true, true);
        order.views = vec![View { orphans, ..view(AppStatus::Completed, &[1]) }];
    })
}

/// These effects, each under its own key, followed by the round's charge and receipt.
fn prepared(steps: &[(Effect, u64)]) -> Vec<Entry> {
    let all = steps.iter().chain(&[(Effect::Charge, 1), (Effect::Receipt, 0)]).enumerate();
    all.map(|(key, &(effect, item))| Entry { key: key.to_string(), ..entry(effect, 0, item) }).collect()
}

#[test]
fn only_a_report_that_names_an_effect_of_another_execution_excuses_it() {
    let run = [(Effect::Reserve, 1), (Effect::Ship, 1)];
    accepts(&effects(&varying(&[]), &prepared(&run)));
    for (extra, report) in [
        ((Effect::Ship, 2), "ship([0,2])"),
        ((Effect::Reserve, 1), "reserve([0,1])"),
        ((Effect::Receipt, 0), "0/receipt-0/0"),
    ] {
        let once = prepared(&[extra, run[0], run[1]]);
        accepts(&effects(&varying(&[report]), &once));
        rejects(&effects(&varying(&["ship([1,2])"]), &once), "neither undone nor reported");
        rejects(
            &effects(&varying(&[report]), &prepared(&[extra, extra, run[0], run[1]])),
            "neither undone nor reported",
        );
    }
}

#[test]
fn a_shipment_that_precedes_or_has_lost_its_reservation_is_rejected() {
    let swapped = prepared(&[(Effect::Ship, 1), (Effect::Reserve, 1)]);
    rejects(&effects(&varying(&[]), &swapped), "in the order [1, 0]");
    accepts(&effects(&varying(&["ship([0,1])"]), &swapped));
    let mut undone = prepared(&[(Effect::Reserve, 1), (Effect::Ship, 1)]);
    undone.push(Entry { effect: Effect::Refund, ..undone[0].clone() });
    rejects(&effects(&varying(&["ship([0,1])"]), &undone), "the reserve of round 0 was refunded");
}

#[test]
fn a_report_without_a_rollback_is_rejected() {
    let needless = observed(|order| order.views[2].orphans.push(Orphan::default()));
    rejects(&effects(&needless, &ledger(3, &[])), "although it cannot roll back");
}

#[test]
fn a_lost_or_repeated_start_is_rejected() {
    rejects(&starts(&observed(|order| order.is_lost = true)), "although its start was acknowledged");
    rejects(&starts(&observed(|order| order.starts = vec![false, true])), "created a second time");
    // The reply to the attempt that created the session was lost.
    accepts(&starts(&observed(|order| order.starts = vec![false, false])));
}

#[test]
fn an_output_or_a_result_that_changes_is_rejected() {
    rejects(&results(&observed(|order| order.views[0].outputs = vec![11])), "had the outputs [11], and later [10,");
    rejects(&results(&observed(|order| order.views[1].result = Some(vec![1]))), "has changed after its end");
    rejects(&results(&observed(|order| order.views[2].status = AppStatus::Running)), "has changed after its end");
    let short = observed(|order| order.views = vec![view(AppStatus::Completed, &[10, 20])]);
    rejects(&results(&short), "has the result Some([10, 20])");
    let other = View { result: Some(vec![10, 20, 31]), ..view(AppStatus::Completed, &AMOUNTS) };
    rejects(&results(&observed(|order| order.views = vec![other])), "but the outputs [10, 20, 30]");
}

#[test]
fn a_session_that_does_not_end_as_planned_is_rejected() {
    rejects(&endings(&observed(|order| order.views.truncate(1))), "is Running");
    rejects(&endings(&observed(|order| order.views.clear())), "against its plan");
    rejects(&endings(&observed(|order| order.plan = Plan::CancelAfter(0))), "is Completed");
    let failed = |reason: &str| {
        let end = View { reason: reason.to_owned(), ..view(AppStatus::Failed, &[]) };
        observed(|order| (order.plan, order.views) = (Plan::FailIn(0), vec![end]))
    };
    accepts(&endings(&failed(DECLINED)));
    rejects(&endings(&failed("the outcome is unknown")), "is Failed (the outcome is unknown)");
    // Only a nondeterministic role causes rollbacks.
    rejects(&endings(&observed(|order| order.views.insert(0, paused(INTERRUPTED)))), "was paused");
    rejects(&endings(&Observations { unfinished: 1, ..completed() }), "1 sessions are unfinished");
    rejects(&endings(&Observations { is_complete: false, ..completed() }), "could not be read again");
}
