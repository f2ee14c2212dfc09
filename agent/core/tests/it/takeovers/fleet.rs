//! A leader, two agents and their workers, advanced in ticks under random faults. The judge sees only the steps and what clients are told.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rekindle_agent_core::{Disconnection, ProcessId};
use rekindle_model::command::{Action, Command};
use rekindle_model::directive::StreamEvent;
use rekindle_model::directive::attachment::WorkerGrant;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::permits::Limit;
use rekindle_model::journal::Verdict;
use rekindle_model::revision::Policy;
use rekindle_model::revision::attached::Service;
use rekindle_model::session::lifecycle::Status;
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::views::quarantine::Quarantine;
use rekindle_wire::frames::{Frame, ToWorker};

use super::process::{LEASE_MS, Link, Outside, Process};
use super::program::{CHARGE, LIMIT, PROTOCOL, READ};
use crate::agent::{Agent, Workers, send_directives};
use crate::world::{self, Cluster};

const TICK_MS: u64 = 20;
const AGENT_LEASE_MS: u64 = LEASE_MS / 2;
const TAKEOVER_MS: u64 = 3 * LEASE_MS;
/// Outlasts the faults.
const GRACE_MS: u64 = FAULTY_TICKS as u64 * TICK_MS + 4 * TAKEOVER_MS;
const SESSIONS: usize = 8;
const TICKS_PER_START: usize = 60;
const FAULTY_TICKS: usize = 700;
const TICKS: usize = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Regime {
    /// No worker is silent for `takeover` while there is a leader.
    Short,
    /// There is one worker, which is silent for any time.
    Alone,
    /// Workers die, or are cut off for any time. All steps can be cancelled.
    Partitioned,
    /// Workers are also frozen, and charges cannot be cancelled.
    Frozen,
}

/// What an agent has written since the last tick.
#[derive(Default)]
struct Wire {
    frames: Vec<(ProcessId, Frame<ToWorker>)>,
    items: Vec<StreamEvent>,
    closed: Vec<ProcessId>,
}

impl Workers for Wire {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        self.frames.push((process, frame));
    }

    fn stream(&mut self, item: StreamEvent) {
        self.items.push(item);
    }

    fn kill(&mut self, process: ProcessId) -> bool {
        self.closed.push(process);
        false
    }
}

struct Fleet {
    regime: Regime,
    random: StdRng,
    cluster: Cluster,
    quarantine: Quarantine,
    agents: [Agent<Wire>; 2],
    processes: Vec<Process>,
    grant: WorkerGrant,
    /// The connections that have ended, each with the time at which its agent notices.
    closing: Vec<(u64, Link)>,
    outside: Outside,
    leaderless_until_ms: u64,
    /// By agent: until when it cannot reach the leader, and the end of its lease.
    isolated_until_ms: [u64; 2],
    leased_until_ms: [u64; 2],
    next_fault_ms: u64,
}

impl Fleet {
    fn new(seed: u64, regime: Regime) -> Self {
        let mut spec = world::spec_of(PROTOCOL, &[], &[]);
        spec.takeover_ms = Some(TAKEOVER_MS);
        spec.max_restarts = 1_000;
        spec.limits.insert(LIMIT.to_owned(), Limit { rate: None, concurrent: Some(1) });
        let nondeterministic = [(2, "bank"), (3, "shop")].into_iter().filter(|(rest, _)| seed % 4 == *rest);
        spec.policies.extend(nondeterministic.map(|(_, role)| (role.to_owned(), Policy::Checkpoint)));
        let spec = spec.into_attached("1", &<_>::default());
        let grant = WorkerGrant { service: Service::of(&spec), lease_ms: LEASE_MS };
        let mut cluster = Cluster::with(spec);
        let count = if regime == Regime::Alone { 1 } else { 2 };
        Fleet {
            regime,
            random: StdRng::seed_from_u64(seed),
            agents: ["east", "west"].map(|name| Agent::new(cluster.register(name, 1))),
            cluster,
            quarantine: Quarantine::default(),
            processes: (0..count).map(|number| Process::new(format!("first-{number}"))).collect(),
            grant,
            closing: Vec::new(),
            outside: Outside {
                is_limited: seed % 3 == 1,
                cancels_charges: regime == Regime::Partitioned,
                ..Outside::default()
            },
            leaderless_until_ms: 0,
            isolated_until_ms: [0; 2],
            leased_until_ms: [0; 2],
            next_fault_ms: 0,
        }
    }

    fn tick(&mut self) {
        self.cluster.now.0 += TICK_MS;
        let now = self.cluster.now;
        if self.leaderless_until_ms <= now.0 {
            self.lead();
        }
        for worker in 0..self.processes.len() {
            (0..self.agents.len()).for_each(|agent| self.exchange(worker, agent));
            let process = &mut self.processes[worker];
            if process.frozen_until_ms <= now.0 {
                process.work(&mut self.outside, now.0);
            }
            if process.links.is_empty() && !process.needs_agent(now.0) {
                self.replace(worker);
            }
        }
        for (_, link) in self.closing.extract_if(.., |(at_ms, _)| *at_ms <= now.0) {
            if let Some(agent) = self.agents.iter_mut().find(|agent| agent.host == link.host) {
                let lease_ends = EntryTime(link.renewed_ms + LEASE_MS);
                agent.engine.disconnect_worker(
                    link.id,
                    Disconnection { cause: "is silent".to_owned(), lease_ends, is_fault: false },
                );
            }
        }
        (0..self.agents.len()).for_each(|agent| self.poll(agent));
    }

    fn lead(&mut self) {
        let Fleet { cluster, agents, random, .. } = self;
        let now = cluster.now;
        for (at, agent) in agents.iter_mut().enumerate() {
            if self.isolated_until_ms[at] <= now.0 {
                self.leased_until_ms[at] = now.0 + AGENT_LEASE_MS;
                agent.engine.extend_lease(EntryTime(self.leased_until_ms[at]), now);
                (0..random.random_range(0..6)).for_each(|_| drop(agent.report(cluster)));
                (0..random.random_range(0..12)).for_each(|_| agent.handle_directive(cluster));
            } else if (1..=now.0).contains(&self.leased_until_ms[at]) {
                self.leased_until_ms[at] = 0;
                agent.restart(cluster);
            }
        }
        let lost = cluster.machine.index().hosts().filter(|host| !cluster.machine.holds_lease(host));
        self.quarantine.observe(lost, now.0, LEASE_MS);
        let sessions = cluster.machine.state().apps().loaded_sessions();
        let due = sessions.filter(|_| random.random_bool(0.2)).map(|it| (it.generation, it.host().cloned()));
        for (session, host) in due.collect::<Vec<_>>() {
            if let Some(lost) = host.filter(|host| !cluster.machine.holds_lease(host) && !self.quarantine.covers(host))
            {
                drop(cluster.apply(Command::Vacated(session, lost)));
            }
            let at = random.random_range(0..agents.len());
            let is_served = self.processes.iter().any(|process| process.links.contains_key(&at));
            drop(cluster.apply(Command::Wake { session, host: is_served.then(|| agents[at].host.clone()) }));
        }
        send_directives(cluster, agents);
    }

    /// Attaches, renews or ends one connection, and carries some of its frames.
    fn exchange(&mut self, worker: usize, at: usize) {
        let (now, process, agent) = (self.cluster.now, &mut self.processes[worker], &mut self.agents[at]);
        if let Some(link) =
            process.links.get(&at).filter(|it| it.host != agent.host || it.renewed_ms + LEASE_MS * 4 / 5 <= now.0)
        {
            let noticed_ms = link.renewed_ms + LEASE_MS;
            return self.close(worker, at, noticed_ms);
        }
        if now.0 < process.cut_until_ms[at].max(process.frozen_until_ms) {
            return;
        }
        let Some(link) = process.links.get_mut(&at) else {
            let has_leader = self.leaderless_until_ms.max(self.isolated_until_ms[at]) <= now.0;
            if has_leader && process.needs_agent(now.0) && self.random.random_bool(0.4) {
                let id = agent.engine.attach_worker(self.grant.clone());
                agent.engine.identify_worker(id, &process.identity, now);
                if self.random.random_bool(0.1) {
                    // The agent refuses the worker after the leader has admitted it.
                    let lease_ends = EntryTime(now.0 + LEASE_MS);
                    agent.engine.disconnect_worker(
                        id,
                        Disconnection { cause: "was refused".to_owned(), lease_ends, is_fault: false },
                    );
                    return agent.engine.confirm_worker(id, now);
                }
                if process.grace_ends_ms.is_some() {
                    agent.engine.drain_worker(id, LEASE_MS, now);
                }
                process.links.insert(at, Link::new(agent.host.clone(), id, now.0));
            }
            return;
        };
        if now.0 < self.leased_until_ms[at] {
            link.renewed_ms = now.0;
        }
        for frame in link.up.drain(..link.up.len().min(self.random.random_range(0..12))) {
            agent.engine.accept(link.id, frame, now);
        }
        for _ in 0..self.random.random_range(0..6) {
            process.read(at, &mut self.outside, now.0, &mut self.random);
        }
    }

    fn poll(&mut self, at: usize) {
        self.agents[at].poll(&self.cluster);
        let Wire { frames, items, closed } = std::mem::take(&mut self.agents[at].workers);
        for (id, frame) in frames {
            let mut links = self.processes.iter_mut().filter_map(|process| process.links.get_mut(&at));
            if let Some(link) = links.find(|link| link.id == id) {
                link.down.push_back(frame);
            }
        }
        for worker in 0..self.processes.len() {
            if self.processes[worker].links.get(&at).is_some_and(|link| closed.contains(&link.id)) {
                self.processes[worker].note_drained(at);
                self.close(worker, at, 0);
            }
        }
        for StreamEvent { index, payload, .. } in items {
            if payload.is_some_and(|item| item.data != index.to_string()) {
                self.outside.complaints.push(format!("stream item {index} is another one"));
            }
        }
    }

    fn close(&mut self, worker: usize, agent: usize, noticed_ms: u64) {
        self.closing.extend(self.processes[worker].disconnect(agent).map(|link| (noticed_ms, link)));
    }

    fn replace(&mut self, worker: usize) {
        (0..self.agents.len()).for_each(|agent| self.close(worker, agent, 0));
        self.processes[worker] = Process::new(format!("{worker}-{}", self.cluster.now.0));
    }

    fn fault(&mut self) {
        let now = self.cluster.now;
        let is_short = self.regime == Regime::Short;
        let is_recovering = |process: &Process| match process.grace_ends_ms {
            Some(_) => process.needs_agent(now.0),
            None => process.links.len() < 2,
        };
        if now.0 < self.next_fault_ms || (is_short && self.processes.iter().any(is_recovering)) {
            return;
        }
        let worker = self.random.random_range(0..self.processes.len());
        let at = self.random.random_range(0..self.agents.len());
        let until_ms =
            now.0 + self.random.random_range(0..if is_short { TAKEOVER_MS - LEASE_MS } else { 3 * TAKEOVER_MS });
        self.next_fault_ms =
            if is_short { until_ms + TICK_MS } else { now.0 + self.random.random_range(0..2 * LEASE_MS) };
        match (self.random.random_range(0..12), self.regime) {
            (0 | 1, _) => self.processes[worker].cut_until_ms[at] = until_ms,
            (2 | 3, Regime::Partitioned) => self.processes[worker].cut_until_ms = [until_ms; 2],
            (2 | 3, _) => self.processes[worker].frozen_until_ms = until_ms,
            (4, _) => self.isolated_until_ms[at] = until_ms,
            (5, _) => self.agents[at].restart(&mut self.cluster),
            (6, _) => {
                self.leaderless_until_ms = now.0 + self.random.random_range(0..2 * TAKEOVER_MS);
                // One worker's backoff makes it return later than the other.
                let returns_ms = self.leaderless_until_ms + LEASE_MS;
                self.processes[worker].cut_until_ms = [returns_ms; 2];
                self.next_fault_ms = returns_ms + TICK_MS;
                self.agents.iter_mut().for_each(|agent| agent.reconnect(&self.cluster));
                assert_eq!(
                    StateMachine::restore(&self.cluster.machine.state().snapshot()).expect("its snapshot"),
                    self.cluster.machine
                );
            }
            (7, Regime::Partitioned | Regime::Frozen) => self.replace(worker),
            (7 | 9, Regime::Short) => {
                self.processes[worker].grace_ends_ms = Some(now.0 + GRACE_MS);
                // A slow commit leaves the next fault time to lose the worker's last outcomes.
                self.isolated_until_ms[at] =
                    self.isolated_until_ms[at].max(now.0 + self.random.random_range(0..LEASE_MS));
                self.next_fault_ms = self.isolated_until_ms[at] + TICK_MS;
                for (at, link) in &self.processes[worker].links {
                    self.agents[*at].engine.drain_worker(link.id, LEASE_MS, now);
                }
            }
            (8, _) => drop(self.cluster.control(&self.random.random_range(0..SESSIONS).to_string(), Action::Cancel)),
            _ => {
                self.close(worker, at, 0);
                self.next_fault_ms = now.0 + TICK_MS;
            }
        }
    }

    fn check_running(&mut self) -> Result<(), String> {
        if matches!(self.regime, Regime::Short | Regime::Alone) && self.outside.lookups > 0 {
            return Err("a healthy worker's charge was in doubt".to_owned());
        }
        if matches!(self.regime, Regime::Short | Regime::Partitioned) {
            let awake = self.processes.iter().filter(|process| process.frozen_until_ms <= self.cluster.now.0);
            let mut running = BTreeSet::new();
            if let Some(step) = awake.flat_map(Process::running).find(|step| step.1 != READ && !running.insert(*step)) {
                return Err(format!("{step:?} runs twice at once"));
            }
            if self.outside.is_limited && running.iter().filter(|(_, request)| *request == CHARGE).count() > 1 {
                return Err(format!("{running:?} run under a limit of one"));
            }
        }
        self.outside.complaints.pop().map_or(Ok(()), Err)
    }

    fn judge(&self, name: &str) -> Result<(), String> {
        let (summary, details) = self.cluster.get(name).expect("it was started");
        let charges = self.outside.charges.get(name).copied().unwrap_or(0);
        let is_listed = details.orphaned.iter().any(|step| step.name == "charge");
        let is_recorded = details.steps.iter().any(|step| step.name == "charge" && step.verdict == Some(Verdict::Ok));
        let is_right = match summary.status {
            Status::Completed if is_listed => {
                charges > 0 && matches!(self.regime, Regime::Partitioned | Regime::Frozen)
            }
            Status::Completed => charges == 1,
            // A rollback removes the charge from the steps of the run that has stopped.
            Status::Cancelled => {
                is_listed || charges == usize::from(is_recorded) || (charges == 1 && !details.rollbacks.is_empty())
            }
            _ => false,
        };
        if is_right { Ok(()) } else { Err(format!("{name} was charged {charges} times: {summary:?} {details:?}")) }
    }
}

/// Returns the number of attempts that were reclaimed.
pub(super) fn simulate(seed: u64, regime: Regime) -> Result<usize, String> {
    let mut fleet = Fleet::new(seed, regime);
    for tick in 0..TICKS {
        if tick % TICKS_PER_START == 0 && tick / TICKS_PER_START < SESSIONS {
            let mut start = world::start(&(tick / TICKS_PER_START).to_string());
            // A session with a higher priority takes any permit that returns to the queue.
            start.flow.priority = fleet.random.random_range(0..4);
            fleet.cluster.start(start).expect("started");
        }
        if tick < FAULTY_TICKS {
            fleet.fault();
        } else if fleet.cluster.machine.state().apps().unfinished() == 0
            && fleet.processes.iter().flat_map(Process::running).next().is_none()
        {
            break;
        }
        fleet.tick();
        fleet.check_running()?;
    }
    (0..SESSIONS).try_for_each(|number| fleet.judge(&number.to_string()))?;
    Ok(fleet.outside.reclaims)
}
