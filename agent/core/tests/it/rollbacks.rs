//! Deterministic and nondeterministic roles together, under crashes of workers, agents and leaders, and planned changes.
//! `REKINDLE_SEEDS=N` runs more seeds; a failure names its seed.

mod exhaustive;
mod model;
mod sites;
mod supervision;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rekindle_agent_core::ProcessId;
use rekindle_model::cluster::features::Level;
use rekindle_model::command::{Action, Command};
use rekindle_model::directive::Assignment;
use rekindle_model::interactions::effects::Fate;
use rekindle_model::recovery::trace::Trace;
use rekindle_model::revision::{Policy, RevisionSpec};
use rekindle_model::rollback::Rollback;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::summary::Details;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::StateMachine;
use rekindle_testkit::seeds;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};

use self::model::{Instance, Outside};
use self::sites::Sites;
use crate::agent::{Agent, Workers, send_directives};
use crate::services::{self, Services};
use crate::world::{self, Cluster, spec_of};

const SESSION: &str = "job";
const FAULTY_STEPS: usize = 2_500;
const STEPS: usize = 40_000;

const PIPELINE: &str = "global protocol Pipeline(role source, role filter, role sink) {
  rec Next {
    choice at source { item(int) from source to filter; item(int) from filter to sink; continue Next; }
    or { stop() from source to filter; stop() from filter to sink; }
  }
}";
const RING: &str = "global protocol Ring(role a, role b, role c) {
  rec Round {
    choice at a { pass(int) from a to b; pass(int) from b to c; pass(int) from c to a; continue Round; }
    or { stop() from a to b; stop() from b to c; }
  }
}";
const TRAIN: &str = "global protocol Train(role ps, role trainer[N]) {
  rec Step {
    choice at ps { weights(int) from ps to trainer[*]; grad(int) from trainer[*] to ps; continue Step; }
    or { stop() from ps to trainer[*]; }
  }
}";
const POOL: &str = "global protocol Pool(role boss, role worker[N]) {
  par i in worker {
    rec Next {
      choice at boss { task(int) from boss to worker[i]; answer(int) from worker[i] to boss; continue Next; }
      or { stop() from boss to worker[i]; }
    }
  }
}";
const VOTE: &str = "global protocol Vote(role chair, role voter[N]) {
  rec Round {
    choice at chair { ask(int) from chair to voter[*]; vote(int) from 2 of voter[*] to chair; continue Round; }
    or { stop() from chair to voter[*]; }
  }
}";

#[derive(Default)]
struct Process {
    inbox: VecDeque<Frame<ToWorker>>,
    instances: BTreeMap<InstanceId, Instance>,
}

impl Process {
    fn is_busy(&self) -> bool {
        !self.inbox.is_empty() || !self.instances.is_empty()
    }

    /// The worker reads a frame, or returns some of the frames that one of its instances wrote.
    fn work(&mut self, (spec, outside, random): (&RevisionSpec, &mut Outside, &mut StdRng)) -> Vec<Frame<FromWorker>> {
        if random.random_bool(0.6)
            && let Some(Frame { instance, header, body }) = self.inbox.pop_front()
        {
            let model = self.instances.entry(instance).or_default();
            if !model.gone || matches!(header, ToWorker::Abort { .. }) {
                model.take(header, &body, (spec, outside, random));
            }
            return Vec::new();
        }
        let live = self.instances.iter_mut().filter(|(_, it)| !it.gone || !it.out.is_empty());
        let Some((&instance, model)) = live.choose(random) else { return Vec::new() };
        if model.out.is_empty() {
            model.idle();
        }
        let count = model.out.len().min(random.random_range(1..5));
        model.out.drain(..count).map(|(header, body)| Frame { instance, header, body }).collect()
    }
}

#[derive(Default)]
struct Processes(BTreeMap<ProcessId, Process>);

impl Workers for Processes {
    fn spawn(&mut self, process: ProcessId) {
        self.0.insert(process, Process::default());
    }

    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        self.0.entry(process).and_modify(|process| process.inbox.push_back(frame));
    }

    fn kill(&mut self, process: ProcessId) -> bool {
        self.0.remove(&process).is_some()
    }
}

/// Which faults a run has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Faults {
    All,
    /// Pauses, drains, moves, restarts and changes of leader, none of which may roll a role back.
    Planned,
    /// Crashes of this role's worker.
    Of(&'static str),
    /// Losses of the home agent, which runs only the first role.
    Home,
}

struct World {
    random: StdRng,
    spec: RevisionSpec,
    cluster: Cluster,
    agents: Vec<Agent<Processes>>,
    outside: Outside,
    searches: usize,
    /// The feature level is raised once the session has leftovers.
    awaits_upgrade: bool,
    /// Empty unless the session is spread.
    sites: Sites,
    /// Set if each role has a service, which may be down.
    services: Option<Services>,
}

fn specs() -> [RevisionSpec; 5] {
    [
        (PIPELINE, None),
        (RING, None),
        (TRAIN, Some(("trainer", 3))),
        (POOL, Some(("worker", 2))),
        (VOTE, Some(("voter", 3))),
    ]
    .map(|(protocol, size)| RevisionSpec { max_restarts: 1_000, ..spec_of(protocol, size.as_slice(), &[]) })
}

impl World {
    fn new(seed: u64, spec: RevisionSpec) -> Self {
        World::at(Level::HIGHEST, seed, spec)
    }

    fn at(level: Level, seed: u64, spec: RevisionSpec) -> Self {
        let mut cluster = Cluster::at(level);
        // Computing the rows by state takes longer than a run, so most seeds use the coarse table.
        let has_table = seed.is_multiple_of(4);
        cluster
            .deploy(if has_table { spec.clone().with_recovery_tables() } else { spec.clone() })
            .expect("a valid revision");
        cluster.start(world::start(SESSION)).expect("started");
        let is_spread = spec.spread.is_some();
        let agent = |name: &&str| {
            let mut agent = Agent::new(cluster.register(name, 1));
            agent.delegated = is_spread.then(Vec::new);
            agent
        };
        let agents = ["east", "west", "north"][..2 + usize::from(is_spread)].iter().map(agent).collect();
        let (random, outside, sites) = (StdRng::seed_from_u64(seed), Outside::default(), Sites::default());
        let services = spec.has_several_services().then(|| Services::start(&mut cluster));
        World { random, spec, cluster, agents, outside, searches: 0, awaits_upgrade: false, sites, services }
    }

    /// A world in which at least one role is nondeterministic. Of five seeds, one stays at the previous feature level and one begins there.
    fn mixed(seed: u64, specs: &[RevisionSpec]) -> Self {
        let level = if seed % 5 < 3 { Level::HIGHEST } else { Level::LOWEST_SERVED };
        World { awaits_upgrade: seed % 5 == 4, ..World::mixed_at(level, seed, specs) }
    }

    fn mixed_at(level: Level, seed: u64, specs: &[RevisionSpec]) -> Self {
        let mut random = StdRng::seed_from_u64(!seed);
        let mut spec = specs[random.random_range(0..specs.len())].clone();
        let subset = random.random_range(1..1 << spec.roles.len());
        let chosen = spec.roles.iter().enumerate().filter(|(at, _)| subset & (1 << at) != 0);
        spec.policies = chosen.map(|(_, role)| (role.name.clone(), Policy::Checkpoint)).collect();
        spec.durable_messages = random.random_bool(0.1);
        spec.spread = (seed % 3 == 2).then(|| "host".to_owned());
        World::at(level, seed, spec)
    }

    fn upgrade(&mut self) {
        let session = self.cluster.machine.state().apps().find_loaded(&world::id(SESSION));
        if session.and_then(|it| it.past.ledger()?.leftovers().next()).is_some() && self.random.random_bool(0.02) {
            self.awaits_upgrade = false;
            self.cluster.commit(EntryCommand::RaiseLevel { to: Level::HIGHEST });
            // A session keeps its level until its next assignment.
            let at = self.random.random_range(0..self.agents.len());
            self.restart(at, false);
        }
    }

    fn step(&mut self, faults: Option<Faults>) {
        let session = self.cluster.machine.state().apps().find_loaded(&world::id(SESSION));
        let (generation, host) = session.map(|it| (it.generation, it.host().cloned())).unzip();
        let host = self.agents.iter().position(|agent| Some(&agent.host) == host.as_ref().and_then(Option::as_ref));
        let at = host
            .filter(|_| self.random.random_bool(0.8))
            .unwrap_or_else(|| self.random.random_range(0..self.agents.len()));
        match (self.random.random_range(0..100), faults) {
            (0..64, _) => self.work(at),
            (64..74, _) => drop(self.agents[at].report(&mut self.cluster)),
            (74..90, _) => self.agents[at].handle_directive(&self.cluster),
            (90..95, _) => self.cluster.now.0 += self.random.random_range(1..120),
            (95..97, _) => {
                let host = self.spec.spread.is_none().then(|| self.agents[at].host.clone());
                match (generation, &self.services) {
                    (Some(session), Some(services)) => services.wake(&mut self.cluster, session, &self.agents[at].host),
                    (Some(session), None) => drop(self.cluster.apply(Command::Wake { session, host })),
                    (None, _) => {}
                }
            }
            (97, _) => self.operate(at),
            (_, Some(faults)) => self.fault(at, faults),
            (_, None) => {}
        }
        if self.spec.spread.is_some() {
            self.step_sites(at, faults);
        }
        if let Some(services) = &mut self.services {
            if faults.is_some() && self.random.random_bool(if services.are_all_up() { 0.005 } else { 0.01 }) {
                services.toggle(&mut self.cluster, &mut self.random);
            } else if !services.are_all_up() && (faults.is_none() || self.random.random_bool(0.005)) {
                services.start_all_but(&mut self.cluster, None);
            }
            services.supply(&self.cluster, &mut self.agents[at]);
        }
        send_directives(&mut self.cluster, &mut self.agents);
        self.agents[at].poll(&self.cluster);
    }

    fn work(&mut self, at: usize) {
        let Agent { engine, workers, .. } = &mut self.agents[at];
        let Some((id, process)) = workers.0.iter_mut().filter(|(_, it)| it.is_busy()).choose(&mut self.random) else {
            return;
        };
        for frame in process.work((&self.spec, &mut self.outside, &mut self.random)) {
            engine.accept(*id, frame, self.cluster.now);
        }
    }

    fn operate(&mut self, at: usize) {
        self.agents[at].engine.set_draining(false);
        match self.cluster.get(SESSION) {
            Some((summary, _)) if summary.status == Status::Paused && summary.reason != "paused by a client" => {
                self.outside.complaints.push(summary.reason);
            }
            Some((summary, _)) if summary.status == Status::Paused => {
                drop(self.cluster.control(SESSION, Action::Resume));
            }
            _ => {}
        }
    }

    fn fault(&mut self, at: usize, faults: Faults) {
        let agent = &mut self.agents[at];
        match (self.random.random_range(0..24), faults) {
            (0..8, Faults::All) => {
                let process = agent.workers.0.keys().copied().choose(&mut self.random);
                if let Some(process) = process {
                    agent.kill(process, &self.cluster);
                }
            }
            (0..8, Faults::Of(name)) => {
                let role = self.spec.network.role(name);
                let hosts = |process: &Process| process.instances.values().any(|it| it.role() == role);
                let process = agent.workers.0.iter().find(|(_, process)| hosts(process)).map(|(id, _)| *id);
                if let Some(process) = process {
                    agent.kill(process, &self.cluster);
                }
            }
            (0..4, Faults::Home) => self.restart(0, true),
            (_, Faults::Of(_) | Faults::Home) => {}
            (8..10, Faults::All) => self.restart(at, false),
            (10..13, _) => agent.reconnect(&self.cluster),
            (13, _) => drop(self.cluster.control(SESSION, Action::Pause)),
            (14, _) => agent.engine.set_draining(true),
            (15, _) => {
                let restored =
                    StateMachine::restore(&self.cluster.machine.state().snapshot()).expect("its own snapshot");
                assert_eq!(restored, self.cluster.machine);
            }
            (16..20, Faults::All) => self.search(),
            (20..23, _) => self.cluster.relocate(SESSION, None, &mut self.random),
            (23, _) => {
                let to = self.agents[(at + 1) % self.agents.len()].host.clone();
                self.cluster.relocate(SESSION, Some(to), &mut self.random);
            }
            _ => {}
        }
    }

    fn search(&mut self) {
        let Some(session) = self.cluster.machine.state().apps().find_loaded(&world::id(SESSION)) else { return };
        let journals = Assignment::from(session).journals;
        let trace = Trace::of(&self.spec, &self.spec.network, &journals.iter().collect::<Vec<_>>());
        match exhaustive::compare(&trace, &mut self.random) {
            Ok(has_searched) => self.searches += usize::from(has_searched),
            Err(difference) => self.outside.complaints.push(difference),
        }
    }

    /// Runs the session to its end, and returns its rollbacks.
    fn run(&mut self, faults: Faults) -> Result<Vec<Rollback>, String> {
        for step in 0..STEPS {
            if self.awaits_upgrade {
                self.upgrade();
            }
            self.step((step < FAULTY_STEPS).then_some(faults));
            if let Some(complaint) = self.outside.complaints.pop() {
                return Err(complaint);
            }
            if self.cluster.machine.state().apps().unfinished() == 0 {
                let (summary, details) = self.cluster.get(SESSION).expect("in the history");
                self.audit(&details)?;
                assert_eq!(summary.status, Status::Completed);
                return Ok(details.rollbacks);
            }
        }
        let engines: Vec<_> = self.agents.iter().map(|agent| &agent.engine).collect();
        Err(format!("the session did not finish: {:?}\n{engines:#?}", self.cluster.get(SESSION).map(|it| it.0)))
    }

    /// Checks that the roles' final histories form one consistent run, and that the side effects agree with it.
    fn audit(&self, details: &Details) -> Result<(), String> {
        let Outside { lives, reserved, released, .. } = &self.outside;
        for (role, life) in lives {
            for (from, value) in &life.received {
                if !lives[from].sent.contains(&(*role, *value)) {
                    return Err(format!("{role:?} has kept an orphan of {from:?}"));
                }
            }
            let outputs = details.roles[role.index()].outputs.recent.iter();
            if !outputs
                .map(|it| serde_json::from_slice::<u64>(&it.data).expect("a number"))
                .eq(life.outputs.iter().copied())
            {
                return Err(format!("the released outputs of {role:?} are not those of its last life"));
            }
        }
        let needed: BTreeSet<&String> = lives.values().flat_map(|life| &life.reservations).collect();
        let held: BTreeSet<&String> = reserved.difference(released).collect();
        if held == needed { Ok(()) } else { Err(format!("{held:?} are reserved, and {needed:?} should be")) }
    }
}

#[test]
fn no_orphan_survives_no_output_is_retracted_and_no_compensation_is_lost() {
    let (specs, mut rollbacks, mut searches) = (specs(), Vec::new(), 0);
    for seed in seeds(200, 1_500) {
        let mut world = World::mixed(seed, &specs);
        rollbacks.extend(world.run(Faults::All).unwrap_or_else(|error| panic!("seed {seed}: {error}")));
        searches += world.searches;
    }
    assert!(searches > 0, "no line of {} rollbacks was compared with the exhaustive search", rollbacks.len());
    assert!(rollbacks.iter().any(|it| it.cuts.len() == 1) && rollbacks.iter().any(|it| it.cuts.len() > 2));
    for fate in [Fate::Compensated, Fate::Kept] {
        assert!(rollbacks.iter().flat_map(|it| &it.steps).any(|step| step.fate == fate), "no step was {fate:?}");
    }
}

#[test]
fn rollbacks_stay_consistent_while_services_stop_and_start() {
    let specs = specs();
    let mut split = BTreeMap::new();
    let mut rollbacks = 0;
    for seed in seeds(6, 150) {
        let mut random = StdRng::seed_from_u64(!seed);
        let at = random.random_range(0..specs.len());
        let subset = random.random_range(0..1 << specs[at].roles.len());
        let spec = split.entry((at, subset)).or_insert_with(|| {
            let chosen = specs[at].roles.iter().enumerate().filter(|(role, _)| subset & (1 << role) != 0);
            let policies = chosen.map(|(_, role)| (role.name.clone(), Policy::Checkpoint)).collect();
            services::split(RevisionSpec { policies, ..specs[at].clone() }, "1")
        });
        let outcome = World::new(seed, spec.clone()).run(Faults::All);
        rollbacks += outcome.unwrap_or_else(|error| panic!("seed {seed}: {error}")).len();
    }
    assert!(rollbacks > 0);
}

/// In these runs, the home agent is lost after a compensation has run and its role has restarted, but before either is recorded.
#[test]
fn an_inherited_instance_does_not_continue_before_its_roles_compensation() {
    let specs = specs();
    for seed in [2_510, 6_524, 9_476, 11_066] {
        World::mixed_at(Level::LOWEST_SERVED, seed, &specs)
            .run(Faults::All)
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[test]
fn every_rollback_mutant_is_caught() {
    let specs = specs();
    for mutant in [Mutant::OrphanSurvives, Mutant::OutputReleasedEarly, Mutant::CompensationLost] {
        let is_caught = || (0..500).any(|seed| World::mixed(seed, &specs).run(Faults::All).is_err());
        assert!(mutants::with(mutant, is_caught), "{mutant:?} was not caught");
    }
}

#[test]
fn pauses_drains_moves_and_restarts_roll_nothing_back() {
    let (specs, mut restarted) = (specs(), BTreeSet::new());
    for seed in seeds(30, 200) {
        let mut world = World::mixed(seed, &specs);
        assert_eq!(world.run(Faults::Planned), Ok(Vec::new()), "seed {seed}");
        let (_, details) = world.cluster.get(SESSION).expect("in the history");
        assert_eq!(details.recoveries, [], "seed {seed}");
        let restarts = details.log.after(0).filter(|(_, line)| line.text.ends_with("a client asked for a restart"));
        let policy = |role| world.spec.policy(world.spec.network.role_name(role));
        restarted.extend(restarts.map(|(_, line)| policy(line.role) == Policy::Checkpoint));
    }
    assert_eq!(restarted.len(), 2, "deterministic and nondeterministic roles were restarted");
}

#[test]
fn a_crash_in_a_pipeline_never_restarts_the_role_before_it() {
    let [mut spec, ..] = specs();
    spec.policies = ["source", "filter"].map(|name| (name.to_owned(), Policy::Checkpoint)).into();
    spec.evict_after_ms = None;
    let (source, mut sink_restarts) = (spec.network.role("source").expect("a role"), 0);
    for seed in seeds(10, 100) {
        let mut world = World::new(seed, spec.clone());
        world.run(Faults::Of("filter")).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(world.outside.starts[&source], 1, "seed {seed}");
        sink_restarts += world.outside.starts.values().last().expect("the sink") - 1;
    }
    assert!(sink_restarts > 0);
}

#[test]
fn losing_the_home_agent_restarts_no_unaffected_role() {
    let [pipeline, _, train, ..] = specs();
    for (mut spec, others) in [(pipeline, &["filter", "sink"][..]), (train, &["trainer"])] {
        spec.policies = others.iter().map(|name| ((*name).to_owned(), Policy::Checkpoint)).collect();
        (spec.spread, spec.evict_after_ms) = (Some("host".to_owned()), None);
        let mut losses = 0;
        for seed in seeds(5, 50) {
            let mut world = World::new(seed, spec.clone());
            world.sites.is_pinned = true;
            let rollbacks = world.run(Faults::Home).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let starts: Vec<u32> = world.outside.starts.into_values().collect();
            losses += starts[0] - 1;
            // The model's first role receives in any order, and a race that was not durable may end differently.
            if others.len() > 1 || rollbacks.is_empty() {
                assert_eq!(starts[1..], vec![1; starts.len() - 1], "seed {seed}");
            }
        }
        assert!(losses > 0);
    }
}

#[test]
fn an_inherited_instance_that_received_a_lost_message_does_not_continue() {
    let specs = specs();
    let is_caught = || (2..1_500).step_by(3).any(|seed| World::mixed(seed, &specs).run(Faults::All).is_err());
    assert!(mutants::with(Mutant::SurvivorKeepsOrphan, is_caught));
}
