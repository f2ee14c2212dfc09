//! Steps of workers: what they are told, and what waits for the cluster.

use rekindle_statemachine::command::Step;
use rekindle_statemachine::limits::STEP_RESULT_BYTES;

use super::*;

const STEP: &str = r#"{"type":"step","key":"k"}"#;
const RESULT: &str = r#"{"type":"result","key":"k","data":7}"#;
const SEND: &str = r#"{"type":"send","to":"C","label":"m"}"#;

fn fan_in_here(mode: Mode, now: Instant) -> (Plan, Session) {
    let plan = Plan::launch(fan_in(), mode, Retention::Retained, &["here"; 3]);
    let session = running(plan.clone(), Limits::default(), now);
    (plan, session)
}

/// What a session has asked the cluster of a step: by key, or key and result.
fn asked(session: &mut Session) -> Vec<String> {
    let said = |command| match command {
        AgentReport::BeginStep { key, number, .. } => Some(format!("{number}: {key}")),
        AgentReport::EndStep { key, result, .. } => Some(format!("{key} = {}", String::from_utf8_lossy(&result))),
        _ => None,
    };
    reports(session).into_iter().filter_map(said).collect()
}

#[test]
fn what_follows_a_result_waits_until_the_cluster_has_it() {
    let now = Instant::now();
    let (_, mut session) = fan_in_here(Mode::Restart, now);
    write(&mut session, A, &[STEP, RESULT, SEND], now);
    assert_eq!(asked(&mut session), ["1: k"]);
    session.step_answered(A, ONE, Reply::Step(Step::New), now);
    let effects = session.take_effects();
    let told =
        effects.iter().any(|effect| matches!(effect, Effect::Write { line, .. } if line.ends_with(b"\"new\"}\n")));
    let told_the_cluster = |effect: &Effect| matches!(effect, Effect::Report(report) if matches!(report.command, AgentReport::EndStep { .. }));
    assert!(told && effects.iter().any(told_the_cluster), "{effects:?}");
    assert_eq!(session.describe(now)[0].position, 0, "nobody hears of it yet");
    assert_eq!(session.describe(now)[0].waits_for, "waits for the cluster to record a step");
    session.step_answered(A, ONE, Reply::Done, now);
    assert_eq!(messages(&mut session), [r#"{"type":"remembered","key":"k"}"#]);
    assert_eq!(session.describe(now)[0].position, 1);
}

#[test]
fn a_worker_is_told_what_is_known_of_a_step() {
    let now = Instant::now();
    for (line, reply, expected) in [
        (STEP, Step::Unknown, r#"{"type":"step","key":"k","state":"unknown"}"#),
        (r#"{"type":"step","key":"k","idempotent":true}"#, Step::Unknown, r#"{"type":"step","key":"k","state":"new"}"#),
        (STEP, Step::Done(b"[7]".to_vec()), r#"{"type":"step","key":"k","state":"done","result":[7]}"#),
    ] {
        let (_, mut session) = fan_in_here(Mode::Restart, now);
        write(&mut session, A, &[line], now);
        session.step_answered(A, ONE, Reply::Step(reply), now);
        assert_eq!(messages(&mut session), [expected]);
    }
}

/// A recovery stops events. What was done outside has happened, and the next process is to know.
#[test]
fn a_result_is_told_also_while_the_role_is_frozen() {
    let now = Instant::now();
    let (mut plan, mut session) = fan_in_here(Mode::Restart, now);
    write(&mut session, A, &[STEP], now);
    session.step_answered(A, ONE, Reply::Step(Step::New), now);
    session.apply_order(plan.freeze(&[A]), now);
    session.take_effects();
    write(&mut session, A, &[RESULT, SEND], now);
    assert_eq!(asked(&mut session), ["k = 7"]);
    session.step_answered(A, ONE, Reply::Done, now);
    assert_eq!(session.describe(now)[0].position, 0);
    session.apply_order(plan.next(Goal::Run), now);
    assert_eq!(session.describe(now)[0].position, 1);
}

#[test]
fn what_a_worker_said_of_a_step_before_it_died_counts() {
    let now = Instant::now();
    let (_, mut session) = fan_in_here(Mode::Restart, now);
    write(&mut session, A, &[STEP], now);
    session.step_answered(A, ONE, Reply::Step(Step::New), now);
    write(&mut session, A, &[RESULT], now);
    session.exited(A, ONE, Exit::Signal(9), "", now);
    let told = reports(&mut session);
    assert!(matches!(told.as_slice(), [AgentReport::BeginStep { .. }, AgentReport::EndStep { .. }]), "{told:?}");
    session.step_answered(A, ONE, Reply::Done, now);
    assert!(matches!(reports(&mut session).as_slice(), [AgentReport::ReportFailure { .. }]));
}

#[test]
fn where_no_more_steps_can_be_remembered_the_worker_waits_for_the_stable_line() {
    let now = Instant::now();
    let (mut plan, mut session) = fan_in_here(Mode::Stateless, now);
    write(&mut session, A, &[SEND, STEP], now);
    session.take_effects();
    let full = Rejection::Limit { what: "steps".into(), limit: 1 };
    session.step_answered(A, ONE, Reply::Rejected(full), now);
    let held = reports(&mut session);
    assert!(
        matches!(
            held.as_slice(),
            [
                AgentReport::RequestCheckpoints { every: 1, .. },
                AgentReport::ReportHold { hold: Some(Hold::Outside), .. }
            ]
        ),
        "{held:?}"
    );
    write(&mut session, A, &[RESULT], now);
    assert_eq!(reports(&mut session), [], "it is not asked again and again");
    let rise = Order { stable: vec![1, 0, 0], ..plan.next(Goal::Run) };
    session.apply_order(rise, now);
    assert_eq!(asked(&mut session), ["2: k"]);
}

#[test]
fn a_result_of_nothing_and_one_that_is_too_large_are_violations() {
    let now = Instant::now();
    let large = format!(r#"{{"type":"result","key":"k","data":"{}"}}"#, "x".repeat(STEP_RESULT_BYTES));
    for (begun, line, said) in [
        (false, RESULT, "that it has not begun"),
        (true, &large, ": store larger results elsewhere, and return a reference"),
    ] {
        let (_, mut session) = fan_in_here(Mode::Restart, now);
        if begun {
            write(&mut session, A, &[STEP], now);
            session.step_answered(A, ONE, Reply::Step(Step::New), now);
            session.take_effects();
        }
        write(&mut session, A, &[line], now);
        match reports(&mut session).as_slice() {
            [AgentReport::ReportFailure { cause: FailureCause::Violation { got, .. }, .. }] => {
                assert!(got.contains(said), "{got}");
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_role_does_not_leave_in_the_middle_of_a_step() {
    let now = Instant::now();
    let (_, mut session) = fan_in_here(Mode::Stateless, now);
    write(&mut session, A, &[STEP], now);
    session.step_answered(A, ONE, Reply::Step(Step::New), now);
    session.take_effects();
    let leaves = |session: &mut Session| {
        reports(session).iter().any(|command| matches!(command, AgentReport::LeaveRole { role: A, .. }))
    };
    session.drain(true, now);
    assert!(!leaves(&mut session));
    write(&mut session, A, &[RESULT], now);
    assert!(!leaves(&mut session));
    session.step_answered(A, ONE, Reply::Done, now);
    assert!(leaves(&mut session));
}

/// What is done about the processes of `A` and their steps.
fn done_about_it(session: &mut Session) -> Vec<&'static str> {
    let word = |effect| match effect {
        Effect::Stop { role: A, .. } => Some("stop"),
        Effect::Start(launch) if launch.role == A => Some("start"),
        Effect::Write { role: A, .. } => Some("answer"),
        Effect::Report(report) if matches!(report.command, AgentReport::EndStep { .. }) => Some("result"),
        _ => None,
    };
    session.take_effects().into_iter().filter_map(word).collect()
}

/// `A` says `line`, which the cluster answers or not, and is sent back.
fn sent_back_in(line: &str, reply: Option<Step>, now: Instant) -> Session {
    let (mut plan, mut session) = fan_in_here(Mode::Restart, now);
    write(&mut session, A, &[line], now);
    if let Some(reply) = reply {
        session.step_answered(A, ONE, Reply::Step(reply), now);
    }
    session.apply_order(plan.freeze(&[A]), now);
    session.take_effects();
    plan.roles[A.index()].incarnation = Incarnation(2);
    (plan.revision, plan.recovery) = (plan.revision + 1, 1);
    session.apply_order(plan.order(), now);
    session
}

#[test]
fn who_goes_back_for_another_first_says_what_came_of_its_step() {
    let now = Instant::now();
    let mut session = sent_back_in(STEP, Some(Step::New), now);
    write(&mut session, A, &[r#"{"type":"alive"}"#], now);
    assert!(done_about_it(&mut session).is_empty());
    assert_eq!(session.describe(now)[0].waits_for, "finishes a step before it rolls back");
    write(&mut session, A, &[RESULT, SEND], now);
    assert_eq!(done_about_it(&mut session), ["stop", "start", "result"]);
    assert_eq!(session.describe(now)[0].position, 0);
}

#[test]
fn a_step_that_the_cluster_takes_for_begun_is_done_though_the_answer_comes_after_the_order_to_go_back() {
    let now = Instant::now();
    for (reply, expected) in [(Step::New, &["answer"][..]), (Step::Unknown, &["stop", "start"])] {
        let mut session = sent_back_in(STEP, None, now);
        assert!(done_about_it(&mut session).is_empty());
        session.step_answered(A, ONE, Reply::Step(reply), now);
        assert_eq!(done_about_it(&mut session), expected);
    }
}

#[test]
fn nobody_waits_for_a_step_that_may_be_done_twice_or_whose_process_is_gone_or_for_ever() {
    let now = Instant::now();
    let twice = sent_back_in(r#"{"type":"step","key":"k","idempotent":true}"#, Some(Step::New), now);
    let mut gone = sent_back_in(STEP, Some(Step::New), now);
    gone.exited(A, ONE, Exit::Signal(9), "", now);
    let mut slow = sent_back_in(STEP, Some(Step::New), now);
    slow.on_time(slow.next_deadline().expect("a deadline"));
    for mut session in [twice, gone, slow] {
        assert_eq!(done_about_it(&mut session), ["stop", "start"]);
    }
}

#[test]
fn a_recovery_waits_for_every_running_step() {
    let now = Instant::now();
    let step = |thread: u64| format!(r#"{{"type":"step","key":"k{thread}","thread":{thread}}}"#);
    let result = |thread: u64| format!(r#"{{"type":"result","key":"k{thread}","data":7}}"#);
    let (mut plan, mut session) = fan_in_here(Mode::Restart, now);
    for thread in 1..=4 {
        write(&mut session, A, &[&step(thread)], now);
        session.step_answered(A, ONE, Reply::Step(Step::New), now);
    }
    // The main thread continues meanwhile.
    write(&mut session, A, &[SEND], now);
    session.take_effects();
    plan.roles[A.index()].incarnation = Incarnation(2);
    (plan.revision, plan.recovery) = (plan.revision + 2, 1);
    session.apply_order(plan.order(), now);

    // A thread that is done starts its next task, and another one gets an exception.
    write(&mut session, A, &[&result(1), r#"{"type":"step","key":"next","thread":1}"#], now);
    write(&mut session, A, &[r#"{"type":"abandon","key":"k4"}"#, &result(3)], now);
    assert_eq!(done_about_it(&mut session), ["answer", "answer", "result", "result"]);
    write(&mut session, A, &[&result(2)], now);
    assert_eq!(done_about_it(&mut session), ["stop", "start", "result"]);
}

#[test]
fn a_result_behind_an_open_question_survives_a_crash() {
    let now = Instant::now();
    let (_, mut session) = fan_in_here(Mode::Restart, now);
    write(&mut session, C, &[STEP], now);
    session.step_answered(C, ONE, Reply::Step(Step::New), now);
    write(&mut session, C, &[r#"{"type":"receive"}"#, RESULT], now);
    session.exited(C, ONE, Exit::Signal(9), "", now);
    assert_eq!(asked(&mut session), ["1: k", "k = 7"]);
}
