//! Tests of the liveness checkers.

use rekindle_jepsen::checkers::CheckResult;
use rekindle_jepsen::checkers::liveness::progress as judge_progress;
use rekindle_jepsen::checkers::liveness::{Gap, RecoveryObservations, Span, check, longest_gap};
use rekindle_jepsen::checkers::stalls::{End, Stalls, ends};

use crate::{accepts, rejects};

fn aftermath(phase: &str, first_change_ms: Option<u64>) -> RecoveryObservations {
    RecoveryObservations { sessions: vec![("s1".to_owned(), phase.to_owned())], first_change_ms, waited_ms: 60_000 }
}

#[test]
fn a_session_that_hangs_is_rejected() {
    accepts(&check(&aftermath("completed", Some(3))));
    rejects(&check(&aftermath("recovering", Some(3))), "session `s1` is `recovering`");
    rejects(&check(&aftermath("unknown", Some(3))), "`unknown`");
}

#[test]
fn a_cluster_that_acknowledges_no_write_is_rejected() {
    rejects(&check(&aftermath("completed", None)), "no change was acknowledged");
}

#[test]
fn the_longest_gap_overlaps_the_fault() {
    let successes = [10, 20, 30, 90, 95, 200];
    assert_eq!(longest_gap(&successes, 25, 40), Gap { from: 30, length: 60 });
    assert_eq!(longest_gap(&successes, 91, 94), Gap { from: 90, length: 5 });
    assert_eq!(longest_gap(&successes, 210, 260), Gap { from: 200, length: 60 });
    assert_eq!(longest_gap(&[], 10, 50), Gap { from: 0, length: 50 });
}

fn progress(successes: &[u64], spans: &[Span], limit: u64) -> CheckResult {
    judge_progress(successes, spans, limit, &Stalls::default())
}

#[test]
fn a_disk_stall_excuses_only_the_gaps_that_it_explains() {
    let span = [Span { fault: "bridge".to_owned(), from: 10, to: 40 }];
    let stalled = |from, to| judge_progress(&[12, 32], &span, 10, &Stalls(vec![(from, to)]));
    assert!(matches!(stalled(15, 25), CheckResult::Stalled(_)), "ten of twenty are left");
    rejects(&stalled(15, 24), "during bridge");
    rejects(&stalled(33, 90), "during bridge");
    // One unexplained gap is enough to fail.
    rejects(&judge_progress(&[12], &[span[0].clone(), span[0].clone()], 10, &Stalls(vec![(0, 9)])), "during bridge");
}

#[test]
fn a_node_exit_is_blamed_on_the_disk_only_after_a_long_enough_stall() {
    const SECOND: u64 = 1_000_000_000;
    let end = |at, status| [End { at: at * SECOND, back: 30 * SECOND, status, text: "n3 ended".to_owned() }];
    let stalls = Stalls(vec![(10 * SECOND, 20 * SECOND), (50 * SECOND, 53 * SECOND)]);
    assert!(matches!(ends(&end(21, Some(12)), &stalls), CheckResult::Stalled(_)));
    for other in [end(21, Some(14)), end(21, None), end(9, Some(12)), end(40, Some(12)), end(54, Some(12))] {
        rejects(&ends(&other, &stalls), "n3 ended");
    }
    accepts(&ends(&[], &stalls));
    // The node is down until it is restarted, so a lack of progress meanwhile is not the other nodes' fault.
    assert_eq!(stalls.with_ends(&end(21, Some(12))).within(0, 100 * SECOND), (10 + 9 + 3) * SECOND);
    assert_eq!(stalls.with_ends(&end(18, Some(12))).within(0, 100 * SECOND), (20 + 3) * SECOND);
    assert_eq!(stalls.with_ends(&end(18, Some(14))), stalls);
}

#[test]
fn a_majority_without_progress_is_rejected() {
    let bridge = |from, to| [Span { fault: "bridge".to_owned(), from, to }];
    accepts(&progress(&[5, 12, 19, 25], &bridge(10, 20), 7));
    rejects(&progress(&[5, 12, 25], &bridge(10, 20), 7), "during bridge");
    rejects(&progress(&[5, 25], &bridge(10, 20), 7), "no change was acknowledged");
    // Gaps before or after the fault do not count against it.
    accepts(&progress(&[1, 100], &bridge(10, 15), 7));
}
