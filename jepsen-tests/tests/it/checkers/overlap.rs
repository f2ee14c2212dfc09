//! Tests of the checker that detects two concurrent processes of one role.

use rekindle_jepsen::checkers::overlap::check;
use rekindle_jepsen::outside::{Line, WorkerAction};

use crate::{accepts, rejects};

fn line(at: u64, incarnation: u64, pid: u32, what: WorkerAction) -> Line {
    let (session, role, host) = ("s".to_owned(), "A".to_owned(), "a1".to_owned());
    Line { at, session, role, incarnation, pid, host, what }
}

fn begins(alone: bool) -> WorkerAction {
    WorkerAction::Start { base: 0, position: 0, alone }
}

#[test]
fn consecutive_processes_are_accepted() {
    accepts(&check(&[
        line(1, 1, 10, begins(true)),
        line(5, 1, 10, WorkerAction::Ask),
        line(6, 2, 11, begins(true)),
        line(9, 2, 11, WorkerAction::Ask),
    ]));
}

#[test]
fn a_process_that_acts_after_its_successor_began_is_rejected() {
    let lines =
        [line(1_000, 1, 10, begins(true)), line(6_000, 2, 11, begins(true)), line(9_000, 1, 10, WorkerAction::Ask)];
    rejects(&check(&lines), "acted 3 µs after incarnation 2");
}

#[test]
fn two_processes_of_one_incarnation_are_rejected() {
    let lines = [line(1, 1, 10, begins(true)), line(6, 1, 11, begins(true)), line(9, 1, 10, WorkerAction::Ask)];
    rejects(&check(&lines), "process 10");
}

#[test]
fn a_lock_that_another_process_holds_is_rejected() {
    let lines = [line(1, 1, 10, begins(true)), line(6, 2, 11, begins(false))];
    rejects(&check(&lines), "while another process of the role could act");
}
