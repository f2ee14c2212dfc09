//! The simulated world: machines, the network between them, and virtual time.
//!
//! Invariants
//! * a run is fully determined by its case;
//! * time only advances while all machines are idle.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use super::breaking::End;
use super::clients::{Load, is_acknowledged};
use super::coverage::Coverage;
use super::disk::Disk;
use super::faults::{FAULT_PERIOD, PlannedFault};
use super::invariants::{ASSERT, CONVERGENCE, Checks, PROCESS, PROGRESS, damage};
use super::machine::{Clocks, Machine, Time};
use super::network::Net;
use super::node::{Node, NodeState};
use super::setting::Scenario;
use super::trace::Trace;
use super::violation::{broken, said};
use crate::schedule::SeededRng;

/// A cluster without faults must bootstrap and respond within this time.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);
/// A healed majority must acknowledge a write within this time. Clients may first wait up to 3 s for earlier requests.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the healed majority runs without the other nodes after its first acknowledged write.
const MAJORITY_ONLY_DURATION: Duration = Duration::from_millis(500);
/// Once everything has healed, all nodes must reach the same entry within this time.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of turns without any time passing.
const MAX_TURNS_PER_INSTANT: usize = 100_000;
const INITIAL_UPTIME: Duration = Duration::from_secs(24 * 3600);
/// The wall-clock time at which the simulation starts.
const INITIAL_WALL_TIME: Duration = Duration::from_secs(56 * 365 * 24 * 3600);
/// The delay before restarting a process that exited by itself.
const RESTART_DELAY: Duration = Duration::from_millis(50);

pub(super) struct World {
    pub(super) time: Time,
    pub(super) net: Net,
    /// The nodes' machines, followed by the clients' machine.
    pub(super) machines: Vec<Machine>,
    pub(super) nodes: Vec<Node>,
    pub(super) load: Load,
    setting: Scenario,
    /// Remaining faults, in order. Their times are relative to `begun`.
    faults: VecDeque<PlannedFault>,
    begun: Option<Duration>,
    pub(super) ends: Vec<(Duration, End)>,
    /// For random choices after the fault period.
    dice: SeededRng,
    pub(super) trace: Trace,
    pub(super) checks: Checks,
    pub(super) coverage: Coverage,
}

impl World {
    pub(super) fn new(seed: u64, setting: Scenario, faults: Vec<PlannedFault>, trace: Trace) -> Self {
        let (time, mut dice) = (Time::default(), SeededRng::new(!seed));
        let net = Net::new(time.clone(), SeededRng::new(dice.roll()), setting.nodes + 1, setting.way);
        let mut machines: Vec<Machine> = (0..=setting.nodes)
            .map(|at| {
                // The clients' clock has no drift, because their history is checked against it.
                let fast = if at == setting.nodes { 0 } else { dice.roll() % (setting.drift + 1) };
                Machine::new(time.clone(), Clocks { boot: INITIAL_UPTIME, fast, wall: INITIAL_WALL_TIME })
            })
            .collect();
        let disk = |at| Disk::new(time.clone(), net.clone(), at, SeededRng::new(dice.roll()), setting.sync);
        let nodes = (0..setting.nodes).map(disk).map(Node::new).collect();
        let load = Load::begin(&mut machines[setting.nodes], &net, setting.nodes, &setting, seed);
        let ends = (0..setting.nodes).map(|at| (Duration::from_millis(dice.roll() % 50), End::Start(at))).collect();
        let (begun, checks, coverage) = (None, Checks::default(), Coverage::default());
        let faults = faults.into();
        World { time, net, machines, nodes, load, setting, faults, begun, ends, dice, trace, checks, coverage }
    }

    pub(super) fn now(&self) -> Duration {
        self.time.now()
    }

    /// Runs the whole simulation.
    pub(super) fn run(&mut self) {
        if !self.pass(BOOTSTRAP_TIMEOUT, |world| world.load.heard.iter().any(is_acknowledged)) {
            broken(PROGRESS, format!("a fault-free cluster did not bootstrap within {BOOTSTRAP_TIMEOUT:?}"));
        }
        self.begun = Some(self.now());
        self.pass(FAULT_PERIOD, |_| false);
        let everyone: Vec<usize> = (0..self.nodes.len()).collect();
        if self.nodes.iter().any(|node| node.may_leave) {
            // A majority of the machines is only a quorum once all nodes agree on the voters.
            self.faults.clear();
            self.heal(&everyone);
            let is_whole = |world: &World| !world.nodes.iter().any(|node| node.disk.has_shown_damage());
            if !self.pass(CONVERGENCE_TIMEOUT, |world| {
                is_whole(world) && !world.load.is_operating() && world.know_the_members()
            }) {
                broken(
                    PROGRESS,
                    format!("a node is not replaced, although all faults have healed: {}", self.standing()),
                );
            }
        }
        self.heal_a_majority();
        self.heal(&everyone);
        self.load.stop();
        let has_ended = self.pass(CONVERGENCE_TIMEOUT, |world| world.load.has_ended());
        self.load.check_apps(&mut self.coverage);
        if !has_ended {
            broken(PROGRESS, "clients are still blocked, although all faults have healed".to_owned());
        }
        let clients = self.nodes.len();
        self.load.look_at_all(&mut self.machines[clients]);
        if !self.pass(CONVERGENCE_TIMEOUT, |world| world.load.has_ended() && world.have_converged()) {
            broken(CONVERGENCE, format!("healed nodes did not converge: {}", self.standing()));
        }
        self.coverage.undecided += u64::from(!self.checks.finish(&self.nodes, &self.load.heard));
    }

    /// After the last fault, heals a random majority, which must make progress without the others.
    fn heal_a_majority(&mut self) {
        let count = self.nodes.len();
        let mut core = self.dice.shuffled(count);
        // Half of the time the leader stays in the minority, where it may not know that it was deposed.
        let leader = self.leader().filter(|_| self.dice.below(2) == 0);
        core.sort_by_key(|at| Some(*at) == leader);
        core.truncate(count / 2 + 1);
        let mut dice = self.dice.clone();
        self.heal(&core);
        self.break_others(&core, &mut dice);
        let from = self.now();
        let names: Vec<String> = core.iter().map(|at| format!("n{}", at + 1)).collect();
        self.trace.tell(from, "HEAL", || names.join(" "));
        let since = u64::try_from(from.as_nanos()).unwrap_or(u64::MAX);
        let goes_on = |world: &mut World| {
            world.load.heard.iter().rev().take(64).any(|asked| is_acknowledged(asked) && asked.invoked >= since)
        };
        if !self.pass(PROGRESS_TIMEOUT, goes_on) {
            let (names, standing) = (names.join(", "), self.standing());
            broken(
                PROGRESS,
                format!("{names} have healed, but acknowledged no write within {PROGRESS_TIMEOUT:?}: {standing}"),
            );
        }
        let waited = u64::try_from(self.now().saturating_sub(from).as_millis()).unwrap_or(u64::MAX);
        self.coverage.longest_wait_ms = self.coverage.longest_wait_ms.max(waited);
        // Give the minority time to violate an invariant.
        self.pass(MAJORITY_ONLY_DURATION, |_| false);
    }

    /// Advances by `time`, or until `enough` returns true. Returns whether it did.
    pub(super) fn pass(&mut self, time: Duration, mut enough: impl FnMut(&mut World) -> bool) -> bool {
        let end = self.now() + time;
        loop {
            self.take_turns();
            if enough(self) {
                return true;
            }
            let next = self.next().filter(|next| *next < end);
            self.time.set(next.unwrap_or(end).max(self.now()));
            if next.is_none() {
                return false;
            }
            self.net.catch_up();
            self.break_and_mend();
        }
    }

    /// The time of the next event.
    fn next(&self) -> Option<Duration> {
        let begun = self.begun.unwrap_or(Duration::MAX);
        let fault = self.faults.front().map(|planned| begun.saturating_add(planned.at));
        let ends = self.ends.iter().map(|(at, _)| *at).min();
        let machines = self.machines.iter().filter_map(Machine::next).min();
        [self.net.next(), fault, ends, machines].into_iter().flatten().min()
    }

    fn break_and_mend(&mut self) {
        let now = self.now();
        while let Some(at) = self.ends.iter().position(|(at, _)| *at <= now) {
            let (_, end) = self.ends.remove(at);
            self.end(&end);
        }
        let begun = self.begun.unwrap_or(Duration::MAX);
        while let Some(planned) = self.faults.pop_front_if(|planned| begun.saturating_add(planned.at) <= now) {
            let bit = self.do_fault(&planned);
            self.coverage.count(planned.fault, bit);
        }
    }

    /// Runs every machine that has work.
    fn take_turns(&mut self) {
        for _ in 0..MAX_TURNS_PER_INSTANT {
            let now = self.now();
            let is_due = |at: &usize| {
                let machine = &self.machines[*at];
                // One turn handles both network events and timers.
                machine.can_run() && (self.net.has_come(*at) | machine.next().is_some_and(|at| at <= now))
            };
            let Some(at) = (0..self.machines.len()).find(is_due) else { return };
            self.machines[at].let_run();
            LINES.with_borrow_mut(|lines| {
                for line in lines.drain(..) {
                    self.trace.tell(now, &name(at), || line);
                }
            });
            self.look(at);
        }
        broken(PROGRESS, "livelock: tasks keep running, but simulated time does not advance".to_owned());
    }

    /// Checks a machine after its turn.
    fn look(&mut self, at: usize) {
        let panicked = said();
        let Some(node) = self.nodes.get_mut(at) else {
            self.listen();
            return panicked.map_or((), |what| broken(ASSERT, format!("a client panicked: {what}")));
        };
        if node.disk.has_failed() {
            self.trace.tell(self.time.now(), &name(at), || "a write fails, and the process exits".to_owned());
            self.kill(at, self.now() + RESTART_DELAY);
            return;
        }
        if let Some(what) = panicked {
            broken(ASSERT, format!("n{} panicked: {what}", at + 1));
        }
        let is_damaged = node.disk.has_shown_damage();
        if is_damaged {
            damage::goes_on(at, &mut node.seen);
        }
        match node.life() {
            NodeState::Begins => {}
            NodeState::Runs(observer) => {
                let look = || self.checks.look(at, node.run, &observer, &mut node.seen, &mut self.coverage);
                let news = node.disk.undamaged(look);
                if let Some(news) = news {
                    self.trace.tell(self.time.now(), &name(at), || news);
                }
            }
            NodeState::Ended(reason) if is_damaged => {
                damage::ends(at, &reason);
                self.trace.tell(self.time.now(), &name(at), || reason);
                self.coverage.damaged += 1;
                self.replace(at, self.now() + RESTART_DELAY);
            }
            NodeState::Out(reason) if node.may_leave => {
                self.trace.tell(self.time.now(), &name(at), || reason);
                self.wipe(at, self.now() + RESTART_DELAY);
            }
            NodeState::Ended(reason) | NodeState::Out(reason) => {
                broken(PROCESS, format!("n{} exits unexpectedly: {reason}", at + 1))
            }
        }
    }

    fn listen(&mut self) {
        let now = self.time.now();
        for asked in self.load.listen() {
            self.coverage.answers += 1;
            self.trace.tell(now, "client", || {
                let since = Duration::from_nanos(asked.invoked);
                format!("{} sent {:?} at {since:.3?}: {:?}", asked.client, asked.call, asked.outcome)
            });
        }
    }

    /// The leader with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let now = |at: &usize| self.nodes[*at].observer()?.now().filter(|now| now.leads);
        let leaders = (0..self.nodes.len()).filter(|at| self.machines[*at].runs());
        leaders.filter_map(|at| Some((now(&at)?.leader_term, at))).max().map(|(_, at)| at)
    }

    pub(super) fn start(&mut self, at: usize) {
        if self.machines[at].runs() {
            return;
        }
        let program = self.nodes[at].program(at, &self.net, &self.setting, self.load.secret());
        self.machines[at].start(program);
    }

    /// Whether no node has a membership change in progress.
    fn know_the_members(&self) -> bool {
        let knows = |node: &Node| Some(node.observer()?.now()?.voters? == self.nodes.len());
        self.nodes.iter().all(|node| knows(node) == Some(true))
    }

    /// Whether all nodes have applied the whole log.
    fn have_converged(&self) -> bool {
        let now = |node: &Node| node.observer()?.now();
        let mut all = self.nodes.iter().map(|node| now(node).map(|now| (now.applied, now.last_log)));
        let Some(Some((applied, last))) = all.next() else { return false };
        applied == last && all.all(|other| other == Some((applied, last)))
    }

    /// The status of each node, one per line.
    fn standing(&self) -> String {
        let standing = |(at, node): (usize, &Node)| {
            let machine = &self.machines[at];
            let state = match (machine.runs(), machine.paused) {
                (false, _) => "is down",
                (true, true) => "is paused",
                (true, false) => "runs",
            };
            let deaf: Vec<String> =
                (0..self.nodes.len()).filter(|from| self.net.is_cut((at, *from))).map(name).collect();
            let now = node.observer().filter(|_| machine.runs()).and_then(|observer| observer.now());
            format!("\n  {} {state}, cut off from [{}]: {now:?}", name(at), deaf.join(" "))
        };
        self.nodes.iter().enumerate().map(standing).collect()
    }

    /// The run's coverage and trace.
    pub(super) fn into_story(mut self) -> (Coverage, Vec<String>) {
        self.checks.count(&mut self.coverage);
        (self.coverage, self.trace.into_lines())
    }
}

fn name(machine: usize) -> String {
    format!("n{}", machine + 1)
}

thread_local! {
    /// Recent log lines.
    static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Captures the product's log output.
struct LogCapture;

impl Write for LogCapture {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LINES.with_borrow_mut(|lines| lines.push(String::from_utf8_lossy(bytes).trim().to_owned()));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Captures this process's log in the trace. `SIM_LOG` overrides the filter, for example `openraft=debug`.
///
/// Must not be called on the simulation's thread: creating a hash map draws a random number there, so the trace would
/// show a different run.
pub(super) fn hear_the_log() -> Result<(), String> {
    let wanted = std::env::var("SIM_LOG")
        .unwrap_or_else(|_| "rekindle_node=info,rekindle_proto=info,rekindle_net=info".to_owned());
    let filter: Targets = wanted.parse().map_err(|error| format!("SIM_LOG: {error}"))?;
    let log = tracing_subscriber::fmt::layer().with_ansi(false).without_time().with_target(false);
    tracing_subscriber::registry().with(filter).with(log.with_writer(|| LogCapture)).init();
    Ok(())
}
