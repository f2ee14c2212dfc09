//! Budgets for a node's allocations and memory, with the reports of a real engine. This is an executable of its own, because it replaces
//! the allocator. `--nocapture` prints the counts.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use allocation_counter::measure;
use rekindle_agent_core::{Effect, Engine, ProcessId};
use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Command, Start};
use rekindle_model::directive::{Assignment, ToAgent, ToLeader};
use rekindle_model::effect::Effect as NodeEffect;
use rekindle_model::ids::{AgentId, AgentInstance, EntryTime, NodeId, SessionId, StoreId};
use rekindle_model::reply::EntryReply;
use rekindle_model::report::Report;
use rekindle_model::revision::roles::{Hosting, RoleSettings};
use rekindle_model::revision::{Code, RevisionSpec};
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::shared::Shared;
use rekindle_protocol::network::Network;
use rekindle_state::codec::{decode_entry, encode_entry};
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::StateMachine;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker, VERSION};
use serde_json::{Value, json};

const SESSIONS: u64 = 300;
const STEPS: u64 = 3;
const EVICT_AFTER_MS: u64 = 10;

/// The average for decoding and applying a report that leaves its session running.
const ALLOCATIONS_PER_REPORT: u64 = 50;
/// Keep the sizing table in `docs/tutorials/production.md` in line with these two.
const BYTES_PER_WAITING_SESSION: u64 = 2_048;
const BYTES_PER_STEP: u64 = 640;

fn spec() -> RevisionSpec {
    let common = RevisionSpec {
        app: "shop".to_owned(),
        code: Code::Directory("/app".to_owned()),
        command: vec!["worker".to_owned()],
        keep_ms: 3_600_000,
        max_queued: SESSIONS,
        evict_after_ms: Some(EVICT_AFTER_MS),
        abort_timeout_ms: 5_000,
        ..<_>::default()
    };
    let hosting = Hosting::Shared { processes: Some(1) };
    let order = RevisionSpec {
        roles: vec![RoleSettings { name: "order".to_owned(), hosting, ..<_>::default() }],
        result_role: "order".to_owned(),
        network: Shared::new(Network::without_messages("order", &["order"])),
        is_plain: true,
        ..common.clone()
    };
    let mut app = RevisionSpec { network: Shared::new(Network::without_messages("", &[])), ..common };
    app.add_workflow("order".to_owned(), order);
    app
}

/// A node and an agent. Each session runs its steps one after another, and then sleeps for a day.
struct World {
    machine: StateMachine,
    engine: Engine,
    host: Host,
    now: EntryTime,
    entries: u64,
    steps: u64,
    /// The number of frames that each instance has read.
    seen: BTreeMap<InstanceId, u64>,
    /// The allocations for each report that left its session running.
    reports: Vec<u64>,
}

impl World {
    /// Returns when all sessions have left the agent.
    fn run(level: Level, sessions: u64, steps: u64) -> World {
        let host = Host { agent: AgentId("east".to_owned()), instance: AgentInstance(1) };
        let (machine, engine, seen, reports) = Default::default();
        let mut world = World { machine, engine, host, now: EntryTime(1_000_000), entries: 1, steps, seen, reports };
        let Host { agent, instance } = world.host.clone();
        let (address, traits) = ("east:1".to_owned(), <_>::default());
        world.commit(EntryCommand::RaiseLevel { to: level });
        world.commit(EntryCommand::RegisterAgent { agent, instance, address, store: StoreId::NONE, traits });
        world.commit(EntryCommand::Engine(Command::Deploy(Arc::new(spec()))));
        for number in 0..sessions {
            let (id, host) = (SessionId(format!("order-{number:026}")), Some(world.host.clone()));
            let start = Start { app: "shop.order".to_owned(), id, host, ..<_>::default() };
            world.commit(EntryCommand::Engine(Command::Start(Box::new(start))));
        }
        for _ in 0..100 {
            world.poll();
            world.now.0 += EVICT_AFTER_MS;
        }
        let all = world.machine.state().apps().loaded_sessions();
        assert_eq!(all.filter(|it| it.lifecycle.phase == Phase::Waiting).count() as u64, sessions);
        world
    }

    /// Returns the number of allocations on a follower.
    fn commit(&mut self, command: EntryCommand) -> u64 {
        self.entries += 1;
        let bytes = encode_entry(&Entry { time: self.now, proposer: NodeId(1), request: None, command, lookups: None });
        let mut applied = None;
        let cost = measure(|| {
            applied = Some(self.machine.apply(self.entries, &decode_entry(&bytes).expect("its own encoding")));
        });
        let applied = applied.expect("the closure has run");
        assert!(!matches!(applied.reply, EntryReply::Rejected(_)), "{:?}", applied.reply);
        for effect in applied.effects {
            let NodeEffect::Direct { session: generation, .. } = effect else { continue };
            let apps = self.machine.state().apps();
            if let Some(session) = apps.loaded(generation).filter(|session| session.host().is_some()) {
                let spec = Arc::clone(&apps.revision(session.revision).expect("its revision").spec);
                self.engine.handle_directive(ToAgent::Revision(session.revision, spec), self.now);
                self.engine.handle_directive(ToAgent::Assign(Box::new(session.into())), self.now);
            }
        }
        cost.count_total
    }

    fn poll(&mut self) {
        let mut effects = VecDeque::from_iter(self.engine.poll(self.now).0);
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Spawn { process, .. } => {
                    let (instance, header) =
                        (InstanceId(0), FromWorker::Hello { protocol: VERSION, editions: <_>::default() });
                    self.engine.accept(process, Frame { instance, header, body: "".into() }, self.now);
                }
                Effect::Write(process, frame) => self.answer(process, &frame),
                Effect::SendToLeader(ToLeader::Report(report)) => self.report(report),
                _ => {}
            }
            if effects.is_empty() {
                effects.extend(self.engine.poll(self.now).0);
            }
        }
    }

    fn report(&mut self, report: Report) {
        let Report { session, epoch, sequence, .. } = report;
        let allocations = self.commit(EntryCommand::Engine(Command::Report(report)));
        if self.machine.state().apps().loaded(session).is_some_and(|it| it.host().is_some()) {
            self.reports.push(allocations);
        }
        self.engine.handle_directive(ToAgent::Acknowledge { session, epoch, sequence }, self.now);
    }

    /// Acts as the worker.
    fn answer(&mut self, process: ProcessId, Frame { instance, header, .. }: &Frame<ToWorker>) {
        let seen = *self.seen.entry(*instance).and_modify(|seen| *seen += 1).or_insert(1);
        let idle = json!({"type": "idle", "seen": seen});
        let headers = match header {
            ToWorker::Start { .. } => {
                vec![json!({"type": "memo", "key": "edition/3", "value": "0", "lasting": true}), self.request(1), idle]
            }
            ToWorker::Result { request, .. } => vec![self.request(request + 1), idle],
            ToWorker::Run { request, .. } => {
                vec![
                    json!({"type": "complete", "request": request, "outcome": "ok", "content_type": "application/json"}),
                ]
            }
            ToWorker::Abort { .. } => vec![json!({"type": "aborted"})],
            _ => Vec::new(),
        };
        for header in headers {
            let body = if header["type"] == "complete" { "true" } else { "" }.into();
            let header = serde_json::from_value(header).expect("a frame");
            self.engine.accept(process, Frame { instance: *instance, header, body }, self.now);
        }
    }

    fn request(&self, request: u64) -> Value {
        if request > self.steps {
            let signature = json!({"version": "py2"});
            return json!({"type": "sleep", "request": request, "key": "0/sleep/1", "ms": 86_400_000, "signature": signature});
        }
        let signature = json!({"version": "py2", "arguments": [["customer", 1, false], ["amount", 2, false]]});
        json!({
            "type": "step", "request": request, "key": format!("0/step/charge/{request}/1"), "name": "charge", "attempt": 1,
            "begin": false, "preview": "7, 100", "call": {"idempotent": true, "signature": signature},
        })
    }
}

/// The heap of the state and its indexes, without the allocator's overhead.
fn state_bytes(level: Level, sessions: u64, steps: u64) -> u64 {
    let World { machine, engine, .. } = World::run(level, sessions, steps);
    drop(engine);
    measure(|| drop(machine)).bytes_current.unsigned_abs()
}

#[test]
#[expect(clippy::print_stdout, reason = "the count, for a new budget")]
fn a_report_stays_within_its_allocations() {
    let reports = World::run(Level::HIGHEST, 20, STEPS).reports;
    assert!(reports.len() as u64 >= 20 * STEPS, "each step has a report");
    let average = reports.iter().sum::<u64>() / reports.len() as u64;
    println!("{average} allocations per report");
    assert!(average <= ALLOCATIONS_PER_REPORT, "{average} allocations per report");
}

#[test]
#[expect(clippy::print_stdout, reason = "the counts, for a new budget")]
fn a_waiting_session_stays_within_the_sizing_table() {
    for level in [Level::LOWEST_SERVED, Level::HIGHEST] {
        let without_steps = state_bytes(level, SESSIONS, 0);
        let session = (without_steps - state_bytes(level, 0, 0)) / SESSIONS;
        let step = (state_bytes(level, SESSIONS, STEPS) - without_steps) / SESSIONS / STEPS;
        let counts = format!("level {level}: {session} bytes per waiting session, and {step} per step");
        println!("{counts}");
        assert!(session <= BYTES_PER_WAITING_SESSION && step <= BYTES_PER_STEP, "{counts}");
    }
}

#[test]
fn neither_a_restart_nor_a_listing_enlarges_waiting_sessions() {
    let restored = StateMachine::restore(&World::run(Level::HIGHEST, SESSIONS, STEPS).machine.state().snapshot());
    let machine = restored.expect("its own snapshot");
    let apps = machine.state().apps();
    for session in apps.loaded_sessions() {
        let revision = apps.revision(session.revision).and_then(|it| it.seen_by(session)).expect("its revision");
        drop((Summary::of(session, &revision), Details::of(session, &revision), Assignment::from(session)));
    }
    assert_eq!(apps.references().count(), 0);
    drop(machine.state().snapshot());
    let session = measure(|| drop(machine)).bytes_current.unsigned_abs() / SESSIONS;
    assert!(session <= BYTES_PER_WAITING_SESSION + STEPS * BYTES_PER_STEP, "{session} bytes per session");
}
