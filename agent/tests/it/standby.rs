//! Standby processes, which are started ahead of their incarnations.

use std::time::Duration;

use rekindle_agent::CrashAt;
use rekindle_protocol::history::History;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::effect::Goal;
use rekindle_statemachine::spec::STANDBY;

use crate::host::{
    A, B, Host, PINGER, PONGER, acknowledged, failed, finished, folder, gate, gone, order, position, run, write_script,
};
use crate::leader::Leader;
use crate::plan::{Plan, ping_pong};

/// Writes more to standard error than a pipe holds, and then its process id to a pipe that the test reads.
const LOAD: &str = r#"
if [ "$REKINDLE_INCARNATION" = 2 ]; then
  head -c 200000 /dev/zero >&2
  echo $$ > loaded
fi"#;

/// Ping-pong in which `B` has crashed at its first event. Returns the process id of its loaded standby too.
async fn crashed() -> (Leader, Host, Plan, u32) {
    let leader = Leader::start(1, Duration::from_secs(30)).await;
    let fault = CrashAt { session: None, role: "B".to_owned(), events: 1 };
    let host = Host::with("one", &[&leader.address], folder(), |config| config.faults.push(fault)).await;
    gate(host.folder.path(), "loaded");
    let scripts = [PINGER, &format!("{LOAD}{PONGER}")];
    let mut plan = host.plan(ping_pong(), Mode::Replay, &[("one", &host), ("one", &host)], &scripts);
    plan.spec.roles[B.index()].environment.insert(STANDBY.to_owned(), "1".to_owned());
    run(&leader, &["one"], &mut plan).await;
    failed(&leader, B).await;
    let loaded = host.folder.path().join("loaded");
    let pid = tokio::task::spawn_blocking(|| std::fs::read_to_string(loaded)).await.unwrap().unwrap();
    (leader, host, plan, pid.trim().parse().unwrap())
}

async fn restart(leader: &Leader, plan: &mut Plan) {
    order(leader, &["one"], &plan.freeze(&[A])).await;
    position(leader, A).await;
    order(leader, &["one"], &plan.recover(&[(B, History::of(vec![0]), 0)])).await;
    acknowledged(leader, 1, &[A, B]).await;
}

#[tokio::test]
async fn a_standby_becomes_the_next_incarnation() {
    let (leader, host, mut plan, standby) = crashed().await;
    restart(&leader, &mut plan).await;
    assert_eq!(host.pid("B", 2).await, standby);
    order(&leader, &["one"], &plan.next(Goal::Run)).await;
    assert_eq!((finished(&leader, A).await, finished(&leader, B).await), (7, 7));
    host.agent.shutdown().await;
}

#[tokio::test]
async fn a_standby_that_has_loaded_older_code_is_killed() {
    let (leader, host, mut plan, standby) = crashed().await;
    std::fs::remove_file(host.folder.path().join("role-1.sh")).unwrap();
    write_script(host.folder.path(), "role-1.sh", PONGER);
    restart(&leader, &mut plan).await;
    assert_ne!(host.pid("B", 2).await, standby);
    gone(standby).await;
    host.agent.shutdown().await;
}
