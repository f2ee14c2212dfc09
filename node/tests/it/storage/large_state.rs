//! Measures commit latency while a large state is saved, and restart time.
//!
//! Slow, and run by hand: `cargo test -p rekindle-node --test it -- --ignored --nocapture large_state`.

#![allow(clippy::print_stdout, reason = "how long it takes is what somebody looks for")]

use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use rekindle_node::{Compaction, NodeConfig};
use rekindle_proto::v1;
use rekindle_rpc::Client;

use crate::support::harness::{Cluster, wait_until};
use crate::support::sessions::{app, control_request, large_session, ping, session};
use crate::support::stand_in::{Agent, west};

/// Total size of the sessions in MiB; `REKINDLE_STATE` overrides it.
const STATE_MIB: usize = 1_000;
/// Entries between two snapshots.
const SNAPSHOT_AFTER: u64 = 3_000;
const SESSIONS: usize = 10_000;
const ROLES: usize = 100;

fn compacts(config: NodeConfig) -> NodeConfig {
    let compaction = Compaction { snapshot_after: SNAPSHOT_AFTER, replay: Duration::ZERO, keep: 100, purge_batch: 100 };
    NodeConfig { compaction, lease_ttl: Duration::from_mins(10), ..config }
}

async fn snapshot_index(client: &Client) -> u64 {
    let status = client.get_status(v1::GetStatusRequest { stale: true, digest: false }).await;
    status.expect("a status").snapshot_index
}

async fn unfinished(client: &Client) -> usize {
    let apps = client.list_apps().await.expect("a list");
    apps[0].sessions.values().sum::<u64>().try_into().expect("a small number")
}

/// Times the cheapest log write: a command that is committed and then rejected.
pub(crate) async fn commit(client: &Client) -> Duration {
    let begin = Instant::now();
    drop(client.control_app_session(control_request("nobody", v1::AppAction::Terminate)).await);
    begin.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement; run with --ignored --nocapture"]
async fn commits_continue_while_a_large_state_is_saved() {
    let state = std::env::var("REKINDLE_STATE").map_or(STATE_MIB, |state| state.parse().expect("a number"));
    let cluster = Cluster::start(1, compacts);
    let client = cluster.client();
    client.deploy(ping()).await.expect("deployed");
    for number in 0..state {
        client.start_app_session(large_session(&format!("s{number}"), 1 << 20)).await.expect("started");
    }
    println!("{state} sessions of about 1 MiB");
    let mut last = snapshot_index(&client).await;
    for round in 1..=4 {
        let (mut times, begin) = (Vec::new(), Instant::now());
        while snapshot_index(&client).await == last {
            for _ in 0..50 {
                times.push(commit(&client).await);
            }
        }
        last = snapshot_index(&client).await;
        times.sort();
        let at = |hundredths: usize| times[(times.len() - 1) * hundredths / 100];
        println!(
            "until snapshot {round} was saved: {} commits in {:.1?}, median {:?}, p99 {:?}, longest {:?}",
            times.len(),
            begin.elapsed(),
            at(50),
            at(99),
            at(100)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement; run with --ignored --nocapture"]
async fn a_node_with_ten_thousand_sessions_of_a_hundred_roles_restarts() {
    let mut cluster = Cluster::start(1, |config| NodeConfig { lease_ttl: Duration::from_mins(10), ..config });
    let client = cluster.client();
    let (agent, _) = Agent::attach(&cluster, 1).await;
    let standing_by = tokio::spawn(agent.stand_by());
    let names: Vec<String> = (0..ROLES).map(|role| format!("R{role}")).collect();
    let roles: Vec<String> = names.iter().map(|name| format!("role {name}")).collect();
    let messages = names.windows(2).map(|pair| format!("  m() from {} to {};\n", pair[0], pair[1]));
    let line =
        format!("module Ping;\nglobal protocol Line({}) {{\n{}}}\n", roles.join(", "), messages.collect::<String>());
    client.deploy(app("ping", &line)).await.expect("deployed");
    let begin = Instant::now();
    for number in 0..SESSIONS {
        client.start_app_session(session(&format!("s{number}"))).await.expect("started");
    }
    println!("{SESSIONS} sessions of {ROLES} roles were started in {:.1?}", begin.elapsed());
    standing_by.abort();
    cluster.kill(1);
    let begin = Instant::now();
    cluster.restart(1);
    let started = begin.elapsed();
    assert_eq!(unfinished(&client).await, SESSIONS);
    println!("started again in {started:.1?}; knows all sessions and leads after {:.1?}", begin.elapsed());
}

/// Resident memory of this process in MiB, including the node and its fake agents.
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("readable");
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse::<u64>().ok());
    kib.expect("its memory") >> 10
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement; run with --ignored --nocapture"]
async fn a_hundred_thousand_sessions_on_a_thousand_agents() {
    let (steps, agents, sessions) = (4, 250, 25_000);
    let mut cluster = Cluster::start(1, |config| NodeConfig { lease_ttl: Duration::from_mins(10), ..config });
    let client = cluster.client();
    client.deploy(ping()).await.expect("deployed");
    for step in 1..=steps {
        let channel = client.find_leader().await.expect("a leader").channel;
        for number in 0..agents {
            let hello = v1::Hello { agent: format!("a{step}-{number}"), ..west(1) };
            tokio::spawn(Agent::greet(channel.clone(), hello).await.expect("attached").stand_by());
        }
        let start = async |number| {
            _ = client.start_app_session(session(&format!("s{step}-{number}"))).await.expect("started");
        };
        stream::iter(0..sessions).for_each_concurrent(64, start).await;
        let memory = resident();
        cluster.kill(1);
        let begin = Instant::now();
        cluster.restart(1);
        commit(&client).await;
        println!(
            "{} sessions, {} agents: {memory} MiB, commits again after {:.1?}",
            step * sessions,
            step * agents,
            begin.elapsed()
        );
    }
    assert_eq!(unfinished(&client).await, steps * sessions);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement; run with --ignored --nocapture"]
async fn a_node_that_missed_a_million_entries_catches_up_under_load() {
    let mut cluster = Cluster::start(3, |config| config);
    let (client, away) = (cluster.client(), cluster.follower().await);
    let load = |entries: u64| stream::iter(0..entries).for_each_concurrent(256, async |_| _ = commit(&client).await);
    let applied = async |node: &Client| {
        Some(node.get_status(v1::GetStatusRequest { stale: true, digest: false }).await.ok()?.applied_index)
    };
    cluster.kill(away);
    load(1_000_000).await;
    let (begin, returned) = (Instant::now(), cluster.client_of(away));
    cluster.restart(away);
    let near = wait_until("the node to catch up", async || {
        let (ahead, behind) = (applied(&client).await?, applied(&returned).await?);
        (behind + 1_000 > ahead).then_some(behind)
    });
    tokio::select! {
        () = load(u64::MAX) => {}
        index = near => println!("caught up at index {index} after {:.1?}", begin.elapsed()),
    }
}
