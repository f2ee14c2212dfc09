//! Runs one session with its children on a random schedule, with killed workers, lost agents and pauses.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{Rng, SeedableRng};
use rekindle_apps::frames::{Frame, FromWorker, InstanceId, ToWorker};
use rekindle_apps::{Effect, Engine, ProcessId};
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::apps::command::{Action, AppCommand, Host, Start};
use rekindle_statemachine::apps::directive::{ToAgent, ToLeader};
use rekindle_statemachine::apps::journal::Report;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::apps::summary::Status;
use rekindle_statemachine::ids::Generation;
use serde_json::Value;

use super::sdk::{Instance, Program};
use crate::world::{self, Cluster};

pub(super) const SESSION: &str = "job";
const STEPS: usize = 400_000;
const FAULTS: usize = 12;

pub(super) struct Run {
    pub(super) cluster: Cluster,
    pub(super) random: StdRng,
    /// A protocol with `crash` branches takes a killed worker for the end of its role.
    pub(super) kills_workers: bool,
    program: Program,
    host: Host,
    engine: Engine,
    instances: BTreeMap<InstanceId, (ProcessId, VecDeque<Frame<ToWorker>>, Instance)>,
    reports: VecDeque<Report>,
    directives: VecDeque<ToAgent>,
}

/// Calls `test` with a run for each seed. `SEEDS=N` runs more of them.
pub(super) fn for_seeds(spec: &RevisionSpec, program: Program, input: &Value, mut test: impl FnMut(&mut Run)) {
    for seed in 0..std::env::var("SEEDS").map_or(20, |seeds| seeds.parse().expect("a number")) {
        let mut cluster = Cluster::with(spec.clone());
        let host = cluster.register("east", 1);
        cluster.start(Start { input: Payload::json(input.to_string()), ..world::start(SESSION) }).expect("started");
        let (engine, instances, reports, directives) = Default::default();
        let random = StdRng::seed_from_u64(seed);
        let mut run =
            Run { cluster, random, kills_workers: true, program, host, engine, instances, reports, directives };
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| test(&mut run)));
        assert!(
            outcome.is_ok(),
            "seed {seed}: {:?}",
            run.cluster.get(SESSION).map(|(summary, it)| (summary, it.recoveries))
        );
    }
}

impl Run {
    /// Runs until every session has finished. `client` acts now and then.
    pub(super) fn finish(&mut self, mut client: impl FnMut(&mut Run)) {
        let mut faults = 0;
        for _ in 0..STEPS {
            match self.random.random_range(0..1_000) {
                0..600 => self.work(),
                600..720 => self.report(),
                720..900 => {
                    if let Some(directive) = self.directives.pop_front() {
                        self.engine.obey(directive, self.cluster.now);
                    }
                }
                900..940 => self.cluster.now.0 += self.random.random_range(1..60),
                940..985 => self.wake(),
                985..994 => client(self),
                _ if faults < FAULTS => {
                    faults += 1;
                    self.fault();
                }
                _ => {}
            }
            self.poll();
            if self.cluster.machine.apps().unfinished() == 0 {
                return;
            }
        }
        panic!("it did not finish: {:?}", self.engine);
    }

    pub(super) fn status(&self) -> Status {
        self.cluster.get(SESSION).expect("it exists").0.status
    }

    pub(super) fn result(&self) -> Value {
        parse(&self.cluster.get(SESSION).and_then(|(_, details)| details.result).expect("a result"))
    }

    pub(super) fn outputs(&self, role: &str) -> Vec<Value> {
        let roles = self.cluster.get(SESSION).expect("it exists").1.roles;
        let outputs = roles.into_iter().find(|it| it.name == role).map(|it| it.outputs).unwrap_or_default();
        assert_eq!(outputs.before(), 0, "the scenario has too many outputs");
        outputs.recent.iter().map(parse).collect()
    }

    fn work(&mut self) {
        self.instances.retain(|_, (_, inbox, model)| !inbox.is_empty() || !model.is_over());
        let idles = self.random.random_bool(0.1);
        let busy =
            self.instances.iter_mut().filter(|(_, (_, inbox, model))| idles || !inbox.is_empty() || model.is_busy());
        let Some((id, (process, inbox, model))) = busy.choose(&mut self.random) else { return };
        if let Some(frame) = inbox.pop_front_if(|_| self.random.random_bool(0.7)) {
            return model.take(frame.header, &frame.body, self.program);
        }
        for (header, body) in model.frames(self.random.random_range(1..5)) {
            self.engine.accept(*process, Frame { instance: *id, header, body }, self.cluster.now);
        }
    }

    fn report(&mut self) {
        let Some(report) = self.reports.pop_front() else { return };
        let Report { session, epoch, sequence, .. } = report;
        self.directives.push_back(match self.cluster.apply(AppCommand::Report(report)) {
            Ok(_) => ToAgent::Acknowledge { session, epoch, sequence },
            Err(_) => ToAgent::Revoke { session, epoch: Some(epoch) },
        });
    }

    fn wake(&mut self) {
        let sessions = self.cluster.machine.apps().sessions_from(Generation(u64::MAX));
        let Some((session, id)) = sessions.map(|it| (it.generation, it.id.0.clone())).choose(&mut self.random) else {
            return;
        };
        let (summary, _) = self.cluster.get(&id).expect("it exists");
        if summary.status == Status::Paused {
            assert!(summary.reason.starts_with("paused by a client"), "{}", summary.reason);
            self.cluster.control(&id, Action::Resume).expect("resumed");
        }
        drop(self.cluster.apply(AppCommand::Wake { session, host: Some(self.host.clone()) }));
    }

    fn fault(&mut self) {
        match self.random.random_range(0..10) {
            0..5 if self.kills_workers => {
                let Some(victim) = self.instances.values().map(|(process, ..)| *process).choose(&mut self.random)
                else {
                    return;
                };
                self.kill(victim);
            }
            0..8 => {
                self.host = self.cluster.register("east", self.host.instance.0 + 1);
                (self.engine, self.instances, self.reports, self.directives) = Default::default();
            }
            8 => drop(self.cluster.control(SESSION, Action::Pause)),
            _ => {
                let restored = StateMachine::restore(&self.cluster.machine.snapshot()).expect("its own snapshot");
                assert_eq!(restored, self.cluster.machine);
            }
        }
    }

    fn kill(&mut self, victim: ProcessId) {
        self.instances.retain(|_, (process, ..)| *process != victim);
        self.engine.exited(victim, "was killed", self.cluster.now);
    }

    fn poll(&mut self) {
        for (_, generation) in std::mem::take(&mut self.cluster.directives).into_iter().filter(|it| it.0 == self.host) {
            let apps = self.cluster.machine.apps();
            match apps.session(generation).filter(|session| session.host() == Some(&self.host)) {
                Some(session) => self.directives.extend([
                    ToAgent::Revision(session.revision, Arc::clone(apps.spec_of(session))),
                    ToAgent::Assign(Box::new(session.into())),
                ]),
                None => self.directives.push_back(ToAgent::Revoke { session: generation, epoch: None }),
            }
        }
        let mut killed = Vec::new();
        for effect in self.engine.poll(self.cluster.now).0 {
            match effect {
                Effect::Spawn { process, .. } => {
                    let header =
                        serde_json::from_str::<FromWorker>(r#"{"type":"hello","protocol":2}"#).expect("a frame");
                    self.engine.accept(
                        process,
                        Frame { instance: InstanceId(0), header, body: "".into() },
                        self.cluster.now,
                    );
                }
                Effect::Kill(process) => killed.push(process),
                Effect::Write(process, frame) => {
                    let new = || (process, VecDeque::new(), Instance::default());
                    self.instances.entry(frame.instance).or_insert_with(new).1.push_back(frame);
                }
                Effect::Tell(ToLeader::Report(report)) => self.reports.push_back(report),
                _ => {}
            }
        }
        for process in killed {
            self.kill(process);
        }
    }
}

fn parse(payload: &Payload) -> Value {
    serde_json::from_slice(&payload.data).unwrap_or(Value::Null)
}
