//! The simulation with attached workers, which nothing can kill: they are cut off or frozen, and act afterwards.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rekindle_agent_core::{Disconnection, ProcessId};
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Command, Start};
use rekindle_model::directive::attachment::WorkerGrant;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::interactions::permits::Limit;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::attached::Service;
use rekindle_model::session::lifecycle::Status;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_statemachine::views::quarantine::Quarantine;
use rekindle_testkit::seeds;
use rekindle_wire::frames::{Frame, FromWorker};

use crate::agent::{Agent, Workers, send_directives};
use crate::simulation::{Process, Processes, simulate};
use crate::worker::{Instance, LIMIT, Outside};
use crate::world::{self, Cluster};

const LEASE_MS: u64 = 600;
const WORKERS_PER_AGENT: usize = 2;
const CUT_OFF: &str = "was cut off";
/// The error that instances report after their disconnection. No session may record it.
const LATE_ERROR: &str = "a late frame";

/// A worker without a connection.
struct LateWorker {
    host: Host,
    id: ProcessId,
    process: Process,
    lease_ends: EntryTime,
    wakes_at: EntryTime,
}

#[derive(Default)]
pub(crate) struct Fleet {
    late: Vec<LateWorker>,
    quarantine: Quarantine,
}

impl Fleet {
    pub(crate) fn step(
        &mut self,
        cluster: &Cluster,
        agents: &mut [Agent<Processes>],
        outside: &mut Outside,
        faulty: bool,
        random: &mut StdRng,
    ) {
        let lost = cluster.machine.index().hosts().filter(|host| !cluster.machine.holds_lease(host));
        self.quarantine.observe(lost, cluster.now.0, LEASE_MS);
        for agent in &mut *agents {
            for id in agent.disconnecting.replace(Vec::new()).unwrap_or_default() {
                self.cut_off(agent, id, cluster.now, random);
            }
            if agent.workers.len() < WORKERS_PER_AGENT && random.random_bool(0.01) {
                agent.workers.spawn(agent.engine.attach_worker(grant(cluster)));
            }
            if let Some(id) = agent.workers.keys().choose(random).filter(|_| faulty && random.random_bool(0.001)) {
                agent.engine.drain_worker(*id, random.random_range(0..LEASE_MS), cluster.now);
            }
        }
        for worker in self.late.extract_if(.., |worker| worker.wakes_at <= cluster.now) {
            let agent = agents.iter_mut().find(|agent| agent.host == worker.host);
            worker.act(agent, outside, cluster.now, random);
        }
    }

    fn cut_off(&mut self, agent: &mut Agent<Processes>, id: ProcessId, now: EntryTime, random: &mut StdRng) {
        let Some(process) = agent.workers.remove(&id) else { return };
        let lease_ends = EntryTime(now.0 + LEASE_MS);
        let wakes_at = EntryTime(now.0 + random.random_range(0..LEASE_MS * 3 / 2));
        agent.engine.disconnect_worker(id, Disconnection { cause: CUT_OFF.to_owned(), lease_ends, is_fault: false });
        self.late.push(LateWorker { host: agent.host.clone(), id, process, lease_ends, wakes_at });
    }

    pub(crate) fn lose_agent(&mut self, agent: &mut Agent<Processes>, now: EntryTime, random: &mut StdRng) {
        for id in agent.workers.keys().copied().collect::<Vec<_>>() {
            self.cut_off(agent, id, now, random);
        }
    }

    /// The leader takes the session from its agent if that is lost, and the leases of its workers have ended.
    pub(crate) fn vacate(&self, cluster: &mut Cluster, session: Generation) {
        let host = cluster.machine.state().apps().loaded(session).and_then(|it| it.host().cloned());
        if let Some(host) = host.filter(|host| !self.quarantine.covers(host)) {
            drop(cluster.apply(Command::Vacated(session, host)));
        }
    }

    /// The disconnected workers whose steps may still run.
    pub(crate) fn leased(&self, now: EntryTime) -> impl Iterator<Item = &Process> {
        self.late.iter().filter(move |worker| now < worker.lease_ends).map(|worker| &worker.process)
    }
}

impl LateWorker {
    /// Runs the steps that it was granted before the cut, sends their outcomes, and may confirm its end.
    fn act(mut self, agent: Option<&mut Agent<Processes>>, outside: &mut Outside, now: EntryTime, random: &mut StdRng) {
        // One that was frozen beyond its lease is stopped only by the keys at the destination.
        let mut rejecting = Outside::default();
        while self.process.read(if now < self.lease_ends { &mut *outside } else { &mut rejecting }) {}
        let Some(engine) = agent.map(|agent| &mut agent.engine) else { return };
        let failed =
            FromWorker::Failed { error: LATE_ERROR.to_owned(), traceback: None, crashed: false, diverged: false };
        for (instance, model) in self.process.instances {
            for (header, body) in model.out.into_iter().chain([(failed.clone(), <_>::default())]) {
                engine.accept(self.id, Frame { instance, header, body }, now);
            }
        }
        if random.random() {
            engine.confirm_worker(self.id, now);
        }
    }
}

fn grant(cluster: &Cluster) -> WorkerGrant {
    let (_, revision) = cluster.machine.state().apps().revisions().next().expect("a revision");
    WorkerGrant { service: Service::of(&revision.spec), lease_ms: LEASE_MS }
}

fn spec() -> RevisionSpec {
    world::spec().into_attached("1", &<_>::default())
}

#[test]
fn orders_are_charged_once_although_workers_act_late() {
    let mut limited = spec();
    limited.limits.insert(LIMIT.to_owned(), Limit { rate: None, concurrent: Some(1) });
    let (unlimited, mut cuts) = (spec(), 0);
    for seed in seeds(12, 150) {
        let spec = if seed % 3 == 0 { &limited } else { &unlimited };
        let (_, causes) = simulate(seed, spec).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert!(!causes.iter().any(|cause| cause.contains(LATE_ERROR)), "seed {seed}: {causes:?}");
        cuts += causes.iter().filter(|cause| cause.contains(CUT_OFF)).count();
    }
    assert!(cuts > 0, "no role lost its worker");
}

#[test]
fn a_restart_before_the_end_of_a_lease_is_caught() {
    let spec = spec();
    let is_caught = |seed| simulate(seed, &spec).is_err_and(|error| error.contains("twice"));
    for mutant in [Mutant::ClosedSocketIsDeath, Mutant::WorkersDieWithAgent] {
        assert!(mutants::with(mutant, || (0..100).any(is_caught)), "{mutant:?} was not caught");
    }
}

/// A worker dies as soon as it gets the poisoned session, before its other sessions have made progress.
/// What 80 seconds on one attached worker came to.
struct Ordeal {
    paused: Vec<String>,
    deaths: usize,
    /// The sessions in the last worker.
    hosted: BTreeSet<String>,
}

/// The worker dies when `is_fatal` holds for its sessions and the deaths so far. Sessions named `slow…` never finish their work.
fn ordeal(names: &[String], mut is_fatal: impl FnMut(&BTreeSet<String>, usize) -> bool) -> Ordeal {
    let mut cluster = Cluster::with(spec());
    let mut agents = [Agent::<Processes>::new(cluster.register("east", 1))];
    for name in names {
        cluster.start(Start { host: Some(agents[0].host.clone()), ..world::start(name) }).expect("started");
    }
    let (mut deaths, mut hosted) = (0, BTreeSet::new());
    for _ in 0..4_000 {
        cluster.now.0 += 20;
        send_directives(&mut cluster, &mut agents);
        let [agent] = &mut agents;
        while !agent.from_leader.is_empty() {
            agent.handle_directive(&cluster);
        }
        if agent.workers.is_empty() {
            agent.workers.spawn(agent.engine.attach_worker(grant(&cluster)));
        }
        agent.poll(&cluster);
        agent.report(&mut cluster);
        let (&id, process) = agent.workers.iter_mut().next().expect("a worker");
        while process.read(&mut Outside::default()) {}
        let session = |it: &Instance| it.identity.as_ref().map(|(session, ..)| session.clone());
        hosted = process.instances.values().filter_map(session).collect();
        if is_fatal(&hosted, deaths) {
            deaths += 1;
            agent.workers.clear();
            let cause = CUT_OFF.to_owned();
            agent.engine.disconnect_worker(id, Disconnection { cause, lease_ends: cluster.now, is_fault: false });
        } else {
            for (&instance, model) in &mut process.instances {
                if session(model).is_some_and(|name| name.starts_with("slow")) {
                    continue;
                }
                model.idle();
                for (header, body) in model.out.drain(..) {
                    agent.engine.accept(id, Frame { instance, header, body }, cluster.now);
                }
            }
        }
    }
    let is_paused = |name: &&String| cluster.get(name).expect("it exists").0.status == Status::Paused;
    Ordeal { paused: names.iter().filter(is_paused).cloned().collect(), deaths, hosted }
}

#[test]
fn only_the_session_that_kills_its_workers_pauses() {
    for (sessions, deaths) in [(3, 4), (16, 5), (64, 6)] {
        let names: Vec<_> = (0..sessions).map(|number| format!("quick-{number}")).collect();
        let found = ordeal(&names, |hosted, _| hosted.contains("quick-1"));
        assert_eq!((found.paused, found.deaths), (vec!["quick-1".to_owned()], deaths));
    }
}

#[test]
fn many_innocent_suspects_restart_within_a_few_turns() {
    let names: Vec<_> = (0..64).map(|number| format!("slow-{number}")).collect();
    let found = ordeal(&names, |hosted, deaths| hosted.len() == names.len() && deaths < 2);
    assert_eq!((found.paused.len(), found.deaths, found.hosted.len()), (0, 2, names.len()));
}

#[test]
fn suspects_are_cleared_when_workers_die_without_them() {
    let (names, mut ms): (Vec<_>, _) = ((0..8).map(|number| format!("slow-{number}")).collect(), 0);
    // After the fourth death, at 30 s, two sessions at a time get turns of 32 s. Four thus miss both later deaths.
    let found = ordeal(&names, |hosted, deaths| {
        ms += 20;
        (hosted.len() == names.len() && deaths < 4) || ms == 45_000 || ms == 60_000
    });
    assert_eq!((found.paused.len(), found.deaths), (0, 6));
    assert!(found.hosted.len() >= 4, "{:?}", found.hosted);
}

#[test]
fn many_sessions_that_kill_their_workers_all_pause() {
    let names: Vec<_> = (0..32).map(|number| format!("quick-{number}")).collect();
    assert_eq!(ordeal(&names, |hosted, _| !hosted.is_empty()).paused, names);
}
