//! Runs the order system from `examples/` under random kills, freezes and partitions, while a person approves large
//! orders. An independent audit then checks its side effects.
//!
//! Several kinds of session alternate. In some, all roles checkpoint at every border or at every tenth; in others a manager
//! must approve large orders. `REKINDLE_FAULTS` sets the number
//! of faults (few by default), `REKINDLE_ORDERS` the orders per session, `REKINDLE_PAUSE` the maximum milliseconds
//! between faults, and `REKINDLE_SEED` the seed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rekindle_testkit::has_python;
use serde_json::{Value, json};

use crate::harness::cluster::{AGENTS, Cluster, NODES};
use crate::harness::support::{Running, TEST_TIMEOUT, finish, last_json, rekindle, root, wait_for, worker};

/// The roles that have workers.
const ROLES: [&str; 5] = ["gateway", "matcher", "payment", "ledger", "mailer"];
const FAULTS: usize = 12;
/// Orders per session.
const ORDERS: u64 = 150;
const MAX_FAULT_INTERVAL_MS: u64 = 300;
/// How often a session's progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The price from which an order needs approval.
const APPROVAL_THRESHOLD: u64 = 285;
/// After this many faults a session runs to its end, and the next kind starts.
const MAX_FAULTS_PER_SESSION: usize = 100;
/// The kinds of session, used in rotation.
const KINDS: [Kind; 3] =
    [Kind { every: 1, managed: true }, Kind { every: 1, managed: false }, Kind { every: 10, managed: false }];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    /// Roles checkpoint at every n-th border.
    every: u64,
    /// Whether a person approves large orders.
    managed: bool,
}

/// A fault and its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    KillWorker,
    FreezeWorker,
    KillAgent,
    /// Kills an agent and wipes its disk.
    EmptyAgent,
    FreezeAgent,
    KillKeeper,
    KillNode,
    FreezeNode,
    /// Nothing can be committed for a while.
    FreezeAllNodes,
    KillAllNodes,
    /// Partitions an agent from all nodes.
    CutFromNodes,
}

const FAULT_WEIGHTS: [(Fault, u32); 11] = [
    (Fault::KillWorker, 10),
    (Fault::FreezeWorker, 3),
    (Fault::KillAgent, 2),
    (Fault::EmptyAgent, 1),
    (Fault::FreezeAgent, 3),
    (Fault::KillKeeper, 2),
    (Fault::KillNode, 3),
    (Fault::FreezeNode, 2),
    (Fault::FreezeAllNodes, 2),
    (Fault::KillAllNodes, 1),
    (Fault::CutFromNodes, 3),
];

fn draw(random: &mut StdRng) -> Fault {
    let mut left = random.random_range(0..FAULT_WEIGHTS.iter().map(|(_, chance)| chance).sum());
    let found = FAULT_WEIGHTS.iter().find(|(_, chance)| {
        let here = left < *chance;
        left = left.saturating_sub(*chance);
        here
    });
    found.expect("one of them").0
}

fn signal(pid: Pid, signal: Signal) {
    // It may have exited already.
    let _ = kill(pid, signal);
}

/// The pid of an agent's keeper.
fn keeper_of(agent: Pid) -> Option<Pid> {
    let processes = fs::read_dir("/proc").expect("/proc").filter_map(Result::ok);
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let is_keeper = |pid: &i32| {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let parent = stat.rsplit(") ").next().and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
        command.ends_with(b"keeper\0") && parent == Some(agent.as_raw())
    };
    pids.into_iter().find(is_keeper).map(Pid::from_raw)
}

fn harm(cluster: &mut Cluster, fault: Fault, session: &str, random: &mut StdRng) {
    // One in four freezes lasts until the agent's lease has expired and its roles have moved.
    let is_long = fault == Fault::FreezeAgent && random.random_ratio(1, 4);
    let freeze = Duration::from_millis(random.random_range(if is_long { 3_500..6_000 } else { 50..1_000 }));
    let (agent, node) = (random.random_range(0..cluster.agents.len()), random.random_range(0..cluster.nodes.len()));
    let tell = |pids: &[Pid], what: Signal| {
        for pid in pids {
            signal(*pid, what);
        }
    };
    let frozen = |pids: &[Pid]| {
        tell(pids, Signal::SIGSTOP);
        std::thread::park_timeout(freeze);
        tell(pids, Signal::SIGCONT);
    };
    match fault {
        Fault::CutFromNodes => {
            let network = cluster.network.as_ref().expect("relays");
            network.set(Some(cluster.agents[agent].pid()));
            // Some partitions last longer than a lease.
            std::thread::park_timeout(Duration::from_millis(random.random_range(50..4_000)));
            network.set(None);
        }
        Fault::KillWorker => {
            if let Some(pid) = worker(session, ROLES[random.random_range(0..ROLES.len())]) {
                signal(pid, Signal::SIGKILL);
            }
        }
        Fault::FreezeWorker => frozen(worker(session, ROLES[random.random_range(0..ROLES.len())]).as_slice()),
        Fault::KillAgent => {
            cluster.agents[agent].kill();
            cluster.agents[agent] = cluster.agent(AGENTS[agent]);
        }
        Fault::EmptyAgent => {
            cluster.agents[agent].kill();
            std::fs::remove_dir_all(cluster.path(AGENTS[agent])).expect("the agent is down");
            cluster.agents[agent] = cluster.agent(AGENTS[agent]);
        }
        Fault::FreezeAgent => frozen(&[cluster.agents[agent].pid()]),
        Fault::KillKeeper => {
            if let Some(pid) = keeper_of(cluster.agents[agent].pid()) {
                signal(pid, Signal::SIGKILL);
            }
        }
        Fault::KillNode => {
            cluster.nodes[node].kill();
            cluster.nodes[node] = cluster.node(node + 1);
        }
        Fault::FreezeNode => frozen(&[cluster.nodes[node].pid()]),
        Fault::FreezeAllNodes => frozen(&cluster.nodes.iter().map(Running::pid).collect::<Vec<_>>()),
        Fault::KillAllNodes => {
            cluster.nodes.iter_mut().for_each(Running::kill);
            cluster.nodes = (1..=3).map(|id| cluster.node(id)).collect();
        }
    }
}

/// The example's deployment, with its programs at absolute paths and a very high restart limit.
fn deployment(results: &Path, orders: u64, Kind { every, managed }: Kind) -> String {
    let folder = root().join("examples/deployment-files/orders");
    let mut text = format!(
        "protocol = \"{}\"\nmax_restarts = 1000\ncheckpoint_every = {every}\n[env]\nPYTHONPATH = \"{}\"\nORDERS = \"{orders}\"\n\
         ORDERS_STOCK = \"{orders}\"\nORDERS_LARGE = \"{APPROVAL_THRESHOLD}\"\nORDERS_RESULTS = \"{}\"\n",
        if managed { "approved.scr" } else { "orders.scr" },
        root().join("clients/python").display(),
        results.display()
    );
    for role in ROLES {
        let program = folder.join(role).with_extension("py");
        text += &format!("[roles.{role}]\ncommand = \"{}\"\nrecovery = \"checkpoint\"\n", program.display());
    }
    text + if managed { "[roles.manager]\ncommand = [\"rekindle\", \"outside\"]\n" } else { "" }
}

fn has_ended(session: &Value) -> bool {
    session["finished_ms"].is_u64() || session["status"] == "paused"
}

/// Simulates a person who approves large orders with the CLI: polls for a question, reads it, and answers.
struct Manager {
    endpoints: String,
    session: String,
    /// The decisions, for the audit.
    notes: File,
    answers: usize,
}

impl Manager {
    /// Answers questions until the session ends, and returns their number.
    fn work(mut self) -> usize {
        loop {
            std::thread::park_timeout(Duration::from_millis(20));
            let shown = self.ask(&["show", &self.session, "-o", "json"]);
            // Retry if the command fails.
            let Some(shown) = shown.status.success().then(|| last_json(&shown)) else { continue };
            if has_ended(&shown) {
                return self.answers;
            }
            if shown["questions"][0].is_object() {
                self.answer(&shown["questions"][0]);
            }
        }
    }

    fn answer(&mut self, question: &Value) {
        let number = question["payload"]["number"].as_u64().expect("orders have numbers");
        let decision = if number.is_multiple_of(3) { "reject" } else { "approve" };
        writeln!(self.notes, "{}", json!({"number": number, "decision": decision})).expect("writable");
        let question = question["number"].to_string();
        let said = self.ask(&["signal", &self.session, "--role", "manager", "--question", &question, decision, "\"\""]);
        self.answers += usize::from(said.status.success());
    }

    fn ask(&self, arguments: &[&str]) -> Output {
        finish(rekindle(["session"].iter().chain(arguments)).env("REKINDLE_ENDPOINTS", &self.endpoints))
    }
}

/// The faults injected into one kind of session, and their costs.
#[derive(Default)]
struct FaultCosts {
    charges: usize,
    /// Requests to the bank, including repeats.
    requests: usize,
}

impl FaultCosts {
    /// Adds the bank's requests.
    fn read(&mut self, results: &Path) {
        let log = fs::read_to_string(results.join("effects.jsonl")).expect("a log");
        let entries = log.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let asked: Vec<u64> = entries
            .filter(|entry| entry["effect"] == "charge")
            .map(|charge| charge["number"].as_u64().expect("the number of an order"))
            .collect();
        self.requests += asked.len();
        self.charges += asked.into_iter().collect::<BTreeSet<u64>>().len();
    }
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// With fewer charges, the share of repeated ones is not checked.
const MIN_CHARGES_FOR_RATIO: usize = 1_000;

#[test]
fn each_order_is_charged_once_under_any_failure() {
    if !has_python() {
        return;
    }
    let seed = setting("REKINDLE_SEED").unwrap_or_else(rand::random);
    let wanted = setting("REKINDLE_FAULTS").map_or(FAULTS, |faults| usize::try_from(faults).expect("small"));
    let (orders, pause) = (
        setting("REKINDLE_ORDERS").unwrap_or(ORDERS),
        setting("REKINDLE_PAUSE").unwrap_or(MAX_FAULT_INTERVAL_MS).max(1),
    );
    println!("seed {seed}, {wanted} faults");
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::new(NODES).with_relays().start(&[]).with_agents();
    fs::create_dir(cluster.path("job")).expect("a directory");
    for name in ["orders.scr", "approved.scr"] {
        fs::copy(root().join("examples/deployment-files/orders").join(name), cluster.path("job").join(name))
            .expect("copied");
    }
    let file = cluster.path("job/orders.toml");
    let (mut done, mut round, mut tolls) = (Vec::new(), 0, BTreeMap::<Kind, FaultCosts>::new());
    while done.len() < wanted || round < KINDS.len() {
        let kind = KINDS[round % KINDS.len()];
        round += 1;
        let (session, results) = (format!("round-{round}"), cluster.path(&format!("results-{round}")));
        fs::write(&file, deployment(&results, orders, kind)).expect("written");
        cluster.settle();
        // Retrying is safe, because the session only starts once.
        wait_for("the session to begin", || {
            finish(cluster.client(&["session", "start", "--session", &session]).arg(&file)).status.success()
        });
        let begin = Instant::now();
        fs::create_dir_all(&results).expect("a folder");
        let manager = kind.managed.then(|| {
            let notes = File::create(results.join("decisions.jsonl")).expect("writable");
            let manager =
                Manager { endpoints: cluster.endpoints.join(","), session: session.clone(), notes, answers: 0 };
            std::thread::spawn(|| manager.work())
        });
        let shown = |cluster: &Cluster| -> Option<Value> {
            let output = finish(&mut cluster.client(&["session", "show", &session, "-o", "json"]));
            output.status.success().then(|| last_json(&output))
        };
        let ended = |cluster: &Cluster| shown(cluster).is_some_and(|session| has_ended(&session));
        let wanted = wanted.clamp(done.len() + 1, done.len() + MAX_FAULTS_PER_SESSION);
        while done.len() < wanted && !ended(&cluster) {
            std::thread::park_timeout(Duration::from_millis(random.random_range(0..pause)));
            let fault = draw(&mut random);
            harm(&mut cluster, fault, &session, &mut random);
            done.push(fault);
        }
        // There is no overall deadline as long as the session makes progress.
        while !ended(&cluster) {
            let progress = || fs::metadata(results.join("effects.jsonl")).map_or(0, |file| file.len());
            let (before, end) = (progress(), Instant::now() + TEST_TIMEOUT);
            while !ended(&cluster) && progress() == before {
                assert!(Instant::now() < end, "seed {seed}, round {round} stands still: {:?}", shown(&cluster));
                std::thread::park_timeout(POLL_INTERVAL);
            }
        }
        let end = shown(&cluster).expect("it is remembered");
        assert_eq!(end["status"], "completed", "seed {seed}, round {round}, {done:?}: {end}");
        let mut audit = Command::new(root().join("examples/deployment-files/orders/audit.py"));
        let audit = audit.env("ORDERS_RESULTS", &results).env("ORDERS_LARGE", APPROVAL_THRESHOLD.to_string());
        let audit = audit.output().expect("the audit runs");
        let answers = manager.map_or(0, |manager| manager.join().expect("the manager sees the end"));
        let said = String::from_utf8_lossy(&audit.stdout).into_owned();
        println!("{} faults, {:.1} s, {answers} decisions: {said}", done.len(), begin.elapsed().as_secs_f64());
        assert!(audit.status.success(), "seed {seed}, round {round}, {done:?}: {said}");
        tolls.entry(kind).or_default().read(&results);
    }
    done.sort();
    for group in done.chunk_by(|one, next| one == next) {
        println!("{:?}: {}", group[0], group.len());
    }
    for (kind, FaultCosts { charges, requests }) in tolls {
        println!("{kind:?}: {requests} requests for {charges} charges");
        // A role that checkpoints at every border repeats at most its current step. The ratio is meaningless with few
        // charges.
        let is_few = kind.every > 1 || charges < MIN_CHARGES_FOR_RATIO || requests * 100 <= charges * 102;
        assert!(is_few, "seed {seed}, {kind:?}: {requests} requests for {charges} charges");
    }
}
