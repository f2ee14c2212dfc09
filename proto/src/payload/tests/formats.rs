//! Golden files for the messages between nodes and agents.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::num::NonZeroU32;

use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Action, Direction, Edge, Image, Machine, RoleId, State, StateId};
use rekindle_protocol::recovery::policy::{FailureKind, Mode, Retention};
use rekindle_statemachine::command::{AgentReport, Command, FailureCause, Rejection, Reply, Step, Version};
use rekindle_statemachine::effect::{Floor, Goal, Order, Place, RestartOrder, RestartOutputs, Restore, RoleOrder};
use rekindle_statemachine::ids::{
    AgentId, Epoch, Generation, Incarnation, RecoveryNumber, SessionId, SessionSecret, StoreId,
};
use rekindle_statemachine::saved::{Blob, BlobName, Content, SavedState};
use rekindle_statemachine::spec::{
    Backoff, LabelConstraint, Placement, ProcessLimits, ProcessSpec, RestartBudget, RoleSpec, Rules, Secret,
    SessionSpec, Sizes, Strategy,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::recorded;
use crate::payload::{COMMAND, Format, ORDER, REPLY, decode_order, encode_order};

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, format: Format, value: &T) {
    recorded::check(name, value, &format.encode(value), |bytes| format.decode(bytes).ok());
}

fn session() -> SessionId {
    SessionId("crawl".to_owned())
}

fn history() -> History {
    let counts = |count| [(RoleId(1), count)].into_iter().collect();
    let base = Base { position: 4, state: Some(StateId(1)), sent: counts(2), received: counts(300), border: 1 };
    History { base, steps: vec![0, 1, 0], raised: vec![(5, 2)] }
}

fn blob() -> SavedState {
    let name = BlobName { incarnation: Incarnation(3), number: 2, position: 6 };
    SavedState::Blob(Blob { store: StoreId(9), name, bytes: 1 << 20, hash: [7; 32], content: Content::File })
}

#[test]
fn commands() {
    let (generation, role, incarnation) = (Generation(41), RoleId(1), Incarnation(3));
    let got = "a message that nobody expects".to_owned();
    let failure = Command::Report(AgentReport::ReportFailure {
        session: session(),
        generation,
        role,
        incarnation,
        kind: FailureKind::Worker,
        cause: FailureCause::Violation { state: "2".to_owned(), expected: vec!["A!x".to_owned()], got },
        history: history(),
        age_ms: 12,
        stderr_tail: "é".to_owned(),
    });
    check("command_failure", COMMAND, &failure);
    let (raised, data) = (Some(vec![(5, 2)]), blob());
    let checkpoint = Command::Report(AgentReport::StoreCheckpoint {
        session: session(),
        generation,
        role,
        incarnation,
        after: 4,
        steps: vec![0, 1],
        raised,
        data,
    });
    check("command_checkpoint", COMMAND, &checkpoint);
    let (number, stands_from, data) = (7, 6, b"{}".to_vec());
    let output = Command::Report(AgentReport::EmitOutput {
        session: session(),
        generation,
        role,
        incarnation,
        number,
        stands_from,
        data,
    });
    check("command_output", COMMAND, &output);
}

#[test]
fn replies() {
    check("reply_done", REPLY, &Reply::Done);
    check("reply_step", REPLY, &Reply::Step(Step::Done(b"7".to_vec())));
    check("reply_rejected", REPLY, &Reply::Rejected(Rejection::StaleOrder { current: 9, named: 8 }));
}

/// Two roles, the first of which is restarted.
fn restore() -> Restore {
    let action = Action { direction: Direction::Send, peer: RoleId(1), label: "x".to_owned(), payload: Vec::new() };
    let edges = vec![Edge { action, to: StateId(0) }];
    let machine = Machine { initial: StateId(0), states: vec![State { name: "1".to_owned(), edges, border: true }] };
    let image = Image { name: "P".to_owned(), roles: vec!["A".to_owned(), "B".to_owned()], machines: vec![machine; 2] };
    let secrets = [("KEY".to_owned(), Secret::File("/key".to_owned()))].into();
    let limits = ProcessLimits { memory_bytes: Some(1 << 30), ..ProcessLimits::default() };
    let process =
        ProcessSpec { grace_ms: 500, secrets, limits, version: vec!["a.py".to_owned()], ..Default::default() };
    let role = RoleSpec {
        mode: Mode::Checkpoint,
        command: vec!["a.py".to_owned()],
        environment: [("HOME".to_owned(), "/".to_owned())].into(),
        agent: Some(AgentId("west".to_owned())),
        stall_timeout_ms: Some(1_000),
        fresh_at_borders: true,
        process,
    };
    let backoff = Some(Backoff { initial_ms: 100, max_ms: 10_000 });
    let wanted = LabelConstraint { label: "gpu".to_owned(), required: true };
    let spec = SessionSpec {
        retention: Retention::Durable,
        roles: vec![role.clone(), role],
        budget: RestartBudget { max_restarts: 5, window_ms: 60_000, widen: true, backoff },
        folder: "/srv".to_owned(),
        checkpoint_every: 2,
        lost_after_ms: 10_000,
        sizes: Sizes::default(),
        rules: Rules::Current,
        strategy: Strategy::Protocol,
        placement: Placement { spread: Some("zone".to_owned()), labels: [(RoleId(1), wanted)].into() },
        max_rollback: NonZeroU32::new(3),
    };
    let counts = || [(RoleId(1), 2)].into_iter().collect();
    let restart = RestartOrder {
        history: history(),
        base: 6,
        checkpoint: Some(blob()),
        sent: counts(),
        received: counts(),
        delay_ms: 100,
        gently: true,
        former: Place { agent: AgentId("east".to_owned()), address: "east:7".to_owned() },
        arrival_incarnation: Incarnation(2),
        version: Some(Version { digest: 7, since: 4 }),
        outputs: RestartOutputs { before: 1, surviving: 2, waiting: (1, 30) },
        saved: vec![6],
    };
    let floors = vec![Floor { incarnation: Incarnation(3), sent: counts() }];
    let restarted = RoleOrder {
        incarnation: Incarnation(3),
        restart: Some(restart),
        floors,
        confirm_release: false,
        lost: Counts::default(),
    };
    let left_alone = RoleOrder {
        incarnation: Incarnation(1),
        restart: None,
        floors: Vec::new(),
        confirm_release: true,
        lost: Counts::default(),
    };
    let secret = Some(SessionSecret::new([5; 32]));
    Restore { recovery: RecoveryNumber(2), secret, image, spec, roles: vec![restarted, left_alone], paused: false }
}

#[test]
fn orders() {
    let place = Place { agent: AgentId("west".to_owned()), address: "west:7".to_owned() };
    let name = BlobName { incarnation: Incarnation(3), number: 2, position: 6 };
    let order = |goal| Order {
        session: session(),
        generation: Generation(41),
        epoch: Epoch(2),
        revision: 9,
        places: vec![place.clone(), Place::default()],
        stable: vec![4, 0],
        blobs: vec![(RoleId(0), vec![name])],
        save_at: BTreeMap::from([(RoleId(0), 3)]),
        leaving: vec![RoleId(0)],
        outlived: vec![RoleId(1)],
        level: rekindle_statemachine::features::Level::FIRST,
        save_every: None,
        goal,
    };
    check("order_freeze", ORDER, &order(Goal::Freeze { recovery: RecoveryNumber(2), roles: vec![RoleId(0)] }));
    check("order_restore", ORDER, &order(Goal::Restore(Box::new(restore()))));
    check("order_run", ORDER, &order(Goal::Run));
    check("order_end", ORDER, &order(Goal::End));

    let mut with_losses = restore();
    with_losses.roles[1].lost.set(RoleId(0), 4);
    let with_losses = order(Goal::Restore(Box::new(with_losses)));
    let sent = encode_order(&with_losses);
    assert_eq!(
        ORDER.decode(&sent.order),
        Ok(order(Goal::Restore(Box::new(restore())))),
        "as the release before reads it"
    );
    assert_eq!(decode_order(&sent), Ok(with_losses));
}
