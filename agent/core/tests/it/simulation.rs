//! Random schedules with crashes of workers and agents, broken streams, drains, moves, restarts, pauses, cancellations and repeated starts.
//! `REKINDLE_SEEDS=N` runs more seeds; a failure names its seed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rekindle_agent_core::{ParkingLimits, ProcessId};
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::ids::Generation;
use rekindle_model::interactions::permits::{Limit, LimitOverride, Rate, StepLimit};
use rekindle_model::journal::Event;
use rekindle_model::report::{Record, Report};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::lifecycle::Status;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_statemachine::StateMachine;
use rekindle_testkit::seeds;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};

use crate::agent::{Agent, Workers, send_directives};
use crate::attached::Fleet;
use crate::audit;
use crate::delegates::Delegates;
use crate::services::{self, Services};
use crate::worker::{FURTHER_LIMITS, GLITCH, Instance, LIMIT, Outside, number};
use crate::world::{self, Cluster};

const SESSIONS: [&str; 3] = ["a", "b", "c"];
const FAULTY_STEPS: usize = 1_500;
const STEPS: usize = 30_000;
/// The copy of a replicated role whose values are corrupted.
pub(crate) const FAULTY_COPY: usize = 2;

#[derive(Default)]
pub(crate) struct Process {
    inbox: VecDeque<Frame<ToWorker>>,
    pub(crate) instances: BTreeMap<InstanceId, Instance>,
}

impl Process {
    /// Handles the next frame. Returns whether there was one.
    pub(crate) fn read(&mut self, outside: &mut Outside) -> bool {
        let Some(Frame { instance, header, body }) = self.inbox.pop_front() else { return false };
        let begins = matches!(header, ToWorker::Restore { .. } | ToWorker::Start { .. } | ToWorker::Abort { .. });
        if begins || self.instances.get(&instance).is_some_and(|it| !it.gone) {
            self.instances.entry(instance).or_default().take(header, &body, outside);
        }
        true
    }
}

pub(crate) type Processes = BTreeMap<ProcessId, Process>;

struct World {
    random: StdRng,
    cluster: Cluster,
    agents: Vec<Agent<Processes>>,
    outside: Outside,
    created: BTreeSet<&'static str>,
    fired: BTreeSet<(Generation, String)>,
    is_replicated: bool,
    has_standby: bool,
    /// Whether the offer changes.
    has_drift: bool,
    /// The value of [`LIMIT`], and how many steps may run under it. Those that had their permits before it was lowered may finish.
    concurrency: (u32, u32),
    /// Set if sessions are spread.
    delegates: Option<Delegates>,
    /// Set if the workers are attached.
    fleet: Option<Fleet>,
    /// Set instead if each role has a service, which may be down.
    services: Option<Services>,
}

impl Workers for Processes {
    fn spawn(&mut self, process: ProcessId) {
        self.insert(process, Process::default());
    }

    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        // The stream to a remote process may have broken.
        if let Some(process) = self.get_mut(&process) {
            process.inbox.push_back(frame);
        }
    }

    fn kill(&mut self, process: ProcessId) -> bool {
        self.remove(&process).is_some()
    }
}

impl World {
    fn new(seed: u64, spec: &RevisionSpec) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let (durable_messages, max_concurrent) = (random.random_bool(0.2), random.random_bool(0.3).then_some(2));
        let mut cluster = Cluster::with(RevisionSpec { durable_messages, max_concurrent, ..spec.clone() });
        let delegates = spec.spread.as_ref().map(|_| Delegates::default());
        let names = &["east", "west", "north"][..2 + usize::from(delegates.is_some())];
        let agents = names.iter().map(|name| Agent::new(cluster.register(name, 1))).collect();
        let (created, fired) = Default::default();
        let has_further_limits = spec.limits.len() > 1;
        let outside = Outside { has_limit: !spec.limits.is_empty(), has_further_limits, ..Outside::default() };
        let is_replicated = spec.roles.iter().any(|role| role.replicas.is_some());
        let services = spec.has_several_services().then(|| Services::start(&mut cluster));
        World {
            random,
            cluster,
            agents,
            outside,
            created,
            fired,
            is_replicated,
            has_standby: spec.has_standby(),
            has_drift: false,
            concurrency: (1, 1),
            delegates,
            fleet: (spec.is_attached() && services.is_none()).then(Fleet::default),
            services,
        }
    }

    fn step(&mut self, faulty: bool) {
        let at = self.random.random_range(0..self.agents.len());
        if self.is_replicated {
            self.corrupt(at);
            (0..2).for_each(|_| self.work(at));
        }
        match self.random.random_range(0..100) {
            0..45 => self.work(at),
            45..60 => self.report(at),
            60..80 => self.agents[at].handle_directive(&self.cluster),
            80..87 => self.cluster.now.0 += self.random.random_range(1..40),
            87..93 => self.wake(at),
            93..98 => self.act_as_client(),
            _ if faulty => self.fault(at),
            _ => self.agents[at].engine.set_draining(false),
        }
        if let Some(delegates) = &mut self.delegates {
            delegates.step(&mut self.cluster, &mut self.agents, faulty, &mut self.random);
        }
        if let Some(fleet) = &mut self.fleet {
            fleet.step(&self.cluster, &mut self.agents, &mut self.outside, faulty, &mut self.random);
        }
        if let Some(services) = &mut self.services {
            if faulty && self.random.random_bool(0.005) {
                services.toggle(&mut self.cluster, &mut self.random);
            } else if !faulty && !services.are_all_up() {
                services.start_all_but(&mut self.cluster, None);
            }
            services.supply(&self.cluster, &mut self.agents[at]);
        }
        send_directives(&mut self.cluster, &mut self.agents);
        self.agents[at].poll(&self.cluster);
        if self.has_standby || self.delegates.is_some() || self.fleet.is_some() {
            self.require_single_instances();
        }
        if self.outside.has_further_limits && faulty && self.random.random_bool(0.01) {
            self.override_limit();
        }
        if self.outside.has_limit {
            self.require_limits();
        }
    }

    /// Changes the concurrency of the shared limit, or the rate of a further one.
    fn override_limit(&mut self) {
        let [account, tokens] = FURTHER_LIMITS;
        let value = self.random.random_range(1..=3);
        let rate = Rate { count: 100 * value, period_ms: 1_000, burst: Some(3 * value) };
        let (name, key) = [(LIMIT, ""), (account, "large"), (tokens, "")][self.random.random_range(0..3)];
        let values = Limit { rate: (name != LIMIT).then_some(rate), concurrent: (name == LIMIT).then_some(value) };
        if name == LIMIT {
            self.concurrency = (value, self.concurrency.1.max(value));
        }
        let limit = StepLimit { name: name.to_owned(), key: key.to_owned() };
        let request = LimitOverride { app: world::APP.to_owned(), limit, values };
        self.cluster.apply(Command::OverrideLimit(Box::new(request))).expect("a declared limit");
    }

    fn require_limits(&mut self) {
        let (value, allowed) = &mut self.concurrency;
        let (granted, _) = self.cluster.machine.index().permits(world::APP, LIMIT);
        if granted <= u64::from(*value) {
            *allowed = *value;
        }
        let allowed = *allowed as usize;
        let running: Vec<_> = self.instances().filter(|it| it.runs_limited_step()).map(|it| it.account).collect();
        if running.len() > allowed {
            self.outside.complaints.push(format!("{} steps run under a limit of {allowed}", running.len()));
        }
        if running.iter().filter(|account| **account == Some("large")).count() > 1 {
            self.outside.complaints.push("two steps of one account run under its limit of one".to_owned());
        }
    }

    /// The instances that may still act.
    fn instances(&self) -> impl Iterator<Item = &Instance> {
        let connected = self.agents.iter().flat_map(|agent| agent.workers.values());
        let late = self.fleet.iter().flat_map(|fleet| fleet.leased(self.cluster.now));
        let processes = connected.chain(self.delegates.iter().flat_map(Delegates::orphans)).chain(late);
        processes.flat_map(|process| process.instances.values()).filter(|it| !it.gone)
    }

    fn require_single_instances(&mut self) {
        let mut acting = BTreeSet::new();
        let twice = self.instances().filter_map(|it| it.identity.as_ref()).find(|it| !acting.insert(*it)).cloned();
        if let Some(twice) = twice {
            self.outside.complaints.push(format!("{twice:?} runs twice at once"));
        }
    }

    fn corrupt(&mut self, at: usize) {
        if self.random.random_bool(0.05) {
            let instances = self.agents[at].workers.values_mut().flat_map(|process| process.instances.values_mut());
            let faulty = instances.filter(|it| matches!(it.identity, Some((_, _, Some(FAULTY_COPY)))));
            faulty.choose(&mut self.random).map(Instance::corrupt);
        }
    }

    /// A worker reads a frame, or some frames of one of its instances reach the agent.
    fn work(&mut self, at: usize) {
        let Agent { engine, workers: processes, .. } = &mut self.agents[at];
        let busy =
            processes.iter_mut().filter(|(_, process)| !process.inbox.is_empty() || !process.instances.is_empty());
        let Some((id, process)) = busy.choose(&mut self.random) else { return };
        if self.random.random_bool(0.6) && process.read(&mut self.outside) {
            return;
        }
        process.instances.retain(|_, instance| !instance.gone || !instance.out.is_empty());
        let Some((instance, model)) = process.instances.iter_mut().choose(&mut self.random) else { return };
        if model.out.is_empty() {
            model.idle();
        }
        for (header, body) in model.out.drain(..model.out.len().min(self.random.random_range(1..4))) {
            engine.accept(*id, Frame { instance: *instance, header, body }, self.cluster.now);
        }
    }

    fn report(&mut self, at: usize) {
        let Some(Report { session, records, .. }) = self.agents[at].report(&mut self.cluster) else { return };
        for record in &records {
            if let Record::Event { event: Event::Fired(timer), .. } = record
                && !self.fired.insert((session, timer.key.clone()))
            {
                self.outside.complaints.push(format!("timer {} fired twice", timer.key));
            }
        }
    }

    /// The state machine has to tolerate a wake of any session at any time.
    fn wake(&mut self, at: usize) {
        let sessions = self.cluster.machine.state().apps().loaded_sessions();
        if let Some(session) = sessions.map(|session| session.generation).choose(&mut self.random) {
            if let Some(services) = &self.services {
                return services.wake(&mut self.cluster, session, &self.agents[at].host);
            }
            if let Some(fleet) = &self.fleet {
                fleet.vacate(&mut self.cluster, session);
            }
            let host = self.delegates.is_none().then(|| self.agents[at].host.clone());
            drop(self.cluster.apply(Command::Wake { session, host }));
        }
    }

    fn act_as_client(&mut self) {
        let name = SESSIONS[self.random.random_range(0..SESSIONS.len())];
        match self.cluster.get(name) {
            Some((summary, _))
                if summary.status == Status::Paused && self.outside.has_changed_offer(&summary.reason) =>
            {
                drop(self.cluster.control(name, Action::Cancel));
            }
            Some((summary, _)) if summary.status == Status::Paused => {
                // Two injected glitches at the same position legitimately pause a session.
                let has_diverged = summary.reason.contains("differs") && !summary.reason.contains(GLITCH);
                if has_diverged || summary.reason.contains("deadlock") {
                    self.outside.complaints.push(summary.reason);
                }
                drop(self.cluster.control(name, Action::Resume));
            }
            Some((summary, mut details)) if summary.finished.is_none() => {
                if let Some(question) = details.roles[2].question.take() {
                    if let Some(offer) = details.published.values().next() {
                        self.outside.accepted.insert((name.to_owned(), question.number - 1), number(&offer.data));
                    }
                    drop(self.cluster.approve(name, question.payload, Some(question.number)));
                }
            }
            _ => {
                let timeout_ms = self.random.random_bool(0.15).then(|| self.random.random_range(100..4_000));
                if self.cluster.start(Start { timeout_ms, ..world::start(name) }) == Ok(true)
                    && !self.created.insert(name)
                {
                    self.outside.complaints.push(format!("{name} was started twice"));
                }
            }
        }
    }

    fn fault(&mut self, at: usize) {
        let name = SESSIONS[self.random.random_range(0..SESSIONS.len())];
        let fault = self.random.random_range(0..44);
        self.outside.offer = self.outside.offer.map(|offer| offer + u64::from(self.has_drift));
        if let Some(delegates) = self.delegates.as_mut().filter(|_| (10..13).contains(&fault)) {
            delegates.lose_agent(&mut self.agents, at);
        }
        let agent = &mut self.agents[at];
        if let Some(fleet) = self.fleet.as_mut().filter(|_| (10..13).contains(&fault)) {
            fleet.lose_agent(agent, self.cluster.now, &mut self.random);
        }
        match fault {
            0..10 => {
                if let Some(process) = agent.workers.keys().copied().choose(&mut self.random) {
                    agent.kill(process, &self.cluster);
                }
            }
            10..13 => agent.restart(&mut self.cluster),
            13..18 => agent.reconnect(&self.cluster),
            18..28 => {
                let instances = agent.workers.values_mut().flat_map(|process| process.instances.values_mut());
                instances.filter(|it| !it.out.is_empty()).choose(&mut self.random).map(Instance::glitch);
            }
            28..31 => drop(self.cluster.control(name, Action::Pause)),
            31 => drop(self.cluster.control(name, Action::Cancel)),
            32..34 => agent.engine.set_draining(true),
            34..39 => agent.engine.set_draining(false),
            39..42 => self.cluster.relocate(name, None, &mut self.random),
            42 => self.cluster.relocate(name, Some(agent.host.clone()), &mut self.random),
            _ => {
                let restored =
                    StateMachine::restore(&self.cluster.machine.state().snapshot()).expect("its own snapshot");
                assert_eq!(restored, self.cluster.machine);
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.created.len() == SESSIONS.len()
            && self.cluster.machine.state().apps().unfinished() == 0
            && self.agents.iter().all(|agent| agent.engine.session_count() == 0)
    }
}

fn run(seed: u64, spec: &RevisionSpec) -> Result<Vec<Status>, String> {
    simulate(seed, spec).map(|(statuses, _)| statuses)
}

/// Returns how each session has ended, and the causes of all recoveries.
pub(crate) fn simulate(seed: u64, spec: &RevisionSpec) -> Result<(Vec<Status>, Vec<String>), String> {
    finish(&mut World::new(seed, spec))
}

fn finish(world: &mut World) -> Result<(Vec<Status>, Vec<String>), String> {
    for step in 0..STEPS {
        world.step(step < FAULTY_STEPS);
        if let Some(complaint) = world.outside.complaints.pop() {
            return Err(complaint);
        }
        if world.is_finished() {
            let statuses = SESSIONS.iter().map(|name| audit::check(&world.cluster, &world.outside, name));
            let recoveries =
                SESSIONS.iter().filter_map(|name| world.cluster.get(name)).flat_map(|(_, it)| it.recoveries);
            let outcome = (statuses.collect::<Result<_, _>>()?, recoveries.map(|recovery| recovery.cause).collect());
            world.cluster.erase(&SESSIONS);
            return Ok(outcome);
        }
    }
    Err(format!(
        "sessions did not finish: {:#?}\n{:#?}",
        SESSIONS.map(|name| world.cluster.get(name)),
        world.agents[0].engine
    ))
}

#[test]
fn orders_are_charged_once_or_compensated_whatever_fails() {
    let (spec, mut outcomes) = (world::spec(), Vec::new());
    for seed in seeds(60, 500) {
        outcomes.extend(run(seed, &spec).unwrap_or_else(|error| panic!("seed {seed}: {error}")));
    }
    for status in [Status::Completed, Status::Cancelled, Status::TimedOut] {
        assert!(outcomes.contains(&status), "no session was {status:?}");
    }
}

#[test]
fn orders_are_charged_once_or_compensated_while_services_stop_and_start() {
    let unlimited = services::split(world::spec(), "1");
    let mut limited = unlimited.clone();
    limited.limits.insert(LIMIT.to_owned(), Limit { rate: None, concurrent: Some(1) });
    for seed in seeds(6, 150) {
        let spec = if seed % 4 == 0 { &limited } else { &unlimited };
        run(seed, spec).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

/// Returns how many instances were started.
fn run_with_parking(seed: u64, budget_bytes: usize) -> usize {
    let evict_after_ms = 0;
    let mut spec = RevisionSpec { evict_after_ms: Some(evict_after_ms), ..world::spec() };
    if seed.is_multiple_of(3) {
        spec.limits.insert(LIMIT.to_owned(), Limit { rate: None, concurrent: Some(1) });
    }
    let mut world = World::new(seed, &spec);
    let limits = ParkingLimits { evict_after_ms, min_bytes: 0, budget_bytes, time_ms: 2_000 };
    world.agents.iter_mut().for_each(|agent| agent.park(limits));
    finish(&mut world).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    world.agents.iter().map(|agent| agent.starts).sum()
}

#[test]
fn parked_instances_continue_rightly_whatever_fails() {
    for seed in seeds(30, 300) {
        // The smaller budget holds two sessions.
        run_with_parking(seed, if seed.is_multiple_of(2) { 512 << 10 } else { 16 << 20 });
    }
    let starts = |budget_bytes| (0..20).map(|seed| run_with_parking(seed, budget_bytes)).sum::<usize>();
    let with_parking = starts(16 << 20);
    let without = starts(0);
    assert!(with_parking < without * 95 / 100, "{with_parking} instances with parking, and {without} without");
    assert!(starts(128 << 10) >= without * 95 / 100, "this budget holds all records, but no instance");
}

/// A leaked permit would keep the other sessions from finishing.
#[test]
fn limited_steps_run_one_at_a_time_whatever_fails() {
    let (mut spec, rate) = (world::spec(), Rate { count: 50, period_ms: 1_000, burst: Some(2) });
    spec.limits.insert(LIMIT.to_owned(), Limit { rate: Some(rate), concurrent: Some(1) });
    for seed in seeds(20, 150) {
        run(seed, &spec).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

/// A deadlock would keep the sessions from finishing.
#[test]
fn several_limits_hold_while_their_values_change_whatever_fails() {
    let mut spec = world::spec();
    let [account, tokens] = FURTHER_LIMITS;
    let one_at_a_time = Limit { rate: None, concurrent: Some(1) };
    let rate = Some(Rate { count: 200, period_ms: 1_000, burst: Some(5) });
    let limits = [(LIMIT, one_at_a_time), (account, one_at_a_time), (tokens, Limit { rate, concurrent: None })];
    spec.limits = limits.map(|(name, limit)| (name.to_owned(), limit)).into();
    for seed in seeds(20, 150) {
        run(seed, &spec).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

/// Returns whether a replay was stopped for its offer.
fn run_with_offers(seed: u64, has_drift: bool) -> Result<bool, String> {
    let mut world = World::new(seed, &world::spec());
    (world.outside.offer, world.has_drift) = (Some(0), has_drift);
    finish(&mut world).map(|(_, causes)| causes.iter().any(|cause| cause.contains("it publishes")))
}

#[test]
fn a_role_acts_only_on_the_offer_that_it_has_published() {
    let run = |seed, has_drift| run_with_offers(seed, has_drift).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    for seed in seeds(20, 200) {
        assert!(!run(seed, false), "seed {seed}: an offer that never changes has stopped a replay");
        run(seed, true);
    }
    assert!((0..300).any(|seed| run(seed, true)), "no replay was stopped");
    let is_caught = || (0..300).any(|seed| run_with_offers(seed, true).is_err_and(|it| it.contains("has not seen")));
    assert!(mutants::with(Mutant::ShownValuesIgnored, is_caught));
}

#[test]
fn every_mutant_is_caught() {
    let spec = world::spec();
    for mutant in [Mutant::AbortedInstanceHeard, Mutant::TimerFiresTwice, Mutant::IdRunsTwice] {
        assert!(mutants::with(mutant, || (0..300).any(|seed| run(seed, &spec).is_err())), "{mutant:?} was not caught");
    }
}
