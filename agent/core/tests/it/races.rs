//! Entities that return when they find no signal, against clients that start-or-signal and cancel them, with crashes of workers.
//!
//! Each test also runs at feature level 6, which has the fault, to show that its check can fail.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rekindle_agent_core::{Engine, ProcessId};
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::interactions::inbox::Delivery;
use rekindle_model::interactions::permits::Limit;
use rekindle_model::reply::Reply;
use rekindle_model::session::flow::Flow;
use rekindle_model::values::payload::Payload;
use rekindle_statemachine::StateMachine;
use rekindle_testkit::seeds;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};
use serde_json::{Value, json};

use crate::agent::{Agent, Workers, send_directives};
use crate::worker::number;
use crate::world::{self, Cluster};

const CALLS: u64 = 25;
const MAX_STEPS: usize = 200_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Race {
    Return { reuses_id: bool },
    CancelUnderKey,
    CancelUnderLimit,
}

#[derive(Default)]
struct Entity {
    generation: u64,
    request: u64,
    event: u64,
    is_extended: bool,
}

#[derive(Default)]
struct Process {
    inbox: VecDeque<Frame<ToWorker>>,
    outbox: VecDeque<(InstanceId, Value)>,
    entities: BTreeMap<InstanceId, Entity>,
    /// The running steps, each with the frame that reports its end. Only the end of the process stops one.
    threads: BTreeMap<InstanceId, Option<Value>>,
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

impl Process {
    /// `handled` gets each event with the session that handles it.
    fn read(&mut self, handled: &mut BTreeSet<(u64, u64)>) {
        let Some(Frame { instance, header, body }) = self.inbox.pop_front() else { return };
        let mut send = |frame| self.outbox.push_back((instance, frame));
        if let ToWorker::Start { generation, ref ledger, .. } = header {
            self.entities.insert(instance, Entity { generation, is_extended: ledger.is_some(), ..Entity::default() });
        }
        if let ToWorker::Abort { .. } = header {
            if let (Some(entity), Some(end)) = (self.entities.remove(&instance), self.threads.get_mut(&instance)) {
                *end = entity.is_extended.then(|| {
                    send(json!({"type": "straggling", "requests": [entity.request]}));
                    json!({"type": "straggling", "requests": []})
                });
            }
            return send(json!({"type": "aborted"}));
        }
        let Some(entity) = self.entities.get_mut(&instance) else { return };
        let request = entity.request + 1;
        match header {
            ToWorker::Start { .. } | ToWorker::Result { .. } => {
                entity.request = request;
                send(
                    json!({"type": "listen", "request": request, "key": format!("{request}"), "name": "event", "timeout_ms": 5}),
                );
            }
            ToWorker::Signal { .. } => {
                (entity.request, entity.event) = (request, number(&body));
                send(json!({
                    "type": "step", "request": request, "key": format!("{request}/1"), "name": "handle", "attempt": 1,
                    "begin": false, "grace_ms": 1, "limit": {"name": "table"},
                }));
            }
            ToWorker::Run { request, .. } => {
                handled.insert((entity.event, entity.generation));
                self.threads.insert(instance, Some(json!({"type": "complete", "request": request, "outcome": "ok"})));
            }
            ToWorker::Fired { .. } => {
                send(json!({"type": "send", "to": "client", "label": "bye"}));
                send(json!({"type": "done"}));
            }
            ToWorker::Cancel { .. } => {
                send(json!({"type": "cancelled"}));
                send(json!({"type": "done"}));
            }
            _ => {}
        }
    }
}

struct World {
    race: Race,
    random: StdRng,
    cluster: Cluster,
    agent: Agent<Processes>,
    /// The id and the reply of each accepted call. Its event is its position.
    accepted: Vec<(String, Reply)>,
    refused: u64,
    handled: BTreeSet<(u64, u64)>,
}

impl World {
    fn new(seed: u64, race: Race) -> Self {
        let protocol = "global protocol Inbox(role entity, role client) { bye() from entity to client; }";
        let mut spec = world::spec_of(protocol, &[], &["client"]);
        let concurrent = Some(if race == Race::CancelUnderLimit { 1 } else { 100 });
        spec.limits.insert("table".to_owned(), Limit { rate: None, concurrent });
        spec.max_concurrent_per_key = (race == Race::CancelUnderKey).then_some(1);
        let mut cluster = Cluster::new();
        cluster.deploy(spec).expect("a valid revision");
        let agent = Agent { engine: Engine::default().with_probes(), ..Agent::new(cluster.register("east", 1)) };
        let random = StdRng::seed_from_u64(seed);
        World { race, random, cluster, agent, accepted: Vec::new(), refused: 0, handled: BTreeSet::new() }
    }

    fn step(&mut self) {
        let World { random, cluster, agent, race, .. } = self;
        let process = agent.workers.0.iter_mut().choose(random);
        let session = cluster.machine.state().apps().loaded_sessions().map(|it| (it.generation, it.id.0.clone()));
        let thread_ends = if matches!(race, Race::Return { .. }) { 900 } else { 803 };
        match (random.random_range(0..1_000), process, session.choose(random)) {
            (0..150, Some((_, process)), _) => process.read(&mut self.handled),
            (150..300, Some((id, process)), _) => {
                if let Some((instance, header)) = process.outbox.pop_front() {
                    let header = serde_json::from_value(header).expect("a frame");
                    agent.engine.accept(*id, Frame { instance, header, body: "".into() }, cluster.now);
                }
            }
            (300..420, ..) => drop(agent.report(cluster)),
            (420..700, ..) => agent.handle_directive(cluster),
            (700..800, _, Some((session, _))) => {
                cluster.now.0 += 2;
                drop(cluster.apply(Command::Wake { session, host: Some(agent.host.clone()) }));
            }
            (choice @ 800.., Some((_, process)), _) if choice < thread_ends => {
                let ended = process.threads.pop_first().and_then(|(instance, frame)| Some((instance, frame?)));
                process.outbox.extend(ended);
            }
            (900..950, ..) => {
                if let Some(session) = agent.vacated.pop_front() {
                    drop(cluster.apply(Command::Vacated(session, agent.host.clone())));
                }
            }
            (950..954, _, Some((_, id))) if !matches!(race, Race::Return { .. }) => {
                drop(cluster.control(&id, Action::Cancel));
            }
            (960, Some((&id, _)), _) => agent.kill(id, cluster),
            (961, ..) => {
                assert_eq!(
                    StateMachine::restore(&cluster.machine.state().snapshot()).expect("its snapshot"),
                    cluster.machine
                );
            }
            (995.., ..) if (self.accepted.len() as u64) < CALLS => self.call(),
            _ => {}
        }
        send_directives(&mut self.cluster, std::slice::from_mut(&mut self.agent));
        self.agent.poll(&self.cluster);
    }

    fn call(&mut self) {
        let event = self.accepted.len();
        let id = if matches!(self.race, Race::Return { .. }) { self.refused.to_string() } else { event.to_string() };
        let delivery =
            Delivery { name: "event".to_owned(), payload: Payload::json(event.to_string()), ..<_>::default() };
        let start = Start {
            signal: Some(Box::new(delivery)),
            reuses_finished: self.race == Race::Return { reuses_id: true },
            flow: Flow { key: "table".to_owned(), ..Flow::default() },
            ..world::start(&id)
        };
        match self.cluster.apply(Command::Start(Box::new(start))) {
            Ok(reply) => self.accepted.push((id, reply)),
            Err(_) => self.refused += 1,
        }
    }

    /// The leader refuses a late call if its session finishes without the signal.
    fn audit(&self) -> Result<(), String> {
        for (event, (id, reply)) in (0..).zip(&self.accepted) {
            let unread = self.cluster.get(id).expect("a session").1.unread;
            let is_refused = matches!(reply, Reply::Late { signal, .. } if unread.contains(signal));
            let times = self.handled.range((event, 0)..(event + 1, 0)).count();
            if times != usize::from(!is_refused) {
                return Err(format!("event {event} got {reply:?}, and was handled {times} times"));
            }
        }
        Ok(())
    }
}

fn run(seed: u64, race: Race) -> Result<(), String> {
    let mut world = World::new(seed, race);
    for _ in 0..MAX_STEPS {
        world.step();
        if world.agent.workers.0.values().map(|process| process.threads.len()).sum::<usize>() > 1 {
            return Err("two steps run at once".to_owned());
        }
        if world.accepted.len() as u64 == CALLS && world.cluster.machine.state().apps().unfinished() == 0 {
            return if matches!(race, Race::Return { .. }) { world.audit() } else { Ok(()) };
        }
    }
    Err("the sessions did not finish".to_owned())
}

fn check(race: Race) {
    for seed in seeds(3, 30) {
        run(seed, race).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[test]
fn a_start_or_signal_that_misses_its_session_reaches_the_next_one() {
    check(Race::Return { reuses_id: true });
}

#[test]
fn without_reuse_it_is_refused() {
    check(Race::Return { reuses_id: false });
}

#[test]
fn a_cancelled_step_holds_its_key() {
    check(Race::CancelUnderKey);
}

#[test]
fn a_cancelled_step_holds_its_permit() {
    check(Race::CancelUnderLimit);
}
