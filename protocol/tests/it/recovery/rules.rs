//! One test for each rule of the definition.

use std::collections::BTreeSet;

use rekindle_protocol::history::History;
use rekindle_protocol::image::{Image, RoleId, StateId};
use rekindle_protocol::recovery::endless::{GcBlockReason, gc_blockers};
use rekindle_protocol::recovery::explain::explain;
use rekindle_protocol::recovery::line::{Cause, Lost, RecoveryLine, RoleRun, Run, RunError, recovery_line};
use rekindle_protocol::recovery::policy::FailureKind::{Host, Supervisor, Worker};
use rekindle_protocol::recovery::policy::Mode::{Checkpoint, Replay, Restart, Stateless};
use rekindle_protocol::recovery::policy::Retention::{Durable, Retained, Volatile};
use rekindle_protocol::recovery::policy::{FailureKind, Mode, Retention};
use rekindle_protocol::recovery::stable::stable_line;

use super::line::counts;
use super::sequence::sequence;

/// A run of a protocol without choices. Roles are in mode `stateless` by default.
struct Scene {
    image: Image,
    retention: Retention,
    roles: Vec<Option<RoleRun>>,
}

impl Scene {
    fn new(roles: &[&str], messages: &[(&str, &str)], retention: Retention, done: &[usize]) -> Self {
        let role = |&events: &usize| {
            Some(RoleRun {
                history: History::of(vec![0; events]),
                mode: Stateless,
                checkpoints: BTreeSet::new(),
                fresh_at_borders: false,
                failed: None,
                lost: Lost::default(),
            })
        };
        let roles_run = done.iter().map(role).collect();
        Scene { image: sequence("Scene", roles, messages), retention, roles: roles_run }
    }

    fn with(mut self, role: usize, change: impl FnOnce(&mut RoleRun)) -> Self {
        change(self.roles[role].as_mut().expect("asked"));
        self
    }

    fn mode(self, role: usize, mode: Mode, checkpoints: &[u64]) -> Self {
        self.with(role, |run| {
            run.mode = mode;
            run.checkpoints = checkpoints.iter().copied().collect();
        })
    }

    fn failed(self, role: usize, kind: FailureKind) -> Self {
        self.with(role, |run| run.failed = Some(kind))
    }

    fn try_line(&self) -> Result<RecoveryLine, RunError> {
        recovery_line(&Run { image: &self.image, retention: self.retention, roles: self.roles.clone() })
    }

    fn line(&self) -> RecoveryLine {
        self.try_line().expect("a run of the protocol")
    }

    fn positions(&self) -> Vec<u64> {
        self.line().roles.iter().map(|role| role.position.expect("asked")).collect()
    }

    fn restarted(&self) -> Vec<bool> {
        self.line().roles.iter().map(|role| role.restarted).collect()
    }

    fn sentence(&self, role: u16) -> String {
        explain(RoleId(role), &self.line().roles[usize::from(role)], &self.image)
    }
}

/// A sends twice to B.
fn two_messages(retention: Retention, done: [usize; 2]) -> Scene {
    Scene::new(&["A", "B"], &[("A", "B"), ("A", "B")], retention, &done)
}

/// A to B to C to A.
fn ring(retention: Retention, done: [usize; 3]) -> Scene {
    Scene::new(&["A", "B", "C"], &[("A", "B"), ("B", "C"), ("C", "A")], retention, &done)
}

#[test]
fn no_role_rolls_back_without_a_failure() {
    let scene = ring(Volatile, [1, 2, 0]);
    assert_eq!(scene.positions(), [1, 2, 0]);
    assert_eq!(scene.restarted(), [false, false, false]);
    assert_eq!(
        scene.sentence(0),
        "A untouched: no message that it received is rolled back, and none that it sent is lost"
    );
}

#[test]
fn a_failed_role_restarts_even_without_a_rollback() {
    let scene = ring(Retained, [1, 1, 0]).failed(1, Worker);
    assert_eq!(scene.positions(), [1, 1, 0]);
    assert_eq!(scene.restarted(), [false, true, false]);
}

#[test]
fn restart_mode_always_rolls_back_to_the_start() {
    let scene = two_messages(Retained, [2, 1]).mode(0, Restart, &[1]).failed(0, Worker);
    assert_eq!(scene.positions()[0], 0);
    assert_eq!(scene.sentence(0), "A back to 0 (state 1): it failed (worker), and can only start over");
}

#[test]
fn checkpoint_mode_rolls_back_to_the_latest_checkpoint() {
    let scene = two_messages(Retained, [2, 1]).mode(0, Checkpoint, &[1]).failed(0, Worker);
    assert_eq!(scene.positions(), [1, 1]);
    let scene = two_messages(Retained, [2, 1]).mode(0, Checkpoint, &[]).failed(0, Worker);
    assert_eq!(scene.positions(), [0, 0]);
}

#[test]
fn stateless_resumes_at_its_position() {
    assert_eq!(two_messages(Retained, [2, 1]).failed(0, Worker).positions(), [2, 1]);
}

#[test]
fn replay_runs_again_from_its_latest_base() {
    let scene = two_messages(Retained, [2, 2]).mode(1, Replay, &[1]).failed(1, Worker);
    assert_eq!(scene.positions(), [2, 2]);
    assert_eq!(scene.line().roles[1].base, 1);
    assert_eq!(scene.sentence(1), "B back to 2 (state end): it failed (worker), and replays what it did since 1");
}

#[test]
fn replay_stops_before_the_first_message_that_is_not_kept() {
    // B sends, receives, sends: nothing that it received is kept under `volatile`.
    let messages = [("B", "A"), ("A", "B"), ("B", "A")];
    let scene = |checkpoints: &[u64]| {
        Scene::new(&["A", "B"], &messages, Volatile, &[3, 3]).mode(1, Replay, checkpoints).failed(1, Worker)
    };
    assert_eq!(scene(&[]).positions(), [1, 1]);
    assert_eq!(scene(&[2]).positions(), [3, 3]);
    assert_eq!(scene(&[2]).line().roles[1].base, 2);
}

#[test]
fn replay_needs_a_surviving_agent() {
    let scene = |kind| two_messages(Retained, [2, 2]).mode(1, Replay, &[]).failed(1, kind);
    assert_eq!(scene(Worker).positions(), [2, 2]);
    assert_eq!(scene(Supervisor).positions(), [0, 0]);
}

#[test]
fn a_role_that_has_not_failed_may_stay_without_a_recovery_point() {
    let scene = ring(Retained, [1, 2, 1]).mode(0, Restart, &[]).failed(2, Worker);
    assert_eq!(scene.positions(), [1, 2, 1]);
}

#[test]
fn the_receiver_of_an_undone_message_rolls_back() {
    let scene = two_messages(Retained, [2, 2]).mode(0, Checkpoint, &[1]).failed(0, Worker);
    assert_eq!(scene.positions(), [1, 1]);
    assert_eq!(
        scene.sentence(1),
        "B back to 1 (state 2): it received message 2 (`l2`) from A, and A rolls back to 1, before it sent that"
    );
}

#[test]
fn orphans_spread_through_others() {
    let scene = ring(Retained, [2, 2, 2]).mode(0, Restart, &[]).failed(0, Worker);
    assert_eq!(scene.positions(), [0, 0, 0]);
}

#[test]
fn a_mailbox_is_lost_with_its_worker() {
    let scene = two_messages(Volatile, [2, 0]).failed(1, Worker);
    assert_eq!(scene.positions(), [0, 0]);
    assert_eq!(scene.sentence(0), "A back to 0 (state 1): its message 1 (`l1`) to B was in B's mailbox, lost with B");
}

#[test]
fn messages_that_a_failed_role_had_received_are_not_in_its_mailbox() {
    assert_eq!(two_messages(Volatile, [1, 1]).failed(1, Worker).positions(), [1, 1]);
    assert_eq!(two_messages(Volatile, [2, 1]).failed(1, Worker).positions(), [1, 1]);
}

#[test]
fn a_mailbox_is_also_lost_when_its_role_rolls_back() {
    // C's message is waiting at B. A restarts, so B rolls back to before A's message and loses its mailbox.
    let two = [("A", "B"), ("C", "B")];
    let scene = Scene::new(&["A", "B", "C"], &two, Volatile, &[1, 1, 1]).mode(0, Restart, &[]).failed(0, Worker);
    assert_eq!(scene.positions(), [0, 0, 0]);
    assert_eq!(
        scene.sentence(2),
        "C back to 0 (state 2): its message 1 (`l2`) to B was in B's mailbox, emptied when B rolled back"
    );
}

#[test]
fn under_volatile_an_undone_receive_forces_a_resend() {
    let messages = [("C", "B"), ("A", "B")];
    let scene = Scene::new(&["A", "B", "C"], &messages, Volatile, &[1, 2, 1]).mode(1, Restart, &[]).failed(1, Worker);
    assert_eq!(scene.positions(), [0, 0, 0]);
    assert_eq!(
        scene.sentence(2),
        "C back to 0 (state 1): its message 1 (`l1`) to B must be received again by B and is not kept"
    );
}

#[test]
fn the_mailbox_of_an_unaffected_role_keeps_its_messages() {
    let messages = [("A", "B"), ("C", "A")];
    let scene = Scene::new(&["A", "B", "C"], &messages, Volatile, &[1, 0, 1]).failed(2, Worker);
    assert_eq!(scene.positions(), [1, 0, 1]);
    let transit: Vec<(u16, u16, u64, String)> =
        scene.line().in_transit.into_iter().map(|m| (m.from.0, m.to.0, m.index, m.label)).collect();
    assert_eq!(transit, [(0, 1, 1, "l1".to_owned()), (2, 0, 1, "l2".to_owned())]);
}

#[test]
fn retained_messages_outlive_the_worker_but_not_its_agent() {
    let scene = |kind| two_messages(Retained, [2, 0]).failed(1, kind);
    assert_eq!(scene(Worker).positions(), [2, 0]);
    assert_eq!(scene(Supervisor).positions(), [0, 0]);
    assert_eq!(scene(Host).positions(), [0, 0]);
    assert_eq!(
        scene(Host).sentence(0),
        "A back to 0 (state 1): its message 1 (`l1`) to B was kept by B's agent, lost with it"
    );
}

#[test]
fn retained_messages_are_redelivered_after_a_rollback() {
    assert_eq!(two_messages(Retained, [2, 2]).mode(1, Restart, &[]).failed(1, Worker).positions(), [2, 0]);
}

#[test]
fn durable_messages_survive_unless_both_disks_are_lost() {
    let scene = |kind| two_messages(Durable, [2, 0]).failed(1, kind);
    assert_eq!(scene(Supervisor).positions(), [2, 0]);
    assert_eq!(scene(Host).positions(), [2, 0]);
    let sender_too = |kind| scene(Host).failed(0, kind);
    assert_eq!(sender_too(Supervisor).positions(), [2, 0]);
    assert_eq!(sender_too(Host).positions(), [0, 0]);
    assert_eq!(
        sender_too(Host).sentence(0),
        "A back to 0 (state 1): its message 1 (`l1`) to B was on the disks of A and B, both lost"
    );
}

#[test]
fn durable_replay_needs_one_of_both_disks() {
    let scene = two_messages(Durable, [2, 2]).mode(1, Replay, &[]).failed(1, Host);
    assert_eq!(scene.positions(), [2, 2]);
    assert_eq!(scene.failed(0, Host).positions(), [0, 0]);
}

#[test]
fn several_failures_are_one_recovery() {
    let scene = ring(Volatile, [1, 2, 0]).failed(0, Worker).failed(2, Worker);
    assert_eq!(scene.positions(), [1, 1, 0]);
    assert_eq!(scene.restarted(), [true, true, true]);
}

#[test]
fn sends_without_a_surviving_record_leave_orphans() {
    // A had sent twice, but after the loss of its agent only one send can be proved.
    let scene = two_messages(Retained, [1, 2]).failed(0, Supervisor);
    assert_eq!(scene.positions(), [1, 1]);
}

#[test]
fn roles_outside_the_row_are_neither_queried_nor_rolled_back() {
    let mut scene = two_messages(Volatile, [1, 1]).failed(1, Worker);
    scene.roles[0] = None;
    let line = scene.line();
    assert_eq!((line.roles[0].position, line.roles[0].restarted), (None, false));
    assert_eq!(line.roles[0].cause, Cause::NotConcerned);
    assert_eq!(line.roles[1].position, Some(1));
    assert_eq!(line.roles[1].received, counts(&[1, 0]));
    assert_eq!(scene.sentence(0), "A untouched: the failure cannot affect this role");
}

#[test]
fn a_line_counts_messages_and_names_the_state() {
    let line = two_messages(Retained, [2, 1]).failed(1, Worker).line();
    assert_eq!((&line.roles[0].sent, &line.roles[0].received), (&counts(&[0, 2]), &counts(&[])));
    assert_eq!((&line.roles[1].sent, &line.roles[1].received), (&counts(&[]), &counts(&[1, 0])));
    assert_eq!((line.roles[0].state, line.roles[1].state), (Some(StateId(2)), Some(StateId(1))));
}

#[test]
fn messages_lost_with_an_agent_stay_lost() {
    let first = two_messages(Retained, [2, 1]).mode(1, Checkpoint, &[1]).failed(1, Supervisor);
    assert_eq!(first.positions(), [1, 1], "message 2 was lost with the supervisor");
    let lost = first.line().roles[1].lost.clone();
    assert_eq!(lost, Lost { sent: counts(&[]), received: counts(&[1, 0]) });
    // Later the worker restarts. Without a record of the first failure it would wait for message 1 forever.
    let second = two_messages(Retained, [2, 1]).mode(1, Restart, &[]).failed(1, Worker).with(1, |run| run.lost = lost);
    assert_eq!(second.positions(), [0, 0]);
    assert_eq!(
        second.sentence(0),
        "A back to 0 (state 1): its message 1 (`l1`) to B was kept by B's agent, lost with it in an earlier failure"
    );
    assert!(second.line().roles[1].lost.is_empty(), "what is sent again is kept again");
}

#[test]
fn durable_messages_are_lost_if_both_disks_fail_in_turn() {
    let first = two_messages(Durable, [2, 2]).mode(1, Checkpoint, &[2]).failed(1, Host).line();
    assert_eq!(first.roles[1].lost, Lost { sent: counts(&[]), received: counts(&[2, 0]) });
    let second = two_messages(Durable, [2, 2]).failed(0, Host).with(1, |run| run.lost = first.roles[1].lost.clone());
    assert_eq!(second.positions(), [2, 2]);
    let lost: Vec<Lost> = second.line().roles.into_iter().map(|role| role.lost).collect();
    assert_eq!(lost[0], Lost { sent: counts(&[0, 2]), received: counts(&[]) });
    let third = two_messages(Durable, [2, 2])
        .mode(1, Restart, &[])
        .failed(1, Worker)
        .with(0, |run| run.lost = lost[0].clone())
        .with(1, |run| run.lost = lost[1].clone());
    assert_eq!(third.positions(), [0, 0]);
}

#[test]
fn an_invalid_run_is_refused() {
    let mut short = two_messages(Retained, [1, 1]);
    short.roles.pop();
    assert_eq!(short.try_line(), Err(RunError::RoleCount { expected: 2, found: 1 }));
    let role = RoleId(1);
    assert_eq!(two_messages(Retained, [1, 3]).try_line(), Err(RunError::NotAPath { role, position: 2 }));
    assert_eq!(
        two_messages(Retained, [1, 1]).mode(1, Restart, &[0, 2]).try_line(),
        Err(RunError::CheckpointPastEnd { role, checkpoint: 2, position: 1 })
    );
    let mut ahead = History::of(vec![0]);
    ahead.forget_before(&two_messages(Retained, [1, 1]).image.machines[0], 1).expect("a path");
    assert_eq!(
        two_messages(Retained, [1, 1]).with(0, |run| run.history = ahead).try_line(),
        Err(RunError::Bases { from: RoleId(0), to: role, sent: 1, received: 0 })
    );
}

#[test]
fn the_stable_line_needs_a_point_of_every_role_with_nothing_in_transit() {
    let stable = |scene: Scene| {
        stable_line(Run { image: &scene.image, retention: scene.retention, roles: scene.roles }).expect("a run")
    };
    assert_eq!(stable(two_messages(Retained, [2, 1])), [1, 1], "message 2 is on its way");
    assert_eq!(stable(two_messages(Retained, [2, 2]).mode(1, Checkpoint, &[1])), [1, 1]);
    assert_eq!(stable(two_messages(Retained, [2, 2]).mode(0, Checkpoint, &[2]).mode(1, Checkpoint, &[1])), [0, 0]);
    assert_eq!(stable(two_messages(Retained, [2, 2]).mode(0, Restart, &[2])), [0, 0], "it can only start over");
    assert_eq!(stable(two_messages(Retained, [2, 2]).mode(0, Replay, &[1])), [1, 1], "what it was fed is lost");
    assert_eq!(stable(two_messages(Volatile, [2, 2]).failed(1, Worker)), [2, 2], "who failed does not matter");
}

#[test]
fn a_role_that_can_only_restart_blocks_garbage_collection_of_a_loop() {
    let mut image = sequence("Rounds", &["A", "B", "C", "D"], &[("A", "B"), ("B", "A"), ("C", "D")]);
    let of = |image: &Image, policy: [(Mode, bool); 4]| -> Vec<(u16, GcBlockReason)> {
        gc_blockers(image, &policy).into_iter().map(|anchor| (anchor.role.0, anchor.hold)).collect()
    };
    let policy = [(Restart, false), (Replay, false), (Restart, false), (Checkpoint, false)];
    assert_eq!(of(&image, policy), [], "it ends");
    for machine in &mut image.machines[..2] {
        machine.states[1].edges[0].to = machine.initial;
        machine.states[0].border = true;
    }
    let (starts, runs) = ((0, GcBlockReason::StartsOver), (1, GcBlockReason::RunsAgain));
    assert_eq!(of(&image, policy), [starts, runs], "C and D have nothing to do with the loop");
    let saving = [(Checkpoint, false), (Replay, true), policy[2], policy[3]];
    assert_eq!(of(&image, saving), []);
    // As in a `par`.
    image.machines[1].states[0].border = false;
    assert_eq!(of(&image, saving), [(1, GcBlockReason::NoBorder)]);
    assert_eq!(of(&image, [(Checkpoint, false), (Stateless, false), policy[2], policy[3]]), [], "it stands anywhere");
}
