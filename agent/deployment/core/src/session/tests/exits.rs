//! What is left of a worker's life after its last event.

use std::time::{Duration, Instant};

use rekindle_protocol::image::Image;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::command::AgentReport;
use rekindle_statemachine::effect::{Goal, Order, Place};
use rekindle_statemachine::waiting::WaitReason;
use rekindle_wire::limits::Limits;

use super::{A, B, CountingWire, ONE, held_by, reports, running, write};
use crate::role::Exit;
use crate::session::Effect;
use crate::session::testing::{Plan, image};

/// `A` sends one message to `B`.
fn once() -> Image {
    image("Once", &["A", "B"], &[&[("1", &[("B!m", 1)]), ("end", &[])], &[("1", &[("A?m", 1)]), ("end", &[])]])
}

#[test]
fn what_a_worker_prints_after_its_last_event_undoes_nothing() {
    let now = Instant::now();
    let plan = Plan::launch(once(), Mode::Restart, Retention::Retained, &["here", "there"]);
    let send = r#"{"type":"send","to":"B","label":"m"}"#;
    let receive = r#"{"type":"receive"}"#;
    for (lines, fails) in
        [([send, "bye"], false), ([send, receive], false), (["hello", send], true), ([send, send], true)]
    {
        let mut session = running(plan.clone(), Limits::default(), now);
        write(&mut session, A, &lines, now);
        let failed = reports(&mut session).iter().any(|command| matches!(command, AgentReport::ReportFailure { .. }));
        assert_eq!(failed, fails, "{lines:?}");
    }
}

#[test]
fn a_process_that_goes_on_after_its_last_event_is_told_once() {
    let now = Instant::now();
    let plan = Plan::launch(once(), Mode::Restart, Retention::Retained, &["here", "there"]);
    let mut session = running(plan, Limits::default(), now);
    write(&mut session, A, &[r#"{"type":"send","to":"B","label":"m"}"#], now);
    session.acknowledged(&[held_by(B, 1)], now);
    session.take_effects();
    let later = session.next_deadline().expect("somebody is to be told");
    for told in [1, 0] {
        session.on_time(later);
        let warnings = session.take_effects().into_iter().filter(|effect| matches!(effect, Effect::Warn { .. }));
        assert_eq!(warnings.count(), told);
    }
    assert_eq!(session.next_deadline(), None);
}

#[test]
fn a_process_that_hangs_after_its_last_event_is_stopped_and_its_role_is_done() {
    let now = Instant::now();
    let mut plan = Plan::launch(once(), Mode::Restart, Retention::Retained, &["here", "there"]);
    plan.spec.roles[0].stall_timeout_ms = Some(100);
    let mut session = running(plan, Limits::default(), now);
    write(&mut session, A, &[r#"{"type":"send","to":"B","label":"m"}"#], now);
    session.acknowledged(&[held_by(B, 1)], now);
    session.take_effects();
    let later = now + Duration::from_millis(100);
    session.on_time(later);
    assert!(session.take_effects().iter().any(|effect| matches!(effect, Effect::Stop { role: A, .. })));
    session.exited(A, ONE, Exit::Signal(9), "", later);
    let reports = reports(&mut session);
    assert!(matches!(reports.as_slice(), [AgentReport::FinishRole { .. }]), "{reports:?}");
}

/// Without a protocol to go by, who starts over sends again what others have heard, and may be done with.
#[test]
fn whoever_has_done_its_last_event_keeps_nobody_waiting_for_room() {
    let now = Instant::now();
    let many = image("Many", &["A", "B"], &[&[("1", &[("B!m", 0)])], &[("1", &[("A?m", 1)]), ("end", &[])]]);
    let plan = Plan::launch(many, Mode::Restart, Retention::Retained, &["here"; 2]);
    let mut session = running(plan, Limits { channel_bytes: 1, ..Limits::default() }, now);
    write(&mut session, B, &[r#"{"type":"receive"}"#], now);
    write(&mut session, A, &[r#"{"type":"send","to":"B","label":"m"}"#; 5], now);
    assert!(session.describe(now).iter().all(|role| role.awaits.is_empty()), "{:?}", session.describe(now));
}

#[test]
fn what_is_sent_to_a_role_that_is_done_and_gone_counts_as_held() {
    let now = Instant::now();
    let mut plan = Plan::launch(once(), Mode::Restart, Retention::Retained, &["here", "there"]);
    let mut session = running(plan.clone(), Limits::default(), now);
    plan.revision = 2;
    plan.places[1] = Place::default();
    session.apply_order(Order { outlived: vec![B], ..plan.next(Goal::Run) }, now);
    write(&mut session, A, &[r#"{"type":"send","to":"B","label":"m"}"#], now);
    session.exited(A, ONE, Exit::Status(0), "", now);
    session.pump(&mut CountingWire(0), now);
    let reports = reports(&mut session);
    assert!(matches!(reports.as_slice(), [AgentReport::FinishRole { .. }]), "{reports:?}");
}

#[test]
fn a_role_that_has_ended_and_is_not_done_says_for_whom_it_waits() {
    let now = Instant::now();
    let plan = Plan::launch(once(), Mode::Restart, Retention::Retained, &["here", "there"]);
    let mut session = running(plan, Limits::default(), now);
    write(&mut session, A, &[r#"{"type":"send","to":"B","label":"m"}"#], now);
    session.exited(A, ONE, Exit::Status(0), "", now);
    session.take_effects();
    session.on_time(now + Duration::from_secs(5));
    let on = WaitReason::Capacity { to: B };
    let told = |it: &AgentReport| matches!(it, AgentReport::ReportBlocked { role: A, blocked, .. } if blocked.on == on);
    let reports = reports(&mut session);
    assert!(reports.iter().any(told), "{reports:?}");
}
