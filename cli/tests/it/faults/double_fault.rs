//! Kills one node and one worker at random times, in a cluster of three nodes and two agents.
//!
//! `REKINDLE_DOUBLE_FAULTS` sets the number of runs (40 for the full test, fewer by default), and `REKINDLE_SEED` the
//! seed.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;

use crate::harness::cluster::{Cluster, NODES};
use crate::harness::support::{Lines, Running, example, worker};

const ROLES: [&str; 6] = ["M", "F1", "F2", "P1", "P2", "I"];
const DEFAULT_RUNS: usize = 16;
/// One run in eight must lose the leader in the middle of a recovery: 5 of 40.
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

/// Starts a session and follows it, as a user would in a terminal.
fn crawl(cluster: &Cluster, session: &str) -> (Running, Lines) {
    let file = example("crawler/crawler.toml");
    let mut command = cluster.client(&["session", "start", "--watch", "-o", "json", "--session", session]);
    let mut child = Running::start(command.arg(file).stdout(Stdio::piped()));
    let lines = Lines::of(&mut child);
    while !lines.next().expect("an event before the end").contains("\"running\"") {}
    (child, lines)
}

fn summary(lines: &Lines) -> Value {
    let mut last = String::new();
    while let Some(line) = lines.next() {
        last = line;
    }
    serde_json::from_str(&last).unwrap_or_else(|error| panic!("{error}: {last}"))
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

/// Whether some recovery was opened under one leader and resumed under another.
fn lost_its_leader(summary: &Value) -> bool {
    let recoveries = summary["recoveries"].as_array().map_or(&[][..], Vec::as_slice);
    recoveries.iter().any(|recovery| recovery["opened_by"] != recovery["resumed_by"])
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
    println!("seed {seed}, {runs} runs, at least {wanted} of which must lose the leader in a recovery");

    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::new(NODES).with_relays().start(&[]);
    let index = cluster.path("index.json");
    cluster.set_variable("INDEX", &index);
    cluster.set_variable("TMPDIR", cluster.path(""));
    // Long enough that the second fault finds the session running.
    cluster.set_variable("DELAY_MS", "10");
    let mut cluster = cluster.with_agents();
    cluster.settle();
    let (_child, lines) = crawl(&cluster, "calm");
    let calm = summary(&lines);
    assert_eq!(calm["outcome"], "completed", "{calm}");
    let expected = read(&index);
    let duration = Duration::from_millis(calm["duration_ms"].as_u64().expect("a duration"));

    let (mut lost, mut number) = (0, 0);
    // How often a kill hits a recovery depends on the machine, so continue until enough have.
    while number < runs || (lost < wanted && number < 4 * runs) {
        cluster.settle();
        fs::remove_file(&index).expect("the index of the run before");
        let plan = Plan::draw(&mut random, number, duration);
        let leader = cluster.leader();
        let session = format!("run-{number}");
        let (_child, lines) = crawl(&cluster, &session);
        let killed = cluster.harm(&plan, &session, leader);
        let summary = summary(&lines);
        println!("run {number}: {plan:?}: {summary}");
        assert_eq!(summary["outcome"], "completed", "seed {seed}, run {number}: {plan:?}: {summary}");
        assert!(read(&index) == expected, "seed {seed}, run {number}: {plan:?}: another index");
        lost += usize::from(lost_its_leader(&summary));
        cluster.nodes[killed] = cluster.node(killed + 1);
        number += 1;
    }
    println!("{number} runs completed, {lost} of them lost the leader in the middle of a recovery");
    assert!(lost >= wanted, "seed {seed}: only {lost} of {number} runs lost the leader in a recovery");
}
