//! Every kind of worker failure.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rekindle_agent::{CrashAt, LocalEvent};
use rekindle_keeper::process_tree::Process;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::{AgentReport, FailureCause, Hold, Warning};
use rekindle_statemachine::spec::Secret;

use crate::host::{
    A, B, Host, IDLER, PINGER, PONGER, failed, finished, folder, gate, gone, open_gate, order, position, run,
    write_script,
};
use crate::leader::Leader;
use crate::plan::{Plan, ping_pong};

const LEASE: Duration = Duration::from_secs(30);

/// Performs all of `A`'s events, then exits with status 3.
const DONE_WITH_3: &str = "echo '{\"type\":\"send\",\"to\":\"B\",\"label\":\"done\"}'; exit 3";

/// Runs `script` as `A` against an idle `B`, once all roles are running. Returns the failure cause and position.
async fn fails(script: &str, change: impl FnOnce(&mut Plan)) -> (FailureCause, u64, Host, Leader) {
    let leader = Leader::start(1, LEASE).await;
    let host = Host::start(&leader, "one").await;
    let script = format!("read start; read go < gate\n{script}");
    gate(host.folder.path(), "gate");
    let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[&script, IDLER]);
    change(&mut plan);
    run(&leader, &["one"], &mut plan).await;
    // The freeze is only answered after `Run` has taken effect.
    let freeze = plan.freeze(&[B]);
    order(&leader, &["one"], &freeze).await;
    position(&leader, B).await;
    open_gate(host.folder.path(), "gate").await;
    let (cause, position) = failed(&leader, A).await;
    (cause, position, host, leader)
}

/// Such a worker would otherwise hang the session, waiting for a reply that it can never read.
#[tokio::test]
async fn a_worker_that_sends_a_request_and_closes_its_input_has_failed() {
    let (cause, ..) = fails("exec 0<&-; echo '{\"type\":\"border\"}'; exec sleep 1000", |_| {}).await;
    assert!(matches!(&cause, FailureCause::Violation { got, .. } if got == "end of input"), "{cause:?}");
}

#[tokio::test]
async fn lines_written_before_a_worker_died_are_processed() {
    let script = r#"
echo '{"type":"send","to":"B","label":"ping"}'
echo '{"type":"receive"}'
echo '{"type":"send","to":"B","label":"ping"}'
kill -9 $$
"#;
    let (cause, position, ..) = fails(script, |_| {}).await;
    assert_eq!(cause, FailureCause::Signalled { signal: 9 });
    assert_eq!(position, 1, "up to the first receive that is not answered");

    let script = r#"
printf '{"type":"send","to":"B","label":"ping"}'
kill -9 $$
"#;
    let (_, position, ..) = fails(script, |_| {}).await;
    assert_eq!(position, 1, "an object that is whole needs no line break");
}

#[tokio::test]
async fn a_worker_that_closes_its_output_and_keeps_running_has_failed() {
    let script = "echo '{\"type\":\"send\",\"to\":\"B\",\"label\":\"ping\"}'; exec >&-; read never";
    let (cause, position, host, _leader) = fails(script, |_| {}).await;
    let FailureCause::Violation { expected, got, .. } = cause else { panic!("{cause:?}") };
    assert_eq!((expected, got.as_str(), position), (vec!["B?pong".to_owned()], "end of output", 1));
    gone(host.pid("A", 1).await).await;
}

#[tokio::test]
async fn a_worker_that_is_done_may_close_its_output_before_it_exits() {
    let leader = Leader::start(1, LEASE).await;
    let host = Host::start(&leader, "one").await;
    let script = "read start\necho '{\"type\":\"send\",\"to\":\"B\",\"label\":\"done\"}'\nexec >&-; sleep 2; exit 0";
    let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[script, PONGER]);
    run(&leader, &["one"], &mut plan).await;
    assert_eq!(finished(&leader, A).await, 1);
}

#[tokio::test]
async fn worker_output_is_reported_without_control_characters() {
    let script = "printf '\\0332Jhe\\007llo\\n'";
    let (.., host, _leader) = fails(script, |_| {}).await;
    assert_eq!(host.logged("on standard output").await, r"A: on standard output: \u{1b}2Jhe\u{7}llo");
}

#[tokio::test]
async fn an_exit_before_the_end_is_a_failure_whatever_its_status() {
    let strict = |plan: &mut Plan| plan.spec.roles[A.index()].process.must_exit_with_0 = true;
    let (cause, position, ..) = fails("exit 0", |_| {}).await;
    let next = vec!["B!ping".to_owned(), "B!done".to_owned()];
    assert_eq!((cause, position), (FailureCause::EndedEarly { next }, 0));
    let (cause, position, ..) = fails(DONE_WITH_3, strict).await;
    assert_eq!((cause, position), (FailureCause::Exited { status: 3 }, 1));
}

#[tokio::test]
async fn a_worker_that_did_all_its_events_is_done_and_its_exit_is_reported() {
    let leader = Leader::start(1, LEASE).await;
    let host = Host::start(&leader, "one").await;
    let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[DONE_WITH_3, PONGER]);
    run(&leader, &["one"], &mut plan).await;
    let finish = |command: &AgentReport| match command {
        AgentReport::FinishRole { role, fault, .. } if *role == A => Some(fault.clone()),
        _ => None,
    };
    assert_eq!(leader.command(finish).await.1, Some(FailureCause::Exited { status: 3 }));
}

#[tokio::test]
async fn all_descendants_of_a_worker_die_with_it() {
    let script = r#"
sleep 1000 &
echo "child $!" >&2
setsid sleep 1000 &
echo "stranger $!" >&2
echo '{"type":"send","to":"B","label":"ping"}'
exit 7
"#;
    let (cause, position, host, _leader) = fails(script, |_| {}).await;
    assert_eq!((cause, position), (FailureCause::Exited { status: 7 }, 1));
    let number = |line: String| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap();
    gone(number(host.logged("child").await)).await;
    // Even a process in another session.
    gone(number(host.logged("stranger").await)).await;
    host.agent.shutdown().await;
}

#[tokio::test]
async fn a_violation_is_stopped_and_reported_with_state_expected_and_got() {
    let script = r#"
echo '{"type":"send","to":"B","label":"pong"}'
read never
"#;
    let (cause, position, host, leader) = fails(script, |_| {}).await;
    let violation = |state: &str, expected: &[&str], got: &str| FailureCause::Violation {
        state: state.to_owned(),
        expected: expected.iter().map(|event| (*event).to_owned()).collect(),
        got: got.to_owned(),
    };
    assert_eq!((cause, position), (violation("1|3", &["B!ping", "B!done"], "B!pong"), 0));
    gone(host.pid("A", 1).await).await;
    assert_eq!(leader.untaken(), [], "it is reported once");

    let (cause, ..) = fails("echo '{\"type\":\"receive\",\"from\":\"B\"}'; read never", |_| {}).await;
    assert_eq!(cause, violation("1|3", &["B!ping", "B!done"], "receive from B"));
    let (cause, ..) = fails("echo 'Traceback'; read never", |_| {}).await;
    assert_eq!(
        cause,
        violation(
            "1|3",
            &["B!ping", "B!done"],
            "a line on standard output that is not a JSON object (print to standard error)"
        )
    );
}

#[tokio::test]
async fn an_oversized_checkpoint_is_refused_and_its_worker_continues() {
    let script = r#"
printf '{"type":"checkpoint","data":"'
head -c 70000 /dev/zero | tr '\0' x
echo '"}'
read refused
echo "{\"type\":\"send\",\"to\":\"B\",\"label\":\"done\",\"payload\":$refused}"
exit 7
"#;
    let strict = |plan: &mut Plan| {
        plan.spec.roles[0].mode = Mode::Checkpoint;
        plan.spec.roles[0].process.must_exit_with_0 = true;
    };
    let (cause, position, _, leader) = fails(script, strict).await;
    assert_eq!((cause, position), (FailureCause::Exited { status: 7 }, 1), "it was told, and did what came next");
    let warned = leader.untaken().into_iter().find_map(|command| match command {
        AgentReport::Warn { role: A, warning: Warning::NotStored { message }, .. } => Some(message),
        _ => None,
    });
    let hint = "larger ones need a blob store: `agent start --blobs`";
    let expected = format!("a checkpoint of 70002 bytes; at most 65536 are stored ({hint})");
    assert_eq!(warned.as_deref(), Some(expected.as_str()));
}

#[tokio::test]
async fn a_worker_that_ignores_an_enabled_action_is_stuck() {
    let leader = Leader::start(1, LEASE).await;
    let host = Host::start(&leader, "one").await;
    let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[IDLER, IDLER]);
    plan.spec.roles[0].stall_timeout_ms = Some(50);
    run(&leader, &["one"], &mut plan).await;
    // It never writes anything, so it gets extra time for loading.
    assert_eq!(failed(&leader, A).await, (silent(500), 0));
    gone(host.pid("A", 1).await).await;
    assert_eq!(leader.untaken(), []);
}

fn silent(timeout_ms: u64) -> FailureCause {
    FailureCause::Silent { timeout_ms, next: vec!["B!ping".to_owned(), "B!done".to_owned()] }
}

#[tokio::test]
async fn a_worker_that_sends_heartbeats_is_not_stuck() {
    for sign in [r#"{"type":"alive"}"#, r#"{"type":"log","text":"token"}"#] {
        let leader = Leader::start(1, LEASE).await;
        let host = Host::start(&leader, "one").await;
        let script = format!("read start\nfor i in 1 2 3 4 5 6 7 8; do sleep 0.25; echo '{sign}'; done\nread never");
        let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[&script, IDLER]);
        plan.spec.roles[0].stall_timeout_ms = Some(1_500);
        plan.spec.roles[0].process.alive_by_log = true;
        let begin = std::time::Instant::now();
        run(&leader, &["one"], &mut plan).await;
        assert_eq!(failed(&leader, A).await.0, silent(1_500));
        assert!(begin.elapsed() > Duration::from_secs(3), "it was killed while it gave signs of life");
    }
}

#[tokio::test]
async fn a_failure_report_includes_the_stderr_tail() {
    let leader = Leader::start(1, LEASE).await;
    let host = Host::start(&leader, "one").await;
    let script = "echo \"token $TOKEN\" >&2; seq 5000 >&2; echo TypeError >&2; exit 1";
    let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[script, IDLER]);
    std::fs::write(host.folder.path().join("token"), "hunter2\n").unwrap();
    let file = host.folder.path().join("token").to_str().unwrap().to_owned();
    plan.spec.roles[0].process.secrets = [("TOKEN".to_owned(), Secret::File(file))].into();
    run(&leader, &["one"], &mut plan).await;
    let words = |command: &AgentReport| match command {
        AgentReport::ReportFailure { role: A, stderr_tail, .. } => Some(stderr_tail.clone()),
        _ => None,
    };
    let (_, words) = leader.command(words).await;
    let (said, took) = words.rsplit_once('\n').expect("a line about what it took");
    assert!(said.ends_with("5000\nTypeError") && words.len() <= 4_096, "{words}");
    assert!(took.starts_with("[it used at most ") && took.ends_with(" of CPU time]"), "{took}");
    assert_eq!(host.logged("token").await, "A: token ***");
}

/// The cluster stores how a worker failed, and shows it to everyone who may read the session.
#[tokio::test]
async fn stray_worker_output_is_reported_without_secrets() {
    let leader = Leader::start(1, LEASE).await;
    let host = Host::start(&leader, "one").await;
    let script = "read start; echo \"token $TOKEN\"; exec sleep 1000";
    let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[script, IDLER]);
    // Paths are relative to the deployment file.
    std::fs::write(format!("{}/token", plan.spec.folder), "hunter2\n").unwrap();
    plan.spec.roles[0].process.secrets = [("TOKEN".to_owned(), Secret::File("token".to_owned()))].into();
    run(&leader, &["one"], &mut plan).await;
    let told = |command: &AgentReport| match command {
        AgentReport::ReportFailure { role: A, cause, stderr_tail, .. } => {
            Some((cause.to_string(), stderr_tail.clone()))
        }
        _ => None,
    };
    let (_, (cause, words)) = leader.command(told).await;
    assert!(!cause.contains("token"), "{cause}");
    assert_eq!(words, "on standard output: token ***");
    assert_eq!(host.logged("token").await, "A: on standard output: token ***");
}

#[tokio::test]
async fn a_worker_that_is_killed_with_its_keeper_has_not_failed_itself() {
    let leader = Leader::start(1, LEASE).await;
    let host = Host::start(&leader, "one").await;
    let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[IDLER, IDLER]);
    run(&leader, &["one"], &mut plan).await;
    let worker = Process::find(host.pid("A", 1).await.cast_signed()).expect("the worker");
    kill(Pid::from_raw(worker.parent), Signal::SIGKILL).expect("ours");
    assert_eq!(failed(&leader, A).await.0, FailureCause::SupervisorLost);
    assert_eq!(failed(&leader, B).await.0, FailureCause::SupervisorLost);
}

#[tokio::test]
async fn a_missing_program_is_reported_with_the_paths_searched() {
    let leader = Leader::start(1, LEASE).await;
    let host = Host::start(&leader, "one").await;
    let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[IDLER, IDLER]);
    plan.spec.roles[0].command = vec!["no-such-program".to_owned()];
    order(&leader, &["one"], &plan.order()).await;
    let message = cannot_start(&leader, A).await;
    let beside = host.folder.path().join("no-such-program");
    let start = format!("`no-such-program` is not found (looked at {}, ", beside.display());
    assert!(message.starts_with(&start), "{message}");
    assert!(message.contains("/bin/no-such-program"), "PATH is named: {message}");

    plan.spec.folder = "/no/such/folder".to_owned();
    let (mut order_2, session) = (plan.order(), "s2");
    order_2.session.0 = session.to_owned();
    order(&leader, &["one"], &order_2).await;
    let message = cannot_start(&leader, B).await;
    assert_eq!(message, "its working directory `/no/such/folder` is not a directory on this host");

    // Once the program exists, it is started automatically.
    write_script(host.folder.path(), "no-such-program", IDLER);
    host.pid("A", 1).await;
    let released =
        |command: &AgentReport| matches!(command, AgentReport::ReportHold { role: A, hold: None, .. }).then_some(());
    leader.command(released).await;
}

/// Waits for a report that a role cannot start, and returns its message.
async fn cannot_start(leader: &Leader, wanted: RoleId) -> String {
    let hold = |command: &AgentReport| match command {
        AgentReport::ReportHold { role, hold: Some(Hold::CannotStart { message }), .. } if *role == wanted => {
            Some(message.clone())
        }
        _ => None,
    };
    leader.command(hold).await.1
}

#[tokio::test]
async fn an_injected_crash_happens_at_its_event_and_the_hook_is_called_first() {
    let leader = Leader::start(3, LEASE).await;
    let fault = CrashAt { session: None, role: "B".to_owned(), events: 3 };
    let host = Host::with("one", &[&leader.address], folder(), |config| config.faults.push(fault)).await;
    let mut plan = host.plan(ping_pong(), Mode::Restart, &[("one", &host), ("one", &host)], &[PINGER, PONGER]);
    run(&leader, &["one"], &mut plan).await;
    assert_eq!(failed(&leader, B).await, (FailureCause::Signalled { signal: 9 }, 3));
    let told = host.events().into_iter().find_map(|event| match event {
        LocalEvent::WorkerCrashedByFault { role, incarnation, events, leader, .. } => {
            Some((role, incarnation.0, events, leader.map(|node| node.0)))
        }
        _ => None,
    });
    assert_eq!(told, Some(("B".to_owned(), 1, 3, Some(3))));
}
