//! Reports of long waits.

use rekindle_statemachine::waiting::{Blocked, WaitReason};

use super::*;
use crate::session::rules::waits::REPORT_DELAY;
use crate::session::testing::ping_pong;

const RECEIVE: &str = r#"{"type":"receive"}"#;

/// What the cluster is told of waits: how far the role has got, or that it goes on.
fn told(session: &mut Session) -> Vec<(RoleId, Option<Blocked>)> {
    let told = |command| match command {
        AgentReport::ReportBlocked { role, blocked, .. } => Some((role, Some(blocked))),
        AgentReport::ReportHold { role, hold: None, .. } => Some((role, None)),
        _ => None,
    };
    reports(session).into_iter().filter_map(told).collect()
}

fn from_a() -> Blocked {
    let on = WaitReason::Message { from: vec![A] };
    Blocked { on, sent: [].into_iter().collect(), received: [].into_iter().collect(), full: Vec::new() }
}

#[test]
fn a_long_wait_is_told_once_with_its_end_and_again_when_the_cluster_asks() {
    let start = Instant::now();
    let mut plan = Plan::launch(ping_pong(), Mode::Restart, Retention::Retained, &["here"; 2]);
    let mut session = running(plan.clone(), Limits::default(), start);
    plan.revision += 1;
    assert_eq!(session.next_deadline(), None, "nobody waits");
    // The worker has taken its time before it asks: that was no waiting.
    let asked = start + REPORT_DELAY * 3;
    write(&mut session, B, &[RECEIVE], asked);
    assert_eq!(session.next_deadline(), Some(asked + REPORT_DELAY));
    session.on_time(asked + REPORT_DELAY / 2);
    assert_eq!(told(&mut session), []);
    session.on_time(asked + REPORT_DELAY);
    assert_eq!(told(&mut session), [(B, Some(from_a()))]);
    assert_eq!(session.next_deadline(), None);
    session.on_time(asked + REPORT_DELAY * 2);
    assert_eq!(told(&mut session), [], "once");
    session.apply_order(plan.next(Goal::Run), asked + REPORT_DELAY * 2);
    assert_eq!(told(&mut session), [(B, Some(from_a()))], "it is asked whether it waits still");
    let sent = asked + REPORT_DELAY * 2;
    write(&mut session, A, &[r#"{"type":"send","to":"B","label":"ping"}"#], sent);
    assert_eq!(told(&mut session), [(B, None)]);
    session.apply_order(plan.next(Goal::Run), sent);
    assert_eq!(told(&mut session), [], "it does not wait any more");
    // What is usual for it is not told each time.
    write(&mut session, B, &[r#"{"type":"send","to":"A","label":"pong"}"#, RECEIVE], sent);
    assert_eq!(session.next_deadline(), Some(sent + REPORT_DELAY * 4));
}

#[test]
fn whoever_computes_is_held_or_stopped_does_not_wait_for_others() {
    let start = Instant::now();
    let mut plan = Plan::launch(ping_pong(), Mode::Restart, Retention::Retained, &["here"; 2]);
    let mut session = running(plan.clone(), Limits::default(), start);
    plan.revision += 1;
    write(&mut session, B, &[RECEIVE], start);
    session.suspend(true, start);
    assert_eq!(session.next_deadline(), None);
    session.on_time(start + REPORT_DELAY * 2);
    assert_eq!(told(&mut session), []);
    let back = start + REPORT_DELAY * 2;
    session.suspend(false, back);
    assert_eq!(session.next_deadline(), Some(back + REPORT_DELAY), "it had no chance to hear anything");
    session.apply_order(plan.freeze(&[B]), back);
    session.on_time(back + REPORT_DELAY);
    assert_eq!(told(&mut session), []);
}

#[test]
fn a_sender_waits_for_the_one_whose_channel_is_full_and_that_one_says_so() {
    let start = Instant::now();
    let stream = image(
        "Stream",
        &["A", "B", "C"],
        &[
            &[("1", &[("B!x", 0)])],
            &[("2", &[("C?go", 1)]), ("1", &[("A?x", 1)])],
            &[("2", &[("B!go", 1)]), ("end", &[])],
        ],
    );
    let plan = Plan::launch(stream, Mode::Restart, Retention::Retained, &["here"; 3]);
    let mut session = running(plan, Limits { channel_bytes: 100, ..Limits::default() }, start);
    write(&mut session, B, &[RECEIVE], start);
    session.on_time(start + REPORT_DELAY);
    let from_c = |held: u64, full: Vec<RoleId>| {
        let on = WaitReason::Message { from: vec![RoleId(2)] };
        Blocked { on, sent: [].into_iter().collect(), received: [(A, held)].into_iter().collect(), full }
    };
    assert_eq!(told(&mut session), [(B, Some(from_c(0, vec![])))]);
    let full = start + REPORT_DELAY;
    write(&mut session, A, &[r#"{"type":"send","to":"B","label":"x"}"#; 9], full);
    let held = session.roles[&B].inboxes[&A].held();
    assert!((1..9).contains(&held));
    assert_eq!(told(&mut session), [(B, Some(from_c(held, vec![A])))], "nothing more of A has room");
    session.on_time(full + REPORT_DELAY);
    let sent = session.roles[&A].sent();
    let waits = Blocked { on: WaitReason::Capacity { to: B }, sent, received: [].into_iter().collect(), full: vec![] };
    assert_eq!(told(&mut session), [(A, Some(waits))]);
}
