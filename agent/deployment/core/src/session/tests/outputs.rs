//! What workers give out and publish.

use rekindle_statemachine::effect::RestartOutputs;
use rekindle_statemachine::features::Level;
use rekindle_statemachine::limits::OUTPUTS;
use rekindle_statemachine::spec::EXTERNAL_COMMAND;

use super::*;

const CHECKPOINT: &str = r#"{"type":"checkpoint","data":1}"#;
const SEND: &str = r#"{"type":"send","to":"C","label":"m"}"#;

fn output(number: usize) -> String {
    format!(r#"{{"type":"output","data":{number}}}"#)
}

/// What the cluster is given: number, from where it stands, data.
fn given(session: &mut Session) -> Vec<(u64, u64, String)> {
    let output = |command| match command {
        AgentReport::EmitOutput { number, stands_from, data, .. } => {
            Some((number, stands_from, String::from_utf8_lossy(&data).into_owned()))
        }
        _ => None,
    };
    reports(session).into_iter().filter_map(output).collect()
}

/// A process that goes on from a state gives out what it has given out after it had saved that.
#[test]
fn an_output_stands_from_where_no_process_gives_it_out_again() {
    let now = Instant::now();
    let plan = Plan::launch(fan_in(), Mode::Checkpoint, Retention::Retained, &["here"; 3]);
    let mut session = running(plan, Limits::default(), now);
    let outputs = [1, 2, 3, 4].map(output);
    let [one, two, three, four] = outputs.each_ref().map(String::as_str);
    let lines = [one, SEND, two, CHECKPOINT, three, CHECKPOINT, SEND, four];
    write(&mut session, A, &lines, now);
    let reports = reports(&mut session);
    let stands = reports.iter().filter_map(|command| match command {
        AgentReport::EmitOutput { stands_from, .. } => Some(*stands_from),
        _ => None,
    });
    assert_eq!(stands.collect::<Vec<_>>(), [1, 1, 2, 2]);
    assert_eq!(reports.len(), 4, "no checkpoint is sent before the outputs that precede it are committed");

    session.output_answered(A, ONE, 2, &Reply::Done, now);
    assert!(matches!(super::reports(&mut session)[..], [AgentReport::StoreCheckpoint { .. }]));
    session.output_answered(A, ONE, 3, &Reply::Done, now);
    let second = super::reports(&mut session);
    assert!(matches!(second[..], [AgentReport::StoreCheckpointWithOutputs { outputs: 3, .. }]), "{second:?}");
    for _ in 0..2 {
        session.answered(A, ONE, 1, &Reply::Done, now);
    }
    assert_eq!(messages(&mut session), [r#"{"type":"stored","position":1}"#; 2]);
}

#[test]
fn a_checkpoint_that_an_older_cluster_cannot_store_is_refused() {
    let now = Instant::now();
    let plan = Plan::launch(fan_in(), Mode::Checkpoint, Retention::Retained, &["here"; 3]);
    let mut session = running(plan, Limits::default(), now);
    session.config.level = Level(4);
    write(&mut session, A, &[SEND, CHECKPOINT, &output(1), CHECKPOINT], now);
    assert!(matches!(&messages(&mut session)[..], [line] if line.starts_with(r#"{"type":"refused","position":1"#)));
}

#[test]
fn under_durable_a_role_without_state_passes_no_uncommitted_output() {
    let now = Instant::now();
    let plan = Plan::launch(fan_in(), Mode::Stateless, Retention::Durable, &["here"; 3]);
    let mut session = running(plan, Limits::default(), now);
    write(&mut session, A, &[&output(1), SEND], now);
    session.sync(session.asked(), now);
    assert_eq!((given(&mut session).len(), session.describe(now)[0].position), (1, 0));
    session.output_answered(A, ONE, 1, &Reply::Done, now);
    assert_eq!(session.describe(now)[0].position, 1);
}

#[test]
fn the_last_output_of_a_frozen_worker_that_crashes_precedes_its_failure() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Stateless, Retention::Retained, &["here"; 3]);
    plan.spec.roles[0].process.must_exit_with_0 = true;
    let mut session = running(plan.clone(), Limits::default(), now);
    write(&mut session, A, &[SEND], now);
    session.apply_order(plan.freeze(&[A]), now);
    session.take_effects();
    write(&mut session, A, &[&output(1), SEND, &output(2)], now);
    session.exited(A, ONE, Exit::Signal(9), "", now);
    assert!(matches!(reports(&mut session)[..], [AgentReport::EmitOutput { number: 1, .. }]));
    session.output_answered(A, ONE, 1, &Reply::Done, now);
    assert!(matches!(reports(&mut session)[..], [AgentReport::ReportFailure { .. }]));
}

/// Positions that a role reports while the given time passes.
fn progress_within(session: &mut Session, role: RoleId, until: Instant) -> Vec<u64> {
    session.take_effects();
    session.on_time(until);
    let position = |command| match command {
        AgentReport::StoreCheckpoint { role: who, after, steps, .. } if who == role => Some(after + steps.len() as u64),
        _ => None,
    };
    reports(session).into_iter().filter_map(position).collect()
}

#[test]
fn an_idle_role_without_state_reports_the_last_border_that_it_is_done_with() {
    const RECEIVE: &str = r#"{"type":"receive"}"#;
    const ASK: &str = r#"{"type":"send","to":"B","label":"ask"}"#;
    const ANSWER: &str = r#"{"type":"send","to":"A","label":"answer"}"#;
    let (now, border) = (Instant::now(), r#"{"type":"border"}"#);
    // A worker that has just received may still be working on the message, unless it is an external role.
    for (external, after, reported) in
        [(true, &[][..], &[2][..]), (false, &[], &[]), (false, &[border], &[2]), (false, &[ASK], &[2])]
    {
        let mut plan = Plan::launch(rounds(), Mode::Replay, Retention::Retained, &["here"; 2]);
        plan.spec.roles[0].fresh_at_borders = true;
        if external {
            plan.spec.roles[0].command = EXTERNAL_COMMAND.map(str::to_owned).into();
        }
        let mut session = running(plan, Limits::default(), now);
        write(&mut session, A, &[ASK, RECEIVE], now);
        write(&mut session, B, &[RECEIVE, ANSWER], now);
        if external {
            assert!(matches!(reports(&mut session)[..], [AgentReport::RecordQuestion { position: 1, sent: 1, .. }]));
            assert_eq!(session.describe(now)[0].position, 1, "the question is delivered once it is recorded");
            session.step_answered(A, ONE, Reply::Done, now);
        }
        write(&mut session, A, after, now);
        assert_eq!(progress_within(&mut session, A, now + Duration::from_secs(1)), reported, "{external} {after:?}");
    }
}

#[test]
fn a_process_that_does_again_what_stands_gives_out_nothing_twice() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Replay, Retention::Retained, &["here"; 3]);
    let restart = plan.roles[A.index()].restart.as_mut().expect("it is launched");
    restart.outputs = RestartOutputs { before: 0, surviving: 2, waiting: (2, 2) };
    let mut session = running(plan, Limits::default(), now);
    let lines = [output(1), output(2), output(3)];
    write(&mut session, A, &lines.each_ref().map(String::as_str), now);
    assert_eq!(given(&mut session), [(3, 1, "3".to_owned())]);
}

#[test]
fn a_role_that_gives_out_more_than_there_is_room_for_waits_for_the_stable_line() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Stateless, Retention::Retained, &["here"; 3]);
    let mut session = running(plan.clone(), Limits::default(), now);
    write(&mut session, A, &[SEND], now);
    let lines: Vec<String> = (1..=OUTPUTS + 5).map(output).collect();
    write(&mut session, A, &lines.iter().map(String::as_str).collect::<Vec<_>>(), now);
    assert_eq!(given(&mut session).len(), OUTPUTS);
    let rise = Order { stable: vec![1, 0, 0], ..plan.next(Goal::Run) };
    session.apply_order(rise, now);
    assert_eq!(given(&mut session).len(), 5);
}

#[test]
fn what_a_role_has_published_is_there_until_it_publishes_again() {
    let now = Instant::now();
    let mut plan = Plan::launch(fan_in(), Mode::Stateless, Retention::Retained, &["here"; 3]);
    let mut session = running(plan.clone(), Limits::default(), now);
    write(&mut session, A, &[r#"{"type":"publish","data":1}"#, r#"{"type":"publish","data":[2]}"#], now);
    assert_eq!(reports(&mut session), [], "nobody hears of it who does not ask");
    (plan.revision, plan.recovery) = (2, 1);
    plan.roles[A.index()].incarnation = Incarnation(2);
    session.apply_order(plan.order(), now);
    let published = session.published(A).expect("the next process has said nothing yet");
    assert_eq!((published.incarnation, published.data.get()), (ONE, "[2]"));
    assert!(session.published(B).is_none());
}
