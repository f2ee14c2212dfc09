//! Single rules of a session that no random schedule would miss or notice.

mod checkpoints;
mod exits;
mod failures;
mod limits;
mod outputs;
mod pressure;
mod relocation;
mod steps;
mod waits;

use std::time::{Duration, Instant};

use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::command::{AgentReport, FailureCause, Hold, Rejection, Reply, Warning};
use rekindle_statemachine::effect::{Goal, Order, Place};
use rekindle_statemachine::ids::{AgentId, Generation, Incarnation};
use rekindle_wire::json_lines::WorkerLine;
use rekindle_wire::limits::Limits;

use super::testing::{GENERATION, Plan, image, session_id};
use super::{Effect, Session, Setup, Wire};
use crate::channel::message::{Acknowledgement, RoutedMessage};
use crate::channel::outbox::Route;
use crate::role::Exit;

pub(super) const ONE: Incarnation = Incarnation(1);
pub(super) const A: RoleId = RoleId(0);
pub(super) const B: RoleId = RoleId(1);
const C: RoleId = RoleId(2);

/// `A` and `B` send to `C`, which takes what comes first.
fn fan_in() -> Image {
    image(
        "FanIn",
        &["A", "B", "C"],
        &[&[("1", &[("C!m", 0)])], &[("2", &[("C!n", 0)])], &[("1|2", &[("A?m", 0), ("B?n", 0)])]],
    )
}

/// The agent `here` of a running session; roles of other agents are elsewhere.
pub(super) fn running(mut plan: Plan, limits: Limits, now: Instant) -> Session {
    let order = plan.order();
    let Goal::Restore(restore) = &order.goal else { panic!("no restore") };
    let setup = Setup { me: AgentId("here".to_owned()), limits, faults: vec![], blobs: false };
    let mut session = Session::new(setup, session_id(), GENERATION, restore);
    session.apply_order(order, now);
    for role in plan.image.role_ids() {
        session.started(role, ONE, now);
    }
    session.apply_order(plan.next(Goal::Run), now);
    session.take_effects();
    session
}

pub(super) fn write(session: &mut Session, role: RoleId, lines: &[&str], now: Instant) {
    let lines = lines.iter().map(|line| (WorkerLine::parse(line.as_bytes()), line.len())).collect();
    session.lines(role, ONE, lines, now);
}

pub(super) fn reports(session: &mut Session) -> Vec<AgentReport> {
    let effects = session.take_effects().into_iter();
    effects
        .filter_map(|effect| match effect {
            Effect::Report(report) => Some(report.command),
            _ => None,
        })
        .collect()
}

/// Accepts every message, and counts them.
pub(super) struct CountingWire(pub(super) usize);

impl Wire for CountingWire {
    fn route(&mut self, _address: &str) -> Option<Route> {
        Some(1)
    }

    fn transmit(&mut self, _address: &str, _route: Route, _parcel: RoutedMessage) -> bool {
        self.0 += 1;
        true
    }
}

/// The agent of `C` holds so many messages of `A`.
fn held(held: u64) -> Acknowledgement {
    held_by(C, held)
}

pub(super) fn held_by(to: RoleId, held: u64) -> Acknowledgement {
    Acknowledgement { from: A, to, held, again: false, unknown: false, incarnation: ONE, receiver: ONE }
}

fn messages(session: &mut Session) -> Vec<String> {
    let effects = session.take_effects().into_iter();
    effects
        .filter_map(|effect| match effect {
            Effect::Write { line, .. } => Some(String::from_utf8(line).expect("text").trim().to_owned()),
            _ => None,
        })
        .collect()
}

#[test]
fn a_role_is_done_only_when_every_send_of_it_is_held() {
    let now = Instant::now();
    let once = image(
        "Once",
        &["A", "B", "C"],
        &[&[("1", &[("C!m", 1)]), ("end", &[])], &[("end", &[])], &[("1", &[("A?m", 1)]), ("end", &[])]],
    );
    let plan = Plan::launch(once, Mode::Restart, Retention::Retained, &["here", "there", "there"]);
    let mut session = running(plan, Limits::default(), now);
    write(&mut session, A, &[r#"{"type":"send","to":"C","label":"m"}"#], now);
    session.exited(A, ONE, Exit::Status(0), "", now);
    let finished = |session: &mut Session| {
        reports(session).iter().any(|command| matches!(command, AgentReport::FinishRole { .. }))
    };
    assert!(!finished(&mut session), "the message may still be lost with this supervisor");
    session.acknowledged(&[held(1)], now);
    assert!(finished(&mut session));
    assert!(!finished(&mut session), "once");
}

/// After its receiver was sent back, a message goes again. It may get there before the order does: then the answer is that of
/// the process before, and says nothing about what the next one holds.
#[test]
fn an_answer_from_before_its_receiver_was_sent_back_is_asked_for_again() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Restart, Retention::Durable, &["here", "there", "there"]);
    let mut session = running(plan.clone(), Limits::default(), now);
    write(&mut session, A, &[r#"{"type":"send","to":"C","label":"m"}"#], now);
    session.sync(u64::MAX, now);
    let mut wire = CountingWire(0);
    session.pump(&mut wire, now);
    assert_eq!(wire.0, 1);
    (plan.revision, plan.recovery) = (3, 1);
    for role in &mut plan.roles {
        role.restart = None;
    }
    plan.roles[C.index()].incarnation = Incarnation(2);
    session.apply_order(plan.order(), now);
    session.acknowledged(&[held(1)], now);
    let later = now + Duration::from_secs(1);
    session.on_time(later);
    session.pump(&mut wire, later);
    assert_eq!(wire.0, 2, "it goes again");
    session.acknowledged(&[Acknowledgement { receiver: Incarnation(2), ..held(1) }], later);
    assert_eq!(session.next_deadline(), None);
}

#[test]
fn a_checkpoint_waits_until_every_send_before_it_is_held() {
    let now = Instant::now();
    let plan = Plan::launch(fan_in(), Mode::Checkpoint, Retention::Retained, &["here", "there", "there"]);
    let mut session = running(plan, Limits::default(), now);
    let send = r#"{"type":"send","to":"C","label":"m"}"#;
    write(&mut session, A, &[send, send, r#"{"type":"checkpoint","data":1}"#, send], now);
    session.acknowledged(&[held(1)], now);
    assert_eq!(reports(&mut session), []);
    session.acknowledged(&[held(2)], now);
    let expected = AgentReport::StoreCheckpoint {
        session: session_id(),
        generation: GENERATION,
        role: A,
        incarnation: ONE,
        after: 0,
        steps: vec![0, 0],
        raised: Some(vec![]),
        data: b"1".to_vec().into(),
    };
    assert_eq!(reports(&mut session), [expected]);
    session.answered(A, ONE, 2, &Reply::Done, now);
    assert_eq!(messages(&mut session), [r#"{"type":"stored","position":2}"#]);
}

#[test]
fn messages_are_received_in_the_order_in_which_they_came() {
    let now = Instant::now();
    let plan = Plan::launch(fan_in(), Mode::Restart, Retention::Retained, &["here"; 3]);
    let mut session = running(plan, Limits::default(), now);
    let line =
        |label: &str, payload: u8| format!(r#"{{"type":"send","to":"C","label":"{label}","payload":{payload}}}"#);
    write(&mut session, B, &[&line("n", 1), &line("n", 2)], now);
    write(&mut session, A, &[&line("m", 3)], now);
    write(&mut session, B, &[&line("n", 4)], now);
    session.take_effects();
    let (any, from_a) = (r#"{"type":"receive"}"#, r#"{"type":"receive","from":"A"}"#);
    write(&mut session, C, &[any, from_a, any, any, any], now);
    let payloads: Vec<String> =
        messages(&mut session).iter().map(|line| line[line.len() - 2..line.len() - 1].to_owned()).collect();
    assert_eq!(payloads, ["1", "3", "2", "4"]);
}

#[test]
fn what_is_kept_is_limited_and_past_the_limit_senders_wait_for_the_stable_line() {
    let now = Instant::now();
    for (retention, waits) in [(Retention::Retained, true), (Retention::Volatile, false)] {
        let mut plan = Plan::launch(fan_in(), Mode::Stateless, retention, &["here"; 3]);
        let mut session = running(plan.clone(), Limits { kept_bytes: 1000, ..Limits::default() }, now);
        let received = |session: &mut Session| {
            for _ in 0..20 {
                write(session, A, &[r#"{"type":"send","to":"C","label":"m"}"#], now);
                write(session, C, &[r#"{"type":"receive"}"#], now);
            }
            messages(session).iter().filter(|line| line.contains("message")).count()
        };
        let first = received(&mut session);
        assert_eq!(first < 20, waits, "{first}");
        // The stable line lies behind all that was received.
        let done = first as u64;
        plan.revision = 3;
        let rise = Order { stable: vec![done, 0, done], ..plan.next(Goal::Run) };
        session.apply_order(rise, now);
        assert!(received(&mut session) > 0, "it goes on");
        assert!(reports(&mut session).iter().all(|report| !matches!(report, AgentReport::ReportFailure { .. })));
    }
}

/// A asks B again and again; the border lies before each question.
fn rounds() -> Image {
    let mut image = image(
        "Rounds",
        &["A", "B"],
        &[&[("1", &[("B!ask", 1)]), ("2", &[("B?answer", 0)])], &[("1", &[("A?ask", 1)]), ("2", &[("A!answer", 0)])]],
    );
    for machine in &mut image.machines {
        machine.states[0].border = true;
    }
    image
}

#[test]
fn roles_are_told_to_save_at_the_same_borders() {
    let now = Instant::now();
    let mut plan = Plan::launch(rounds(), Mode::Checkpoint, Retention::Retained, &["here"; 2]);
    plan.spec.checkpoint_every = 3;
    let mut session = running(plan, Limits::default(), now);
    let border = r#"{"type":"border"}"#;
    let (mut told, mut asked) = (Vec::new(), 0);
    for _ in 0..7 {
        // B asks first and gets its answer with the next message.
        write(&mut session, B, &[border, r#"{"type":"receive"}"#], now);
        asked += messages(&mut session).len();
        write(&mut session, A, &[border, r#"{"type":"send","to":"B","label":"ask"}"#], now);
        write(&mut session, B, &[r#"{"type":"send","to":"A","label":"answer"}"#], now);
        write(&mut session, A, &[r#"{"type":"receive"}"#], now);
        told.extend(messages(&mut session).into_iter().filter(|line| line.contains("border")));
    }
    assert_eq!(asked, 0, "a role that can only receive waits for the message");
    let expected = (0..7).flat_map(|number| {
        let save = number > 0 && number % 3 == 0;
        [(); 2].map(|()| format!(r#"{{"type":"border","number":{number},"save":{save}}}"#))
    });
    assert_eq!(told, expected.collect::<Vec<_>>());
}

#[test]
fn a_role_without_state_says_how_far_it_got_and_is_not_told_of_it() {
    let now = Instant::now();
    let mut plan = Plan::launch(rounds(), Mode::Checkpoint, Retention::Retained, &["here"; 2]);
    plan.spec.roles.iter_mut().for_each(|role| role.fresh_at_borders = true);
    let mut session = running(plan, Limits::default(), now);
    let later = now + Duration::from_secs(1);
    let (send, receive) = (
        |to: &str, label: &str| format!(r#"{{"type":"send","to":"{to}","label":"{label}"}}"#),
        r#"{"type":"receive"}"#,
    );
    write(&mut session, A, &[&send("B", "ask"), receive], later);
    write(&mut session, B, &[receive, &send("A", "answer"), receive], later);
    write(&mut session, A, &[&send("B", "ask")], later);
    let mut stored: Vec<(RoleId, u64, Vec<u16>)> = reports(&mut session)
        .into_iter()
        .filter_map(|command| match command {
            AgentReport::StoreCheckpoint { role, after, steps, .. } => Some((role, after, steps)),
            _ => None,
        })
        .collect();
    stored.sort();
    assert_eq!(stored, [(A, 0, vec![0, 0]), (B, 0, vec![0, 0])], "both at border 1");
    session.answered(A, ONE, 2, &Reply::Done, later);
    assert_eq!(messages(&mut session), [""; 0]);
}

#[test]
fn only_a_worker_that_could_act_is_stuck() {
    let start = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Restart, Retention::Retained, &["here"; 3]);
    for role in &mut plan.spec.roles {
        role.stall_timeout_ms = Some(100);
    }
    let limits = Limits { channel_bytes: 1, ..Limits::default() };
    let mut freeze = plan.freeze(&[B]);
    let mut session = running(plan, limits, start);
    write(&mut session, B, &[r#"{"type":"alive"}"#], start);
    // A has no room, B is frozen, C waits for a message of B.
    write(&mut session, A, &[r#"{"type":"send","to":"C","label":"m"}"#; 3], start);
    freeze.revision += 1;
    session.apply_order(freeze.clone(), start);
    write(&mut session, C, &[r#"{"type":"receive","from":"B"}"#], start);
    // Nobody has to do anything now, and it is not yet time to say who waits for whom.
    assert!(session.next_deadline() > Some(start + Duration::from_secs(1)));

    let later = start + Duration::from_millis(60);
    session.apply_order(Order { goal: Goal::Run, ..freeze }, later);
    assert_eq!(session.next_deadline(), Some(later + Duration::from_millis(100)), "B may act again");
    session.on_time(later + Duration::from_millis(99));
    assert_eq!(session.take_effects().iter().filter(|effect| matches!(effect, Effect::Stop { .. })).count(), 0);
    session.on_time(later + Duration::from_millis(100));
    let stopped: Vec<RoleId> = session
        .take_effects()
        .into_iter()
        .filter_map(|effect| match effect {
            Effect::Stop { role, .. } => Some(role),
            _ => None,
        })
        .collect();
    assert_eq!(stopped, [B]);
}

#[test]
fn a_program_that_loads_is_not_stuck_yet() {
    let start = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Restart, Retention::Retained, &["here"; 3]);
    plan.spec.roles[0].stall_timeout_ms = Some(100);
    let mut session = running(plan, Limits::default(), start);
    assert_eq!(session.next_deadline(), Some(start + Duration::from_secs(1)));
    let loaded = start + Duration::from_millis(900);
    write(&mut session, A, &[r#"{"type":"alive"}"#], loaded);
    assert_eq!(session.next_deadline(), Some(loaded + Duration::from_millis(100)));
}

#[test]
fn old_orders_are_ignored() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Restart, Retention::Retained, &["here"; 3]);
    let launch = plan.order();
    let freeze = plan.freeze(&[A]);
    let mut session = running(plan, Limits::default(), now);
    session.apply_order(launch, now);
    session.apply_order(freeze.clone(), now);
    assert_eq!(reports(&mut session), [], "orders from before `Run`");
    // Not below that of the last order.
    session.apply_order(Order { revision: freeze.revision + 1, ..freeze }, now);
    let frozen = reports(&mut session);
    assert!(matches!(frozen.as_slice(), [AgentReport::ReportPosition { .. }]), "{frozen:?}");
}

/// What was said before the last order may never have come, or may be forgotten with the supervisor that heard it.
#[test]
fn every_order_says_where_everybody_is() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Restart, Retention::Retained, &["here", "there", "there"]);
    let mut session = running(plan.clone(), Limits::default(), now);
    assert!(session.involves("there:1"));
    plan.revision += 1;
    for place in &mut plan.places[1..] {
        "elsewhere:2".clone_into(&mut place.address);
    }
    session.apply_order(plan.next(Goal::Run), now);
    assert!(session.involves("elsewhere:2") && !session.involves("there:1"));
    let freeze = plan.freeze(&[]);
    session.apply_order(Order { places: plan.places[..1].to_vec(), ..freeze }, now);
    assert!(!session.involves("elsewhere:2"));
}

#[test]
fn an_acknowledgement_names_the_order_that_was_carried_out_last() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Restart, Retention::Retained, &["here", "there", "there"]);
    let Goal::Restore(restore) = plan.order().goal else { panic!("no restore") };
    let setup = Setup { me: AgentId("here".to_owned()), limits: Limits::default(), faults: vec![], blobs: false };
    let mut session = Session::new(setup, session_id(), GENERATION, &restore);
    let acknowledged = |session: &mut Session| -> Vec<u64> {
        let revision = |command| match command {
            AgentReport::AcknowledgeRestore { revision, .. } => revision,
            _ => None,
        };
        reports(session).into_iter().filter_map(revision).collect()
    };
    session.apply_order(plan.order(), now);
    assert_eq!(acknowledged(&mut session), [0; 0], "its process is not started yet");
    plan.revision += 1;
    session.apply_order(plan.order(), now);
    session.started(A, ONE, now);
    assert_eq!(acknowledged(&mut session), [2]);
    plan.revision += 1;
    session.apply_order(plan.order(), now);
    assert_eq!(acknowledged(&mut session), [3], "the same for an order that says more");
}

#[test]
fn a_role_whose_report_is_refused_pauses_its_session_and_says_why() {
    let now = Instant::now();
    let plan = Plan::launch(fan_in(), Mode::Restart, Retention::Retained, &["here", "there", "there"]);
    let mut session = running(plan, Limits::default(), now);
    let rejection = Rejection::Invalid("event 0 of role `A` is another one in the log".into());
    session.refused(A, Incarnation(7), &rejection, now);
    assert_eq!(reports(&mut session), [], "that process is another one");
    session.refused(A, ONE, &rejection, now);
    match reports(&mut session).as_slice() {
        [AgentReport::ReportFailure { role: A, cause: FailureCause::CannotRun { message }, .. }] => {
            assert!(message.contains("is another one in the log"), "{message}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_role_that_cannot_leave_stays_frozen_if_it_was_frozen_meanwhile() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Stateless, Retention::Retained, &["here"; 3]);
    let mut session = running(plan.clone(), Limits::default(), now);
    session.drain(true, now);
    assert!(reports(&mut session).iter().any(|report| matches!(report, AgentReport::LeaveRole { role: A, .. })));
    plan.revision = 2;
    session.apply_order(plan.freeze(&[A]), now);
    let nowhere = Reply::Rejected(Rejection::NoOtherAgent { role: "A".to_owned() });
    session.may_leave(A, ONE, &nowhere, now);
    write(&mut session, A, &[r#"{"type":"send","to":"C","label":"m"}"#], now);
    assert_eq!(session.describe(now)[0].position, 0);
    session.apply_order(plan.next(Goal::Run), now);
    assert_eq!(session.describe(now)[0].position, 1);
}

/// Else its lease would end, and with it everybody who runs here.
#[test]
fn a_process_that_others_wait_for_has_no_time_to_end_any_more() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Stateless, Retention::Retained, &["here"; 3]);
    let mut session = running(plan.clone(), Limits::default(), now);
    let mut stops = |plan: &Plan| {
        session.apply_order(plan.order(), now);
        let stops = session.take_effects().into_iter().filter_map(|effect| match effect {
            Effect::Stop { role: A, gently } => Some(gently),
            _ => None,
        });
        stops.collect::<Vec<_>>()
    };
    plan.revision = 3;
    plan.roles[0].incarnation = Incarnation(2);
    let restart = plan.roles[0].restart.as_mut().expect("it is restarted");
    restart.former = std::mem::replace(
        &mut plan.places[0],
        Place { agent: AgentId("there".to_owned()), address: "there:1".to_owned() },
    );
    assert_eq!(stops(&plan), [true]);
    plan.revision = 4;
    plan.roles[0].confirm_release = true;
    assert_eq!(stops(&plan), [false]);
}

#[test]
fn a_role_that_has_nowhere_to_go_to_any_more_goes_on_here() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Stateless, Retention::Retained, &["here"; 3]);
    let mut session = running(plan.clone(), Limits::default(), now);
    plan.revision += 1;
    session.apply_order(Order { leaving: vec![A], ..plan.next(Goal::Run) }, now);
    assert!(reports(&mut session).iter().any(|report| matches!(report, AgentReport::LeaveRole { role: A, .. })));
    write(&mut session, A, &[r#"{"type":"send","to":"C","label":"m"}"#], now);
    assert_eq!(session.describe(now)[0].position, 0, "it waits for its answer");
    session.may_leave(A, ONE, &Reply::Done, now);
    plan.revision += 1;
    session.apply_order(plan.next(Goal::Run), now);
    assert_eq!(session.describe(now)[0].position, 1);
}

#[test]
fn orders_to_another_session_of_the_name_are_ignored() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Restart, Retention::Retained, &["here"; 3]);
    let mut session = running(plan.clone(), Limits::default(), now);
    plan.revision += 10;
    session.apply_order(Order { generation: Generation(GENERATION.0 - 1), ..plan.freeze(&[A]) }, now);
    assert_eq!(reports(&mut session), []);
}

#[test]
fn what_grows_towards_a_limit_is_told_once_before_it_gets_there() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Checkpoint, Retention::Retained, &["here"; 3]);
    plan.spec.sizes.line_bytes = 100_000;
    let mut session = running(plan, Limits::default(), now);
    let checkpoint = |bytes: usize| format!(r#"{{"type":"checkpoint","data":"{}"}}"#, "x".repeat(bytes));
    let message = |bytes: usize| format!(r#"{{"type":"send","to":"C","label":"m","payload":"{}"}}"#, "x".repeat(bytes));
    let mut warnings = |line: String| -> Vec<Warning> {
        write(&mut session, A, &[&line], now);
        let warning = |command| match command {
            AgentReport::Warn { warning, .. } => Some(warning),
            _ => None,
        };
        reports(&mut session).into_iter().filter_map(warning).collect()
    };
    assert_eq!(warnings(checkpoint(50_000)), []);
    assert_eq!(warnings(checkpoint(60_000)), [Warning::LargeCheckpoint { bytes: 60_002, limit: 65_536 }]);
    assert_eq!(warnings(checkpoint(61_000)), []);
    assert_eq!(warnings(message(70_000)), []);
    assert!(matches!(warnings(message(90_000))[..], [Warning::LongLine { limit: 100_000, .. }]));
    assert_eq!(warnings(message(91_000)), []);
}
