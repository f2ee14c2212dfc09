//! Runs one session with its children on a random schedule, with killed workers, lost agents and pauses.

use std::collections::{BTreeMap, VecDeque};

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rekindle_agent_core::ProcessId;
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::report::Report;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::lifecycle::{Phase, Status};
use rekindle_model::values::payload::Payload;
use rekindle_statemachine::StateMachine;
use rekindle_testkit::seeds;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use serde_json::Value;

use super::sdk::{Instance, Program};
use crate::agent::{Agent, Workers, send_directives};
use crate::world::{self, Cluster};

pub(super) const SESSION: &str = "job";
const STEPS: usize = 400_000;
const FAULTS: usize = 12;

pub(super) struct Run {
    pub(super) cluster: Cluster,
    pub(super) random: StdRng,
    /// Whether to kill workers. In a protocol with `crash` branches, a killed worker ends its role.
    pub(super) kills_workers: bool,
    program: Program,
    agent: Agent<Instances>,
}

/// An event that an observer of the agent sees.
pub(super) enum Seen {
    Written(Frame<ToWorker>),
    Read(InstanceId, FromWorker),
    Committed(Report),
}

#[derive(Default)]
struct Instances {
    /// The running instances, each with its process and its unread frames.
    running: BTreeMap<InstanceId, (ProcessId, VecDeque<Frame<ToWorker>>, Instance)>,
    /// The events of the current simulation step.
    seen: Vec<Seen>,
}

impl Workers for Instances {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        self.seen.push(Seen::Written(frame.clone()));
        let new = || (process, VecDeque::new(), Instance::default());
        self.running.entry(frame.instance).or_insert_with(new).1.push_back(frame);
    }

    fn kill(&mut self, victim: ProcessId) -> bool {
        self.running.retain(|_, (process, ..)| *process != victim);
        true
    }
}

/// Calls `test` with a run for each seed. `REKINDLE_SEEDS=N` runs more of them.
pub(super) fn for_seeds(spec: &RevisionSpec, program: Program, input: &Value, mut test: impl FnMut(&mut Run)) {
    for seed in seeds(5, 20) {
        let mut run = Run::new(spec.clone(), program, input, seed);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| test(&mut run)));
        assert!(
            outcome.is_ok(),
            "seed {seed}: {:?}",
            run.cluster.get(SESSION).map(|(summary, it)| (summary, it.recoveries))
        );
    }
}

impl Run {
    pub(super) fn new(spec: RevisionSpec, program: Program, input: &Value, seed: u64) -> Self {
        let mut cluster = Cluster::with(spec);
        let agent = Agent::new(cluster.register("east", 1));
        cluster.start(Start { input: Payload::json(input.to_string()), ..world::start(SESSION) }).expect("started");
        Run { cluster, random: StdRng::seed_from_u64(seed), kills_workers: true, program, agent }
    }

    /// Runs until every session has finished. `client` acts now and then.
    pub(super) fn finish(&mut self, client: impl FnMut(&mut Run)) {
        assert_eq!(self.finish_or_pause(client), None);
    }

    /// The same, but returns the reason if the session pauses by itself.
    pub(super) fn finish_or_pause(&mut self, client: impl FnMut(&mut Run)) -> Option<String> {
        self.watch(client, |_, _| Ok(())).err()
    }

    /// The same, but `observer` is called after each step and may end the run with an error.
    pub(super) fn watch(
        &mut self,
        mut client: impl FnMut(&mut Run),
        mut observer: impl FnMut(&mut Run, Vec<Seen>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut faults = 0;
        for _ in 0..STEPS {
            match self.random.random_range(0..1_000) {
                0..600 => self.work(),
                600..720 => {
                    let report = self.agent.report(&mut self.cluster);
                    self.agent.workers.seen.extend(report.map(Seen::Committed));
                }
                720..900 => self.agent.handle_directive(&self.cluster),
                900..940 => self.cluster.now.0 += self.random.random_range(1..60),
                940..985 => self.wake(),
                985..994 => client(self),
                _ if faults < FAULTS => {
                    faults += 1;
                    self.fault();
                }
                _ => {}
            }
            send_directives(&mut self.cluster, std::slice::from_mut(&mut self.agent));
            self.agent.poll(&self.cluster);
            if self.cluster.machine.state().apps().unfinished() == 0 {
                return Ok(());
            }
            let paused = self.cluster.machine.state().apps().loaded_sessions();
            let summaries =
                paused.filter(|it| it.lifecycle.phase == Phase::Paused).filter_map(|it| self.cluster.get(&it.id.0));
            let is_by_client = |reason: &str| {
                ["paused by a client", "paused with its ancestor"].iter().any(|it| reason.starts_with(it))
            };
            if let Some(reason) = summaries.map(|it| it.0.reason).find(|it| !is_by_client(it)) {
                return Err(reason);
            }
            let seen = std::mem::take(&mut self.agent.workers.seen);
            observer(self, seen)?;
        }
        panic!("it did not finish: {:?}", self.agent.engine);
    }

    pub(super) fn status(&self) -> Status {
        self.cluster.get(SESSION).expect("it exists").0.status
    }

    pub(super) fn result(&self) -> Value {
        parse(&self.cluster.get(SESSION).and_then(|(_, details)| details.result).expect("a result"))
    }

    pub(super) fn outputs(&self, role: &str) -> Vec<Value> {
        let roles = self.cluster.get(SESSION).expect("it exists").1.roles;
        let outputs = roles.into_iter().find(|it| it.name == role).map_or_default(|it| it.outputs);
        assert_eq!(outputs.before(), 0, "the scenario has too many outputs");
        outputs.recent.iter().map(parse).collect()
    }

    fn work(&mut self) {
        self.agent.workers.running.retain(|_, (_, inbox, model)| !inbox.is_empty() || !model.is_over());
        let idles = self.random.random_bool(0.1);
        let busy = self
            .agent
            .workers
            .running
            .iter_mut()
            .filter(|(_, (_, inbox, model))| idles || !inbox.is_empty() || model.is_busy());
        let Some((id, (process, inbox, model))) = busy.choose(&mut self.random) else { return };
        if let Some(frame) = inbox.pop_front_if(|_| self.random.random_bool(0.7)) {
            return model.take(frame.header, &frame.body, self.program);
        }
        for (header, body) in model.frames(self.random.random_range(1..5)) {
            self.agent.workers.seen.push(Seen::Read(*id, header.clone()));
            self.agent.engine.accept(*process, Frame { instance: *id, header, body }, self.cluster.now);
        }
    }

    fn wake(&mut self) {
        let sessions = self.cluster.machine.state().apps().loaded_sessions();
        let Some((session, id)) = sessions.map(|it| (it.generation, it.id.0.clone())).choose(&mut self.random) else {
            return;
        };
        let (summary, _) = self.cluster.get(&id).expect("it exists");
        if summary.status == Status::Paused {
            self.cluster.control(&id, Action::Resume).expect("resumed");
        }
        drop(self.cluster.apply(Command::Wake { session, host: Some(self.agent.host.clone()) }));
    }

    /// Makes a random busy role raise an exception. The frames that it has not yet written are lost.
    pub(super) fn raise(&mut self) {
        let busy = self.agent.workers.running.values_mut().map(|(.., model)| model).filter(|model| model.is_busy());
        if let Some(model) = busy.choose(&mut self.random) {
            model.raise();
        }
    }

    pub(super) fn fault(&mut self) {
        match self.random.random_range(0..10) {
            0..5 if self.kills_workers => {
                let Some(victim) =
                    self.agent.workers.running.values().map(|(process, ..)| *process).choose(&mut self.random)
                else {
                    return;
                };
                self.agent.kill(victim, &self.cluster);
            }
            0..8 => self.agent.restart(&mut self.cluster),
            8 => drop(self.cluster.control(SESSION, Action::Pause)),
            _ => {
                let restored =
                    StateMachine::restore(&self.cluster.machine.state().snapshot()).expect("its own snapshot");
                assert_eq!(restored, self.cluster.machine);
            }
        }
    }
}

fn parse(payload: &Payload) -> Value {
    serde_json::from_slice(&payload.data).unwrap_or(Value::Null)
}
