//! Tests of the checker that detects two concurrent runs of one role.

use rekindle_jepsen::checkers::overlap::check;
use rekindle_jepsen::outside::WorkerAction;

use crate::{accepts, begins, line, rejects};

#[test]
fn consecutive_runs_are_accepted() {
    accepts(&check(&[
        line(1, 1, begins(0)),
        line(5, 1, WorkerAction::End),
        line(6, 2, begins(0)),
        line(9, 2, WorkerAction::End),
    ]));
}

/// The lines have the same process id, because one worker hosts many runs.
#[test]
fn a_run_that_acts_after_its_successor_began_is_rejected() {
    let lines = [line(1_000, 1, begins(0)), line(6_000, 2, begins(0)), line(9_000, 1, WorkerAction::End)];
    rejects(&check(&lines), "acted 3 µs after run 2");
}

#[test]
fn a_lock_that_another_run_holds_is_rejected() {
    let crowded = WorkerAction::Start { base: 0, alone: false, recovery: None };
    rejects(&check(&[line(1, 1, begins(0)), line(6, 2, crowded)]), "while another run of the role could act");
}
