//! Kills one node and one worker at random times, in a cluster of three nodes and two agents.
//!
//! `REKINDLE_DOUBLE_FAULTS` sets the number of runs (40 for the full test, fewer by default), and `REKINDLE_SEED` the
//! seed.

use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::harness::cluster::{Cluster, NODES};
use crate::harness::support::{example, finish, last_json, wait_for, worker};

const ROLES: [&str; 6] = ["M", "F1", "F2", "P1", "P2", "I"];
const DEFAULT_RUNS: usize = 16;
/// One run in eight must lose the leader and a worker that is still needed: 5 of 40.
const RUNS_PER_LOST_LEADER: usize = 8;

/// The faults of one run.
#[derive(Debug)]
struct Plan {
    /// Delay from the session's start to the first kill.
    first: Duration,
    /// Delay between the two kills.
    gap: Duration,
    worker_first: bool,
    role: &'static str,
    /// The node to kill, as an offset from the leader.
    node: usize,
}

impl Plan {
    fn draw(random: &mut StdRng, number: usize, crawl: Duration) -> Self {
        let gap =
            if number.is_multiple_of(2) { random.random_range(0..=30_000) } else { random.random_range(0..=300_000) };
        Plan {
            first: crawl.mul_f64(random.random_range(0.0..0.8)),
            gap: Duration::from_micros(gap),
            worker_first: random.random_bool(0.75),
            role: ROLES[random.random_range(0..ROLES.len())],
            node: if random.random_bool(0.85) { 0 } else { random.random_range(1..=2) },
        }
    }
}

/// Starts a session, and waits until its first worker runs or it has finished.
fn crawl(cluster: &Cluster, session: &str) {
    let mut command = cluster.client(&["session", "start", "--timeout", "60s", "--session", session]);
    // The delay is long enough that the second fault finds the session running.
    command.args(["--env", "DELAY_MS=10", "--env", &format!("INDEX={}", cluster.path("index.json").display())]);
    command.args(["--env", &format!("CRAWL_CACHE={}", cluster.path("cache").display())]);
    let started = finish(command.arg(example("crawler/crawler.toml")));
    assert!(started.status.success(), "{}", String::from_utf8_lossy(&started.stderr));
    wait_for("the session to run", || worker(session, ROLES[0]).is_some() || outcome(cluster, session).is_some());
}

/// The session, if it has finished or is paused.
fn outcome(cluster: &Cluster, session: &str) -> Option<Value> {
    let output = finish(&mut cluster.client(&["session", "show", session, "-o", "json"]));
    let shown = output.status.success().then(|| last_json(&output))?;
    (shown["finished_ms"].is_u64() || shown["status"] == "paused").then_some(shown)
}

fn summary(cluster: &Cluster, session: &str) -> Value {
    let mut shown = None;
    wait_for("the end of the session", || {
        shown = outcome(cluster, session);
        shown.is_some()
    });
    shown.expect("it has ended")
}

fn pause(duration: Duration) {
    let until = std::time::Instant::now() + duration;
    while let Some(left) = until.checked_duration_since(std::time::Instant::now()) {
        std::thread::park_timeout(left);
    }
}

impl Cluster {
    /// Executes a plan and returns the killed node.
    fn harm(&mut self, plan: &Plan, session: &str, leader: usize) -> usize {
        let node = (leader - 1 + plan.node) % 3;
        pause(plan.first);
        let worker = worker(session, plan.role);
        let kill_worker = || {
            if let Some(pid) = worker {
                // Only fails if the worker has just exited.
                let _ = kill(pid, Signal::SIGKILL);
            }
        };
        if plan.worker_first {
            kill_worker();
            pause(plan.gap);
            self.nodes[node].kill();
        } else {
            self.nodes[node].kill();
            pause(plan.gap);
            kill_worker();
        }
        node
    }
}

fn read(index: &Path) -> Vec<u8> {
    fs::read(index).expect("the crawl leaves an index")
}

#[test]
fn every_run_survives_a_worker_and_a_node() {
    let setting = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seed = setting("REKINDLE_SEED").unwrap_or_else(rand::random);
    let runs = setting("REKINDLE_DOUBLE_FAULTS").map_or(DEFAULT_RUNS, |runs| usize::try_from(runs).expect("small"));
    let wanted = (runs / RUNS_PER_LOST_LEADER).max(1);
    println!("seed {seed}, {runs} runs, at least {wanted} of which must lose the leader and a worker");

    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::new(NODES).start(&[]).with_agents();
    let index = cluster.path("index.json");
    cluster.settle();
    crawl(&cluster, "calm");
    let calm = summary(&cluster, "calm");
    assert_eq!(calm["status"], "completed", "{calm}");
    let expected = read(&index);
    let time = |name: &str| calm[name].as_u64().expect("a time");
    let duration = Duration::from_millis(time("finished_ms") - time("started_ms"));

    let (mut lost, mut number) = (0, 0);
    // How often a kill hits a running worker depends on the machine, so continue until enough have.
    while number < runs || (lost < wanted && number < 4 * runs) {
        cluster.settle();
        fs::remove_file(&index).expect("the index of the run before");
        let plan = Plan::draw(&mut random, number, duration);
        let leader = cluster.leader();
        let session = format!("run-{number}");
        crawl(&cluster, &session);
        let killed = cluster.harm(&plan, &session, leader);
        let summary = summary(&cluster, &session);
        println!("run {number}: {plan:?}: {summary}");
        assert_eq!(summary["status"], "completed", "seed {seed}, run {number}: {plan:?}: {summary}");
        assert!(read(&index) == expected, "seed {seed}, run {number}: {plan:?}: another index");
        lost += usize::from(plan.node == 0 && summary["recoveries"][0].is_object());
        cluster.nodes[killed] = cluster.node(killed + 1);
        number += 1;
    }
    println!("{number} runs completed, {lost} of them lost the leader and a worker");
    assert!(lost >= wanted, "seed {seed}: only {lost} of {number} runs lost the leader and a worker");
}
