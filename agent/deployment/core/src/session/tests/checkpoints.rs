//! When roles save their states, and when they wait for others to.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::command::{AgentReport, Reply, Warning};
use rekindle_statemachine::effect::{Goal, Order};
use rekindle_wire::limits::Limits;

use super::{A, B, ONE, messages, reports, rounds, running, write};
use crate::session::Session;
use crate::session::testing::{Plan, image};

const BORDER: &str = r#"{"type":"border"}"#;
const RECEIVE: &str = r#"{"type":"receive"}"#;
const SAVE: &str = r#"{"type":"checkpoint","state":7}"#;

fn plan(every: u64) -> Plan {
    let mut plan = Plan::launch(rounds(), Mode::Checkpoint, Retention::Retained, &["here"; 2]);
    plan.spec.checkpoint_every = every;
    plan
}

/// A asks and hears the answer; both then stand at the next border.
fn round(session: &mut Session, now: Instant) {
    write(session, A, &[r#"{"type":"send","to":"B","label":"ask"}"#, RECEIVE], now);
    write(session, B, &[RECEIVE, r#"{"type":"send","to":"A","label":"answer"}"#], now);
    session.take_effects();
}

#[test]
fn whoever_saves_at_every_border_does_so_before_it_waits_there() {
    let now = Instant::now();
    let mut session = running(plan(1), Limits::default(), now);
    write(&mut session, B, &[BORDER], now);
    assert_eq!(messages(&mut session), [""; 0], "it has done nothing yet");
    write(&mut session, A, &[r#"{"type":"send","to":"B","label":"ask"}"#, RECEIVE], now);
    write(&mut session, B, &[RECEIVE, r#"{"type":"send","to":"A","label":"answer"}"#], now);
    session.take_effects();
    write(&mut session, B, &[BORDER], now);
    assert_eq!(messages(&mut session), [r#"{"type":"border","number":1,"save":true}"#]);
}

#[test]
fn whoever_rests_at_a_border_saves_there_once() {
    let now = Instant::now();
    let mut session = running(plan(3), Limits::default(), now);
    round(&mut session, now);
    write(&mut session, B, &[BORDER], now);
    assert_eq!(messages(&mut session), [""; 0], "others may have passed more borders");
    let rested = session.next_deadline().expect("it is to save");
    assert!(rested > now);
    session.on_time(rested);
    assert_eq!(messages(&mut session), [r#"{"type":"border","number":1,"save":true}"#]);
    write(&mut session, B, &[SAVE, BORDER], rested);
    session.take_effects();
    session.on_time(rested + Duration::from_secs(3));
    assert_eq!(messages(&mut session), [""; 0]);
}

#[test]
fn a_moment_at_a_border_at_which_nobody_saves_is_no_rest() {
    let now = Instant::now();
    let mut plan = plan(3);
    plan.spec.max_rollback = NonZeroU32::new(1);
    let mut session = running(plan, Limits::default(), now);
    round(&mut session, now);
    write(&mut session, B, &[BORDER], now);
    session.on_time(now + Duration::from_millis(900));
    assert_eq!(messages(&mut session), [""; 0], "it would have to wait for A at the third border, and A for it");
}

#[test]
fn a_state_of_a_rest_is_not_waited_for_where_all_save() {
    let now = Instant::now();
    let mut plan = plan(2);
    plan.spec.max_rollback = NonZeroU32::new(1);
    let mut session = running(plan, Limits::default(), now);
    round(&mut session, now);
    write(&mut session, B, &[BORDER], now);
    let now = now + Duration::from_secs(2);
    session.on_time(now);
    assert_eq!(messages(&mut session), [r#"{"type":"border","number":1,"save":true}"#]);
    write(&mut session, B, &[SAVE], now);
    session.answered(B, ONE, 2, &Reply::Done, now);
    round(&mut session, now);
    write(&mut session, B, &[SAVE], now);
    let reports = reports(&mut session);
    let stored = reports.iter().any(|it| matches!(it, AgentReport::StoreCheckpoint { role: B, .. }));
    assert!(stored, "A has no state at the first border, and never will have: {reports:?}");
}

/// Both of them have saved a state that the stable line has not passed, and save another one.
fn ahead(now: Instant) -> (Session, Plan) {
    let mut plan = plan(1);
    plan.spec.max_rollback = NonZeroU32::new(1);
    let mut session = running(plan.clone(), Limits::default(), now);
    plan.revision = 2;
    for position in [2, 4] {
        round(&mut session, now);
        write(&mut session, A, &[SAVE], now);
        let stored = reports(&mut session).iter().any(|it| matches!(it, AgentReport::StoreCheckpoint { role: A, .. }));
        assert_eq!(stored, position == 2, "a failure would take two saved states from it");
        session.answered(A, ONE, position, &Reply::Done, now);
    }
    (session, plan)
}

#[test]
fn whoever_is_far_ahead_waits_for_the_stable_line() {
    let now = Instant::now();
    let (mut session, mut plan) = ahead(now);
    let rise = Order { stable: vec![2, 2], ..plan.next(Goal::Run) };
    session.apply_order(rise, now);
    let reports = reports(&mut session);
    assert!(reports.iter().any(|it| matches!(it, AgentReport::StoreCheckpoint { role: A, .. })), "{reports:?}");
}

#[test]
fn nobody_waits_for_ever_for_others_to_save_their_states() {
    let now = Instant::now();
    let (mut session, _) = ahead(now);
    session.on_time(now + Duration::from_secs(9));
    assert!(reports(&mut session).iter().all(|it| !matches!(it, AgentReport::Warn { .. })));
    session.on_time(now + Duration::from_secs(10));
    let reports = reports(&mut session);
    let warned =
        |it: &AgentReport| matches!(it, AgentReport::Warn { role: A, warning: Warning::FarAhead { most: 1 }, .. });
    assert!(reports.iter().any(warned), "{reports:?}");
    assert!(reports.iter().any(|it| matches!(it, AgentReport::StoreCheckpoint { role: A, .. })), "{reports:?}");
}

#[test]
fn a_worker_that_only_sends_and_saves_need_not_read() {
    let now = Instant::now();
    let stream = image("Stream", &["A", "B"], &[&[("1", &[("B!m", 0)])], &[("1", &[("A?m", 0)])]]);
    let plan = Plan::launch(stream, Mode::Checkpoint, Retention::Retained, &["here"; 2]);
    let mut session = running(plan, Limits::default(), now);
    let mut told = Vec::new();
    for position in 1..=100 {
        write(&mut session, A, &[r#"{"type":"send","to":"B","label":"m"}"#, SAVE], now);
        let effects = session.take_effects().into_iter().map(|effect| format!("{effect:?}")).collect::<String>();
        assert!(effects.contains("StoreCheckpoint"), "{position}");
        session.answered(A, ONE, position, &Reply::Done, now);
        told.extend(messages(&mut session));
    }
    assert!(told.len() < 100, "its pipe would be full");
    session.written(A, ONE, told.len(), now);
    assert_eq!(messages(&mut session), [r#"{"type":"stored","position":100}"#]);
}
