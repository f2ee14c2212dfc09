//! Sessions with roles on other agents: single rules without workers, and the simulation.

use std::sync::Arc;

use rekindle_agent_core::handover::{Custody, WorkerId};
use rekindle_agent_core::{Effect, Engine, ProcessId};
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Action, Command, Place, Start};
use rekindle_model::directive::{ToAgent, ToLeader};
use rekindle_model::ids::SessionSecret;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::placement::{DelegationId, Seat, Share, Stage, seats};
use rekindle_testkit::seeds;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker, VERSION};
use serde_json::{Value, json};

use crate::simulation::simulate;
use crate::world::{self, Cluster, id, spec_of, start};

const PROTOCOL: &str = "global protocol Pair(role near, role far) { ping() from near to far; }";

/// Role `near` is on the home agent and `far` on the other.
struct World {
    cluster: Cluster,
    engine: Engine,
    home: Host,
    other: Host,
    seats: Vec<Seat>,
    /// The process of `far`.
    remote: ProcessId,
    /// The other agent's transcripts, and that agent's id for the process.
    custody: (Custody, WorkerId),
    /// The frames that the process has received.
    received: Vec<Frame<ToWorker>>,
}

fn keyed(name: &str) -> Start {
    let mut start = start(name);
    start.flow.key = "ann".into();
    start
}

impl World {
    fn new() -> Self {
        let mut spec = RevisionSpec { spread: Some("host".to_owned()), ..spec_of(PROTOCOL, &[], &[]) };
        spec.max_concurrent_per_key = Some(1);
        // A role with its own command takes no spare process, so each of its starts is a spawn.
        for role in &mut spec.roles {
            role.command = vec!["worker".to_owned()];
        }
        let seats: Vec<_> = seats(&spec, &spec.network).map(|(seat, _)| seat).collect();
        let mut cluster = Cluster::with(spec.clone());
        let (home, other) = (cluster.register("home", 1), cluster.register("other", 1));
        cluster.start(keyed("s")).expect("started");
        let (engine, shares) = (Engine::default(), [(home.clone(), seats[0]), (other.clone(), seats[1])]);
        let (remote, custody, received) = (ProcessId(0), (Custody::default(), WorkerId(0)), Vec::new());
        let mut world = World { cluster, engine, home, other, seats, remote, custody, received };
        world.place(&shares).expect("placed");
        world.engine.handle_directive(ToAgent::Revision(world.session().revision, Arc::new(spec)), world.cluster.now);
        let spawned = world.settle();
        assert_eq!(spawned.iter().map(|(_, agent)| agent).collect::<Vec<_>>(), ["home", "other"]);
        world.say(json!({"type": "hello", "protocol": VERSION}));
        world
    }

    fn session(&self) -> &Session {
        self.cluster.machine.state().apps().find_loaded(&id("s")).expect("unfinished")
    }

    fn delegation(&self) -> DelegationId {
        self.session().placement.delegations()[0].id(self.session().generation)
    }

    fn place(&mut self, seats: &[(Host, Seat)]) -> Result<Reply, Refusal> {
        let share = |(host, seat): &(Host, Seat)| {
            let (address, token) = (format!("{}:1", host.agent), SessionSecret::new([1; 32]));
            Share { host: host.clone(), address, token, seats: [*seat].into() }
        };
        let (session, home, shares) = (self.session(), self.home.clone(), seats.iter().map(share).collect());
        let place = Place {
            session: session.generation,
            planned_for: (session.placement.epoch, session.revision),
            home,
            shares,
        };
        self.cluster.apply(Command::Place(Box::new(place)))
    }

    fn wake(&mut self) {
        self.cluster.apply(Command::Wake { session: self.session().generation, host: None }).expect("woken");
    }

    /// The first instance of `far` writes a frame.
    fn say(&mut self, header: Value) {
        let header: FromWorker = serde_json::from_value(header).expect("a header");
        let instance =
            if matches!(header, FromWorker::Hello { .. }) { InstanceId(0) } else { self.received[0].instance };
        let mut frame = Frame { instance, header, body: "".into() };
        self.custody.0.output(self.custody.1, &mut frame);
        self.engine.accept(self.remote, frame, self.cluster.now);
    }

    /// Restarts the home agent, which loses its in-memory state and the session.
    fn lose_home(&mut self) {
        (self.home, self.engine) = (self.cluster.register("home", 2), Engine::default());
        self.wake();
    }

    fn hand_over(&mut self) {
        self.place(&[(self.home.clone(), self.seats[0])]).expect("placed");
        let spec = Arc::clone(self.cluster.machine.state().apps().spec_of(self.session()));
        self.engine.handle_directive(ToAgent::Revision(self.session().revision, spec), self.cluster.now);
        self.settle();
    }

    /// Exchanges messages between engine and cluster until none is left. Returns the processes that start for roles, with their agents.
    fn settle(&mut self) -> Vec<(ProcessId, String)> {
        let (now, mut spawned) = (self.cluster.now, Vec::new());
        while self.session().host().is_some() {
            self.engine.handle_directive(ToAgent::Assign(Box::new(self.session().into())), now);
            let (effects, _) = self.engine.poll(now);
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                match effect {
                    Effect::Spawn { process, remote, role: Some(pool), .. } => {
                        if remote.is_some() {
                            (self.remote, self.custody.1) = (process, self.custody.0.launch(pool));
                        }
                        spawned
                            .push((process, remote.map_or(self.home.clone(), |it| it.delegation.share.host).agent.0));
                    }
                    Effect::SendToLeader(ToLeader::Delegation(id, stage)) => {
                        self.cluster.apply(Command::Delegation(id, stage)).expect("a later stage");
                    }
                    Effect::SendToLeader(ToLeader::Report(report)) => {
                        let (session, epoch, sequence) = (report.session, report.epoch, report.sequence);
                        self.cluster.apply(Command::Report(report)).expect("applied");
                        self.engine.handle_directive(ToAgent::Acknowledge { session, epoch, sequence }, now);
                    }
                    Effect::Inherit(remote) => {
                        let (id, epoch) = (remote.delegation.id(remote.session), remote.epoch.expect("an assignment"));
                        self.engine.inherit((&id, epoch), Ok(self.custody.0.hand_over().0), now);
                    }
                    Effect::Attach { process, worker, aliases, .. } => {
                        self.remote = process;
                        self.custody.0.attach(worker, &aliases);
                    }
                    Effect::Mark(_, instance, mark) => self.custody.0.mark(self.custody.1, instance, mark),
                    Effect::Write(process, mut frame) if process == self.remote => {
                        self.custody.0.input(self.custody.1, &mut frame);
                        self.received.push(frame);
                    }
                    Effect::Write(process, Frame { header: ToWorker::Abort { .. }, .. }) => {
                        self.engine.exited(process, "exited", now);
                    }
                    _ => {}
                }
            }
        }
        spawned
    }
}

#[test]
fn an_unreachable_role_restarts_only_after_its_agent_has_confirmed_the_exit() {
    let mut world = World::new();
    let at_home = [(world.home.clone(), world.seats[1])];
    world.engine.unreachable(world.remote, "connection reset");
    assert_eq!(world.settle(), []);
    world.cluster.now.0 += 3_600_000;
    assert_eq!(world.settle(), []);
    assert_eq!(world.session().placement.delegations()[0].stage, Stage::Closing);
    assert_eq!(world.place(&at_home), Err(Refusal::Stale));

    world.cluster.apply(Command::Delegation(world.delegation(), Stage::Ended)).expect("confirmed");
    assert_eq!(world.settle(), []);
    world.place(&at_home).expect("placed");
    assert_eq!(world.settle().into_iter().map(|(_, agent)| agent).collect::<Vec<_>>(), ["home"]);
}

#[test]
fn a_session_that_lost_its_home_keeps_its_other_agents() {
    let mut world = World::new();
    let delegation = world.delegation();
    world.home = world.cluster.register("home", 2);
    world.wake();
    let all: Vec<_> = world.seats.iter().map(|seat| (world.home.clone(), *seat)).collect();
    assert_eq!(world.place(&all), Err(Refusal::Stale));
    world.place(&all[..1]).expect("placed");
    assert_eq!((world.session().host(), world.delegation()), (Some(&world.home), delegation));
}

#[test]
fn a_session_that_is_paused_without_a_home_waits_for_the_end_of_its_workers() {
    let mut world = World::new();
    world.home = world.cluster.register("home", 2);
    world.wake();
    world.cluster.directives.clear();
    for action in [Action::Pause, Action::Resume] {
        world.cluster.control("s", action).expect("accepted");
    }
    assert!(world.cluster.directives.iter().any(|(host, _)| *host == world.other));
    assert_eq!(
        (&world.session().lifecycle.phase, world.session().placement.delegations()[0].stage),
        (&Phase::Ready, Stage::Closing)
    );
    let all: Vec<_> = world.seats.iter().map(|seat| (world.home.clone(), *seat)).collect();
    assert_eq!(world.place(&all), Err(Refusal::Stale));

    world.cluster.register("other", 2);
    world.wake();
    world.place(&all).expect("placed");
    assert_eq!(world.session().host(), Some(&world.home));
}

#[test]
fn the_last_frames_of_a_failed_inherited_instance_are_processed() {
    let mut world = World::new();
    world.lose_home();
    world.hand_over();
    world.say(json!({"type": "output"}));
    world.say(json!({"type": "failed", "error": "boom"}));
    world.settle();
    assert_eq!(world.session().past.roles[1].outputs.count, 1);
}

#[test]
fn a_step_whose_late_success_was_compensated_gets_a_new_idempotency_key_across_a_handover() {
    let orders = [
        ["lose", "compensate", "hand over"].as_slice(),
        &["lose", "compensate", "cancel", "hand over"],
        &["lose", "hand over", "compensate"],
        &["lose", "hand over", "pause", "compensate"],
    ];
    for order in orders {
        let mut world = World::new();
        world.say(json!({"type": "step", "request": 1, "key": "pay/1", "name": "pay", "attempt": 1, "begin": true}));
        world.settle();
        world.say(json!({"type": "complete", "request": 1, "outcome": "error", "error": "timed out"}));
        world.settle();
        let call = |world: &World| {
            let effects = world.session().past.ledger().and_then(|it| it.effects_of(world.seats[1].role));
            let (key, call) = effects.and_then(|it| it.calls.first_key_value()).expect("a recorded call");
            (key.clone(), call.execution.clone())
        };
        let (key, before) = call(&world);
        for event in order {
            match *event {
                "lose" => world.lose_home(),
                "hand over" => world.hand_over(),
                "cancel" => _ = world.cluster.control("s", Action::Cancel).expect("accepted"),
                "pause" => _ = world.cluster.control("s", Action::Pause).expect("accepted"),
                _ => world.say(json!({"type": "log", "level": "info", "text": "compensated", "undone": key})),
            }
            world.settle();
        }
        let is_aborted = world.received.iter().any(|frame| matches!(frame.header, ToWorker::Abort { .. }));
        assert_eq!(is_aborted, order.len() == 4, "{order:?}");
        assert_ne!(call(&world).1, before, "{order:?}");
    }
}

#[test]
fn a_terminated_session_keeps_its_key_until_each_of_its_agents_has_stopped_it() {
    for has_home in [true, false] {
        let mut world = World::new();
        let (session, mut hosts) = (world.session().generation, vec![world.home.clone(), world.other.clone()]);
        if !has_home {
            world.lose_home();
            hosts.remove(0);
        }
        world.cluster.control("s", Action::Terminate).expect("terminated");
        world.cluster.start(keyed("next")).expect("started");
        let phase = |cluster: &mut Cluster| {
            let session = cluster.machine.state().apps().find_loaded(&id("next")).expect("unfinished").generation;
            cluster.apply(Command::Wake { session, host: None }).expect("woken");
            cluster.machine.state().apps().loaded(session).expect("unfinished").lifecycle.phase.clone()
        };
        for host in hosts {
            assert_eq!(phase(&mut world.cluster), Phase::Queued);
            world.cluster.apply(Command::Vacated(session, host.clone())).expect("a remnant");
            assert_eq!(world.cluster.apply(Command::Vacated(session, host)), Err(Refusal::Stale));
        }
        assert_eq!(phase(&mut world.cluster), Phase::Ready);
    }
}

#[test]
fn a_session_gives_up_its_agents_if_a_role_finds_none() {
    let mut world = World::new();
    world.cluster.register("other", 2);
    world.wake();
    assert_eq!(world.settle(), []);
    assert_eq!(world.session().placement.unplaced().collect::<Vec<_>>(), [world.seats[1]]);
    world.cluster.now.0 += 30_000;
    assert_eq!(world.settle(), []);
    assert_eq!((&world.session().lifecycle.phase, world.session().placement.unplaced().count()), (&Phase::Ready, 0));
}

#[test]
fn no_spread_role_runs_twice_at_once_or_charges_twice_whatever_fails() {
    let mut causes = Vec::new();
    for seed in seeds(15, 60) {
        let mut spec = RevisionSpec { spread: Some("host".to_owned()), ..world::spec() };
        spec.roles[1].replicas = (seed % 4 == 3).then_some(3);
        causes.extend(simulate(seed, &spec).unwrap_or_else(|error| panic!("seed {seed}: {error}")).1);
    }
    assert!(causes.iter().any(|cause| cause.contains("was lost with the connection to agent")));
}

#[test]
fn spread_and_labels_must_be_well_formed() {
    let spec = spec_of(PROTOCOL, &[], &[]);
    let mut cluster = Cluster::with(spec.clone());
    let mut labelled = spec.clone();
    labelled.roles[0].labels.insert("two words".to_owned());
    for spec in [labelled, RevisionSpec { spread: Some("zone=a".to_owned()), ..spec }] {
        assert!(matches!(cluster.deploy(spec), Err(Refusal::Invalid(_))));
    }
}
