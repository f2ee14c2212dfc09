//! Planned moves: a worker is stopped where no work is repeated or skipped.

use super::*;

const BORDER: &str = r#"{"type":"border"}"#;
const CHECKPOINT: &str = r#"{"type":"checkpoint","data":1}"#;
const RECEIVE: &str = r#"{"type":"receive"}"#;
const ASK: &str = r#"{"type":"send","to":"B","label":"ask"}"#;
const ANSWER: &str = r#"{"type":"send","to":"A","label":"answer"}"#;

fn leaves(session: &mut Session) -> bool {
    reports(session).iter().any(|command| matches!(command, AgentReport::LeaveRole { role: A, .. }))
}

fn move_a(plan: &mut Plan, session: &mut Session, now: Instant) {
    plan.revision += 1;
    session.apply_order(Order { leaving: vec![A], ..plan.next(Goal::Run) }, now);
}

#[test]
fn a_worker_that_has_begun_its_round_finishes_it_and_is_halted_at_the_next_border() {
    let now = Instant::now();
    for mode in [Mode::Checkpoint, Mode::Replay] {
        let mut plan = Plan::launch(rounds(), mode, Retention::Retained, &["here"; 2]);
        plan.spec.checkpoint_every = 100;
        let mut session = running(plan.clone(), Limits::default(), now);
        write(&mut session, A, &[BORDER], now);
        move_a(&mut plan, &mut session, now);
        write(&mut session, A, &[ASK, RECEIVE], now);
        write(&mut session, B, &[RECEIVE, ANSWER], now);
        assert!(!leaves(&mut session), "{mode:?}");

        write(&mut session, A, &[BORDER], now);
        assert_eq!(messages(&mut session), [r#"{"type":"border","number":1,"save":true,"again":true}"#]);
        write(&mut session, A, &[CHECKPOINT, BORDER], now);
        assert_eq!(messages(&mut session), [""; 0], "the second question is not answered");
        session.answered(A, ONE, 2, &Reply::Done, now);
        assert!(leaves(&mut session), "{mode:?}");
    }
}

#[test]
fn a_role_without_state_leaves_after_the_work_that_follows_its_last_receive() {
    let now = Instant::now();
    let mut plan = Plan::launch(rounds(), Mode::Stateless, Retention::Retained, &["here"; 2]);
    let mut session = running(plan.clone(), Limits::default(), now);
    write(&mut session, A, &[ASK, RECEIVE], now);
    write(&mut session, B, &[RECEIVE, ANSWER], now);
    move_a(&mut plan, &mut session, now);
    assert!(!leaves(&mut session));
    write(&mut session, A, &[r#"{"type":"output","data":1}"#, ASK], now);
    assert!(matches!(reports(&mut session)[..], [AgentReport::EmitOutput { .. }]));
    session.output_answered(A, ONE, 1, &Reply::Done, now);
    assert!(leaves(&mut session));
}
