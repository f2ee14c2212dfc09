//! Limits that only a checkpoint relieves: checkpoints are requested in time, and a role that is stuck names its limit.

use std::num::NonZeroU64;

use rekindle_statemachine::command::Step;
use rekindle_statemachine::limits::{OUTPUTS, STEPS_BYTES};
use rekindle_statemachine::waiting::{Limit, WaitReason};

use super::*;

const RECEIVE: &str = r#"{"type":"receive"}"#;
const ASK: &str = r#"{"type":"send","to":"B","label":"ask"}"#;
const ANSWER: &str = r#"{"type":"send","to":"A","label":"answer"}"#;
const OUTPUT: &str = r#"{"type":"output","data":1}"#;

fn both(mode: Mode, limits: &Limits, now: Instant) -> (Plan, Session) {
    let mut plan = Plan::launch(rounds(), mode, Retention::Retained, &["here"; 2]);
    plan.spec.checkpoint_every = 1_000;
    let session = running(plan.clone(), Limits { unread_lines: usize::MAX, ..limits.clone() }, now);
    (plan, session)
}

fn play(session: &mut Session, rounds: usize, now: Instant) {
    for _ in 0..rounds {
        write(session, A, &[ASK, RECEIVE], now);
        write(session, B, &[RECEIVE, ANSWER], now);
    }
}

fn requested(session: &mut Session, role: RoleId) -> Vec<u64> {
    let every = |command| match command {
        AgentReport::RequestCheckpoints { role: who, every, .. } if who == role => Some(every),
        _ => None,
    };
    reports(session).into_iter().filter_map(every).collect()
}

fn blocked(session: &mut Session, now: Instant) -> Vec<WaitReason> {
    session.on_time(now + Duration::from_secs(5));
    let on = |command| match command {
        AgentReport::ReportBlocked { blocked, .. } => Some(blocked.on),
        _ => None,
    };
    reports(session).into_iter().filter_map(on).collect()
}

#[test]
fn checkpoints_are_requested_at_a_quarter_of_a_limit_and_at_every_border_from_half() {
    let now = Instant::now();
    let (mut plan, mut session) = both(Mode::Checkpoint, &Limits { kept_bytes: 10_000, ..Limits::default() }, now);
    play(&mut session, 30, now);
    assert_eq!(requested(&mut session, A), [0; 0]);
    play(&mut session, 10, now);
    assert_eq!(requested(&mut session, A), [8]);
    play(&mut session, 28, now);
    assert_eq!(requested(&mut session, A), [1]);
    write(&mut session, A, &[ASK], now);
    assert_eq!(session.describe(now)[0].position, 136, "it waits until all roles are told");

    plan.revision += 1;
    session.apply_order(Order { save_every: Some(NonZeroU64::MIN), ..plan.next(Goal::Run) }, now);
    assert_eq!(session.describe(now)[0].position, 137);
    write(&mut session, B, &[RECEIVE, ANSWER], now);
    session.take_effects();
    write(&mut session, B, &[r#"{"type":"border"}"#], now);
    assert_eq!(messages(&mut session), [r#"{"type":"border","number":69,"save":true}"#]);
}

#[test]
fn outputs_and_steps_request_checkpoints_too() {
    let now = Instant::now();
    let (_, mut session) = both(Mode::Checkpoint, &Limits::default(), now);
    write(&mut session, A, &vec![OUTPUT; OUTPUTS / 4], now);
    assert_eq!(requested(&mut session, A), [1]);
    write(&mut session, B, &[r#"{"type":"step","key":"k"}"#], now);
    session.step_answered(B, ONE, Reply::Step(Step::Done(vec![b'1'; STEPS_BYTES / 4])), now);
    assert_eq!(requested(&mut session, B), [1]);
}

#[test]
fn a_role_that_is_stuck_at_a_limit_names_it() {
    let now = Instant::now();
    let (_, mut session) = both(Mode::Restart, &Limits { kept_bytes: 1_000, ..Limits::default() }, now);
    play(&mut session, 20, now);
    let stuck = blocked(&mut session, now);
    assert!(stuck.contains(&WaitReason::StableLine { limit: Limit::KeptBytes, peers: vec![A] }), "{stuck:?}");

    let (_, mut session) = both(Mode::Checkpoint, &Limits::default(), now);
    write(&mut session, A, &vec![OUTPUT; OUTPUTS + 1], now);
    assert_eq!(blocked(&mut session, now), [WaitReason::StableLine { limit: Limit::Outputs, peers: vec![A, B] }]);
}

/// The receiver may need another message of this role before it takes those that the checkpoints wait for.
#[test]
fn checkpoints_behind_undelivered_messages_do_not_block_their_role_for_ever() {
    let now = Instant::now();
    let plan = Plan::launch(fan_in(), Mode::Checkpoint, Retention::Retained, &["here", "here", "there"]);
    let mut session = running(plan, Limits { pending_checkpoints: 2, ..Limits::default() }, now);
    let round = [r#"{"type":"send","to":"C","label":"m"}"#, r#"{"type":"checkpoint","data":1}"#];
    write(&mut session, A, &round.repeat(5), now);
    assert_eq!(session.describe(now)[0].position, 3);
    session.on_time(now + Duration::from_secs(10));
    assert_eq!(session.describe(now)[0].position, 5);
    assert_eq!(messages(&mut session).iter().filter(|line| line.contains("refused")).count(), 3);
}

#[test]
fn unreceived_messages_of_one_peer_do_not_keep_out_the_one_that_is_needed() {
    let now = Instant::now();
    let plan = Plan::launch(fan_in(), Mode::Restart, Retention::Volatile, &["here"; 3]);
    let mut session = running(plan, Limits { kept_bytes: 100, ..Limits::default() }, now);
    write(&mut session, A, &[r#"{"type":"send","to":"C","label":"m"}"#; 4], now);
    write(&mut session, B, &[r#"{"type":"send","to":"C","label":"n"}"#], now);
    write(&mut session, C, &[r#"{"type":"receive","from":"B"}"#, RECEIVE, RECEIVE, RECEIVE, RECEIVE], now);
    assert_eq!(session.describe(now)[2].position, 5);
}

/// A deadline that stays in the past would keep the agent busy, and keep it from reporting the wait.
#[test]
fn a_role_that_cannot_save_waits_quietly_at_a_border() {
    let now = Instant::now();
    let (_, mut session) = both(Mode::Restart, &Limits::default(), now);
    play(&mut session, 1, now);
    write(&mut session, B, &[r#"{"type":"border"}"#], now);
    let later = now + Duration::from_secs(1);
    session.on_time(later);
    assert!(session.next_deadline() > Some(later));
}
