//! Counts the work of each command in a small and a large state, to check that it does not grow with the state.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_legacy::Command as LegacyCommand;
use rekindle_legacy::command::{AgentReport, FailureCause};
use rekindle_legacy::spec::{Placement, ProcessSpec, RestartBudget, RoleSpec, Rules, SessionSpec, Sizes, Strategy};
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{
    AgentId, AgentInstance, EntryTime, Generation, Incarnation, NodeId, RequestId, SessionId, StoreId,
};
use rekindle_model::import::image::protocol_id;
use rekindle_model::reply::EntryReply;
use rekindle_model::shared::cost;
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Action, Direction, Edge, Image, Machine, RoleId, State, StateId};
use rekindle_protocol::recovery::policy::{FailureKind, Mode, Retention};
use rekindle_protocol::recovery::table::{Policy, recovery_table};
use rekindle_state::entry::{Entry, EntryCommand};

use crate::StateMachine;

/// The size of the small state: more than one entry can process. The large state is many times that.
const FEW: u32 = 80;
const MANY: u32 = 1_000;

/// `A` and `B` exchange `x` forever.
fn image(name: &str) -> Image {
    let machine = |peer: u16, directions: [Direction; 2]| {
        let state = |(at, direction): (u32, Direction)| {
            let action = Action { direction, peer: RoleId(peer), label: "x".to_owned(), payload: Vec::new() };
            State { name: at.to_string(), edges: vec![Edge { action, to: StateId(1 - at) }], border: false }
        };
        Machine { initial: StateId(0), states: (0..).zip(directions).map(state).collect() }
    };
    let machines =
        vec![machine(1, [Direction::Send, Direction::Receive]), machine(0, [Direction::Receive, Direction::Send])];
    Image { name: name.to_owned(), roles: vec!["A".to_owned(), "B".to_owned()], machines }
}

fn agent(number: u32) -> AgentId {
    AgentId(format!("a{number}"))
}

fn register(number: u32, instance: u64) -> EntryCommand {
    EntryCommand::RegisterAgent {
        agent: agent(number),
        instance: AgentInstance(instance),
        address: "host:1".to_owned(),
        store: StoreId(instance),
        traits: AgentProfile::default(),
    }
}

fn expire(number: u32) -> EntryCommand {
    EntryCommand::ExpireAgent { agent: agent(number), instance: AgentInstance(1) }
}

pub(super) fn session(number: u32) -> SessionId {
    SessionId(format!("s{number}"))
}

/// A state machine with `size` sessions, protocols and answered requests, and with agents.
pub(super) struct World {
    pub(super) machine: StateMachine,
    index: u64,
    time: u64,
}

impl World {
    /// All sessions run on `busy` agents, which come first; `idle` ones come after that.
    pub(super) fn new(size: u32, busy: u32, idle: u32) -> Self {
        let mut world = World { machine: StateMachine::default(), index: 1, time: 1 };
        (0..size).for_each(|number| {
            world.done(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: image(&format!("P{number}")) }));
        });
        (0..busy).for_each(|number| world.done(register(number, 1)));
        for number in 0..size {
            world.done(start(number, &image("P0"), None));
            world.settle(number);
        }
        (busy..busy + idle).for_each(|number| world.done(register(number, 1)));
        for number in 0..size {
            let mut id = [0; 16];
            id[..4].copy_from_slice(&number.to_be_bytes());
            let command = EntryCommand::Legacy(LegacyCommand::CancelSession {
                session: session(size),
                generation: Generation::UNNAMED,
            });
            world.apply(command, Some(RequestId(id)));
        }
        world
    }

    pub(super) fn apply(&mut self, command: EntryCommand, request: Option<RequestId>) -> EntryReply {
        self.index += 1;
        let entry = Entry { time: EntryTime(self.time), proposer: NodeId(1), request, command, lookups: None };
        self.machine.apply(self.index, &entry).reply
    }

    pub(super) fn done(&mut self, command: EntryCommand) {
        let reply = self.apply(command, None);
        assert!(!matches!(reply, EntryReply::Rejected(_)), "{reply:?}");
    }

    /// Acknowledges the open recovery for all roles.
    fn settle(&mut self, number: u32) {
        for role in [RoleId(0), RoleId(1)] {
            let known = self.machine.state().deployments.session(&session(number)).expect("a session");
            let Some(open) = known.open_recovery() else { return };
            let (recovery, revision) = (open.opening.number, Some(known.revision));
            let (incarnation, generation) = (known.roles[role.index()].incarnation, known.generation);
            let session = session(number);
            self.done(EntryCommand::Legacy(LegacyCommand::Report(AgentReport::AcknowledgeRestore {
                session,
                generation,
                role,
                incarnation,
                recovery,
                revision,
            })));
        }
    }

    /// The cost of applying one more command.
    fn cost(&mut self, command: EntryCommand) -> u64 {
        cost::accesses();
        self.done(command);
        cost::accesses()
    }

    fn catch_up(&mut self) -> Vec<u64> {
        let mut costs = Vec::new();
        while self.machine.is_behind() {
            costs.push(self.cost(EntryCommand::CatchUp));
        }
        costs
    }
}

fn start(number: u32, image: &Image, pinned: Option<AgentId>) -> EntryCommand {
    let role = RoleSpec {
        mode: Mode::Checkpoint,
        command: vec!["worker".to_owned()],
        environment: BTreeMap::new(),
        agent: pinned,
        stall_timeout_ms: None,
        fresh_at_borders: false,
        process: ProcessSpec::default(),
    };
    let budget = RestartBudget { max_restarts: 5, window_ms: 1, widen: false, backoff: None };
    let folder = "/srv".to_owned();
    let spec = SessionSpec {
        retention: Retention::Retained,
        roles: vec![role.clone(), role],
        budget,
        folder,
        checkpoint_every: 1,
        lost_after_ms: 10_000,
        sizes: Sizes::default(),
        rules: Rules::default(),
        strategy: Strategy::default(),
        placement: Placement::default(),
        max_rollback: None,
    };
    let policy = Policy { retention: Retention::Retained, modes: vec![Mode::Checkpoint; 2] };
    let table = recovery_table(image, &policy);
    EntryCommand::Legacy(LegacyCommand::StartSession {
        session: session(number),
        protocol: protocol_id(image),
        spec,
        table,
        generation: None,
        secret: None,
        from: Vec::new(),
    })
}

/// The cost of each command that concerns a single session.
fn one_session(size: u32) -> Vec<(&'static str, u64)> {
    let mut world = World::new(size, 4, size);
    let (generation, role) = (Generation::UNNAMED, RoleId(0));
    let mut costs = Vec::new();
    let mut cost = |what, command: EntryCommand| costs.push((what, world.cost(command)));
    cost("register a protocol", EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: image("New") }));
    let unused = protocol_id(&image("New"));
    cost("delete a protocol", EntryCommand::Legacy(LegacyCommand::DeleteProtocol { protocol: unused }));
    cost("start a session", start(size, &image("P1"), None));
    let at = session(size / 2);
    let incarnation = Incarnation(1);
    let (after, steps, data) = (0, vec![0], vec![1].into());
    let checkpoint = EntryCommand::Legacy(LegacyCommand::Report(AgentReport::StoreCheckpoint {
        session: at.clone(),
        generation,
        role,
        incarnation,
        after,
        steps,
        raised: Some(Vec::new()),
        data,
    }));
    cost("store a checkpoint", checkpoint);
    let (kind, cause) = (FailureKind::Worker, FailureCause::Exited { status: 1 });
    let history = History::of(vec![0, 0]);
    let session = at.clone();
    let failure = EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportFailure {
        session,
        generation,
        role,
        incarnation,
        kind,
        cause,
        history,
        age_ms: 0,
        stderr_tail: String::new(),
    }));
    cost("report a failure", failure);
    cost("cancel a session", EntryCommand::Legacy(LegacyCommand::CancelSession { session: at.clone(), generation }));
    cost("delete a session", EntryCommand::Legacy(LegacyCommand::DeleteSession { session: at, generation }));
    costs
}

#[test]
fn the_cost_of_a_single_session_command_does_not_grow_with_the_state() {
    for ((what, few), (_, many)) in one_session(FEW).into_iter().zip(one_session(MANY)) {
        assert!(few > 0 && many <= few * 2, "to {what}: {few} looks beside {FEW} of everything, {many} beside {MANY}");
    }
}

/// The cost of each entry when the agent that runs every session expires, returns, and is replaced.
fn agents(size: u32) -> BTreeMap<&'static str, u64> {
    let mut world = World::new(size, 1, 0);
    // Waits for an agent that does not come.
    world.done(start(size, &image("P0"), Some(agent(7))));
    let mut costs = BTreeMap::new();
    costs.insert("expire the agent", world.cost(expire(0)));
    let known = |world: &World| world.machine.state().agents().count();
    assert!(known(&world) == 0 && world.machine.is_behind(), "there is more to do than one entry may");
    let restored = StateMachine::restore(&world.machine.state().snapshot());
    assert!(restored.is_ok_and(|restored| restored == world.machine), "a snapshot knows what is left to do");
    costs.insert("ask for the lease too early", world.cost(register(0, 2)));
    assert_eq!(known(&world), 0, "the lease before is not over yet");
    costs.insert("catch up on losses", world.catch_up().into_iter().max().expect("some"));
    costs.insert("register another agent", world.cost(register(8, 1)));
    costs.insert("catch up on placements", world.catch_up().into_iter().max().expect("some"));
    assert_eq!(world.machine.legacy().load(&agent(8)), u64::from(size) * 2);
    costs.insert("replace the agent", world.cost(register(8, 2)));
    costs.insert("catch up on what it ran", world.catch_up().into_iter().max().expect("some"));
    costs
}

#[test]
fn the_cost_of_an_agent_joining_or_leaving_does_not_grow_with_the_sessions() {
    let (few, many) = (agents(FEW), agents(MANY));
    for (what, few) in few {
        let many = many[what];
        assert!(many <= few * 2, "to {what}: {few} looks beside {FEW} sessions, {many} beside {MANY}");
    }
}

#[test]
fn expired_replies_are_removed_a_few_at_a_time() {
    let cost = |size| {
        let mut world = World::new(size, 1, 0);
        world.time += rekindle_model::cluster::limits::REQUEST_TTL_MS;
        world.cost(EntryCommand::Legacy(LegacyCommand::DeleteProtocol { protocol: protocol_id(&image("P1")) }))
    };
    let (few, many) = (cost(FEW), cost(MANY));
    assert!(many <= few * 2, "{few} looks beside {FEW} answers, {many} beside {MANY}");
}

#[test]
fn a_stored_deployment_session_keeps_no_silent_agent_alive() {
    let silent = agent(0);
    let silent = BTreeSet::from([&silent]);
    assert_eq!(World::new(FEW, 1, 0).machine.expirable(&silent), silent);
}

#[test]
fn the_cost_of_a_view_does_not_grow_with_the_state() {
    let cost = |size| {
        let world = World::new(size, 1, size);
        cost::accesses();
        let (view, outstanding) = (world.machine.state().clone(), world.machine.legacy().outstanding(&agent(0)));
        let accesses = cost::accesses();
        assert_eq!((view.deployments.sessions().count(), outstanding.len()), (size as usize, size as usize));
        accesses
    };
    assert!(cost(MANY) <= cost(FEW) * 2);
    assert!(cost(MANY) < 20);
}
