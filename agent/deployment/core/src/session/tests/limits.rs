//! What a session makes of limits: whoever works well waits at them, and is told of.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::History;
use rekindle_protocol::image::Image;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::command::{AgentReport, FailureCause, Hold, Rejection, Reply, Warning};
use rekindle_statemachine::effect::{Goal, Order};
use rekindle_statemachine::limits::history_of;
use rekindle_wire::limits::Limits;

use super::{A, B, ONE, messages, reports, rounds, running, write};
use crate::role::Exit;
use crate::session::testing::{Plan, image};
use crate::session::{Effect, Session};

const SEND: &str = r#"{"type":"send","to":"B","label":"m"}"#;

/// A sends to B, for ever.
fn stream() -> Image {
    image("Stream", &["A", "B"], &[&[("1", &[("B!m", 0)])], &[("1", &[("A?m", 0)])]])
}

/// The order that answers an urgent request for checkpoints.
fn save_at_every_border(session: &mut Session, plan: &mut Plan, now: Instant) {
    session.apply_order(Order { save_every: Some(NonZeroU64::MIN), ..plan.next(Goal::Run) }, now);
}

fn held(commands: &[AgentReport]) -> Vec<Option<Hold>> {
    let hold = |command: &AgentReport| match command {
        AgentReport::ReportHold { hold, .. } => Some(hold.clone()),
        _ => None,
    };
    commands.iter().filter_map(hold).collect()
}

fn warned(commands: &[AgentReport]) -> Vec<&Warning> {
    let mut warnings = Vec::new();
    for command in commands {
        if let AgentReport::Warn { warning, .. } = command {
            warnings.push(warning);
        }
    }
    warnings
}

/// A history that is longer than the cluster takes would be refused, and the role never restarted.
#[test]
fn a_worker_that_crashes_at_the_limit_of_events_is_reported_with_as_many_as_there_may_be() {
    let now = Instant::now();
    let mut plan = Plan::launch(stream(), Mode::Checkpoint, Retention::Retained, &["here", "there"]);
    let most = history_of(&plan.image, A);
    let before = most as u64 - 2;
    let restart = plan.roles[A.index()].restart.as_mut().expect("it is launched");
    restart.history = History::of(vec![0; most - 2]);
    (restart.base, restart.sent) = (before, [(B, before)].into_iter().collect::<Counts>());
    let mut session = running(plan.clone(), Limits::default(), now);
    save_at_every_border(&mut session, &mut plan, now);
    write(&mut session, A, &[SEND; 5], now);
    let told = reports(&mut session);
    assert_eq!(held(&told), [Some(Hold::Events)], "the others wait for the stable line");
    session.exited(A, ONE, Exit::Status(1), "", now);
    match reports(&mut session).as_slice() {
        [AgentReport::ReportFailure { role: A, history, .. }] => assert_eq!(history.steps.len(), most),
        other => panic!("{other:?}"),
    }
}

#[test]
fn what_the_cluster_has_no_room_for_is_asked_for_again_and_the_worker_waits_and_goes_on() {
    let mut now = Instant::now();
    let plan = Plan::launch(stream(), Mode::Checkpoint, Retention::Retained, &["here"; 2]);
    let limits = Limits { pending_checkpoints: 3, ..Limits::default() };
    let mut session = running(plan, limits, now);
    let stored = |commands: &[AgentReport]| -> Vec<u64> {
        let position = |command: &AgentReport| match command {
            AgentReport::StoreCheckpoint { after, steps, .. } => Some(after + steps.len() as u64),
            _ => None,
        };
        commands.iter().filter_map(position).collect()
    };
    let save = r#"{"type":"checkpoint","data":7}"#;
    write(&mut session, A, &[SEND, save, SEND, save], now);
    assert_eq!(stored(&reports(&mut session)), [1, 2]);
    let full = Reply::Rejected(Rejection::Limit { what: "bytes".into(), limit: 1 });
    session.answered(A, ONE, 1, &full, now);
    // There was room for the first one a moment later, but the second one comes after it.
    session.answered(A, ONE, 2, &Reply::Rejected(Rejection::Invalid("a gap".into())), now);
    let told = reports(&mut session);
    assert!(matches!(warned(&told)[..], [Warning::NotStored { .. }]), "{told:?}");
    assert_eq!(stored(&told), [0; 0], "not at once");
    write(&mut session, A, &[SEND, save, SEND, save, SEND], now);
    assert_eq!(held(&reports(&mut session)), [Some(Hold::Checkpoints)], "whoever looks sees why it waits");
    assert_eq!(session.describe(now)[0].position, 4);

    let mut pauses = Vec::new();
    for _ in 0..8 {
        let next = session.next_deadline().expect("it is asked again");
        pauses.push(next - now);
        now = next;
        session.on_time(now);
        assert_eq!(stored(&reports(&mut session)), [1], "one alone asks whether there is room");
        session.answered(A, ONE, 1, &full, now);
        assert!(warned(&reports(&mut session)).is_empty(), "it is known");
    }
    assert!(pauses.is_sorted() && pauses[0] == Duration::from_secs(1) && pauses[7] == Duration::from_secs(30));
    session.on_time(now + Duration::from_secs(30));
    session.take_effects();
    session.answered(A, ONE, 1, &Reply::Done, now);
    let told = reports(&mut session);
    assert_eq!((held(&told), stored(&told)), (vec![None], vec![2, 3, 4]));
    assert_eq!(session.describe(now)[0].position, 5, "it goes on by itself");
}

#[test]
fn a_state_that_is_too_large_is_refused_and_its_worker_goes_on() {
    let now = Instant::now();
    let plan = Plan::launch(rounds(), Mode::Checkpoint, Retention::Retained, &["here"; 2]);
    let mut session = running(plan, Limits::default(), now);
    let large = format!(r#"{{"type":"checkpoint","data":"{}"}}"#, "x".repeat(70_000));
    let ask = r#"{"type":"send","to":"B","label":"ask"}"#;
    write(&mut session, A, &[ask, &large, &large, r#"{"type":"checkpoint","path":"state"}"#], now);
    let mut effects = session.take_effects();
    let failed = |effect: &Effect| matches!(effect, Effect::Stop { .. });
    assert!(!effects.iter().any(failed));
    let commands = effects.extract_if(.., |effect| matches!(effect, Effect::Report(_)));
    let commands: Vec<AgentReport> = commands
        .map(|effect| match effect {
            Effect::Report(report) => report.command,
            other => panic!("{other:?}"),
        })
        .collect();
    assert!(
        matches!(warned(&commands)[..], [Warning::NotStored { message }] if message.contains("70002 bytes")),
        "once"
    );
    let refused = effects.iter().filter(|effect| match effect {
        Effect::Write { line, .. } => line.starts_with(br#"{"type":"refused","position":1,"#),
        _ => false,
    });
    assert_eq!(refused.count(), 3);
    // What fits is stored as ever.
    write(&mut session, A, &[r#"{"type":"checkpoint","data":1}"#], now);
    session.answered(A, ONE, 1, &Reply::Done, now);
    assert_eq!(messages(&mut session), [r#"{"type":"stored","position":1}"#]);
}

/// It would say the same again. Nobody is to be restarted for that twice.
#[test]
fn a_line_that_is_too_long_is_nothing_to_try_again() {
    let now = Instant::now();
    let plan = Plan::launch(stream(), Mode::Restart, Retention::Retained, &["here"; 2]);
    let mut session = running(plan, Limits::default(), now);
    session.lines(A, ONE, vec![(rekindle_wire::json_lines::WorkerLine::TooLong { longest: 100 }, 101)], now);
    match reports(&mut session).as_slice() {
        [.., AgentReport::ReportFailure { role: A, cause: FailureCause::CannotRun { message }, .. }] => {
            assert!(message.contains("`max_line`"), "{message}");
        }
        other => panic!("{other:?}"),
    }
}

/// Messages are kept at both ends, and a role may send to many.
#[test]
fn what_is_kept_of_messages_that_a_role_has_sent_is_limited_too() {
    let now = Instant::now();
    let mut plan = Plan::launch(stream(), Mode::Stateless, Retention::Durable, &["here", "there"]);
    let mut session = running(plan.clone(), Limits { kept_bytes: 1_000, ..Limits::default() }, now);
    save_at_every_border(&mut session, &mut plan, now);
    let go_on = |session: &mut Session| -> u64 {
        for _ in 0..20 {
            write(session, A, &[SEND], now);
            let sent = session.describe(now)[0].position;
            session.acknowledged(&[super::held_by(B, sent)], now);
        }
        session.describe(now)[0].position
    };
    let first = go_on(&mut session);
    assert!((1..20).contains(&first), "{first}");
    session.sync(u64::MAX, now);
    assert!(held(&reports(&mut session)).contains(&Some(Hold::Messages)));
    plan.revision = 3;
    let rise = Order { stable: vec![first, first], ..plan.next(Goal::Run) };
    session.apply_order(rise, now);
    assert!(go_on(&mut session) > first, "it goes on once the stable line has risen");
}

/// Between roles of one agent nothing else waits for the disk, and every report would stand behind all that they have said.
#[test]
fn workers_do_not_outrun_the_disk() {
    let now = Instant::now();
    let plan = Plan::launch(stream(), Mode::Stateless, Retention::Durable, &["here"; 2]);
    let mut session = running(plan, Limits { unsynced_bytes: 200, ..Limits::default() }, now);
    write(&mut session, A, &[SEND; 5], now);
    for sent in [2, 4] {
        let sender = session.describe(now).swap_remove(0);
        assert_eq!((sender.sent, &*sender.waits_for), (sent, "waits for messages to be written to disk"));
        session.sync(session.asked(), now);
    }
    assert_eq!(session.describe(now)[0].sent, 5);
}

#[test]
fn who_says_much_does_not_keep_the_disk_from_who_says_little() {
    let now = Instant::now();
    let talk = image("Talk", &["A", "B"], &[&[("1", &[("B!m", 0), ("B?m", 0)])], &[("1", &[("A!m", 0), ("A?m", 0)])]]);
    let plan = Plan::launch(talk, Mode::Stateless, Retention::Durable, &["here"; 2]);
    let mut session = running(plan, Limits { unsynced_bytes: 200, ..Limits::default() }, now);
    write(&mut session, A, &[SEND; 5], now);
    write(&mut session, B, &[&*SEND.replace('B', "A"); 2], now);
    assert_eq!(session.describe(now).iter().map(|role| role.sent).collect::<Vec<_>>(), [2, 1]);
}
