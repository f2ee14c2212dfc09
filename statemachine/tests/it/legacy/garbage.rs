//! Invalid input is rejected. It never causes a panic or unbounded growth.

use std::collections::BTreeMap;

use proptest::prelude::*;
use rekindle_legacy::Command as LegacyCommand;
use rekindle_legacy::command::waiting::{Blocked, WaitReason};
use rekindle_legacy::command::{AgentReport, ExternalMessage, FailureCause, Hold, ResumeFrom, Version};
use rekindle_legacy::saved::SavedRole;
use rekindle_legacy::spec::{
    Backoff, Placement, ProcessSpec, RestartBudget, RoleSpec, Rules, SessionSpec, Sizes, Strategy as Restarts,
};
use rekindle_model::cluster::access::{Access, Permission, TokenDigest};
use rekindle_model::cluster::leases::Duty;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{
    AgentId, AgentInstance, EntryTime, Generation, Incarnation, NodeId, ProtocolId, RecoveryNumber, RequestId,
    SessionId, SessionSecret, StoreId, TokenName,
};
use rekindle_model::import::image::protocol_id;
use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Action, Direction, Edge, Image, Machine, RoleId, State, StateId};
use rekindle_protocol::recovery::policy::{FailureKind, Mode, Retention};
use rekindle_protocol::recovery::table::{RecoveryTable, Row};
use rekindle_state::codec::{decode_entry, encode_entry};
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::StateMachine;

use crate::fixture::Fixture;
use crate::legacy::images::{EXAMPLE_PROTOCOL, image};

/// Small numbers, and values at which arithmetic overflows or loses precision.
fn number() -> impl Strategy<Value = u64> {
    let far = prop_oneof![Just(u64::MAX), Just(u64::MAX - 1), Just(1 << 53), Just((1 << 53) + 1), any::<u64>()];
    prop_oneof![12 => 0..6u64, 1 => far]
}

fn role() -> impl Strategy<Value = RoleId> {
    (0..7u16).prop_map(RoleId)
}

fn incarnation() -> impl Strategy<Value = Incarnation> {
    (0..4u64).prop_map(Incarnation)
}

fn recovery() -> impl Strategy<Value = RecoveryNumber> {
    (0..4u32).prop_map(RecoveryNumber)
}

fn session() -> impl Strategy<Value = SessionId> {
    prop_oneof![8 => Just("s1"), 1 => Just("s2"), 1 => Just("no such")].prop_map(|id| SessionId(id.to_owned()))
}

fn history() -> impl Strategy<Value = History> {
    let steps = prop::collection::vec(prop_oneof![9 => Just(0u16), 1 => any::<u16>()], 0..5);
    let raised = prop_oneof![6 => Just(Vec::new()), 1 => prop::collection::vec((number(), number()), 1..3)];
    let base = prop_oneof![9 => Just(Base::default()), 1 => base()];
    (base, steps, raised).prop_map(|(base, steps, raised)| History { base, steps, raised })
}

fn counts() -> impl Strategy<Value = Counts> {
    let counts = prop::collection::btree_map((0..6u16).prop_map(RoleId), number(), 0..3);
    counts.prop_map(|counts| counts.into_iter().collect())
}

fn base() -> impl Strategy<Value = Base> {
    (number(), prop::option::of((0..4u32).prop_map(StateId)), counts(), counts(), number())
        .prop_map(|(position, state, sent, received, border)| Base { position, state, sent, received, border })
}

fn any_image() -> impl Strategy<Value = Image> {
    let direction = prop_oneof![Just(Direction::Send), Just(Direction::Receive)];
    let action = (direction, 0..3u16, "[a-c]?").prop_map(|(direction, peer, label)| Action {
        direction,
        peer: RoleId(peer),
        label,
        payload: Vec::new(),
    });
    let edge = (action, 0..4u32).prop_map(|(action, to)| Edge { action, to: StateId(to) });
    let state =
        prop::collection::vec(edge, 0..3).prop_map(|edges| State { name: "s".to_owned(), edges, border: false });
    let machine = (0..4u32, prop::collection::vec(state, 0..4))
        .prop_map(|(initial, states)| Machine { initial: StateId(initial), states });
    let roles = prop::collection::vec("[A-C]?", 0..4);
    (roles, prop::collection::vec(machine, 0..4)).prop_map(|(roles, machines)| Image {
        name: "P".to_owned(),
        roles,
        machines,
    })
}

fn spec(roles: usize) -> impl Strategy<Value = SessionSpec> {
    let mode = prop_oneof![Just(Mode::Restart), Just(Mode::Checkpoint), Just(Mode::Stateless), Just(Mode::Replay)];
    let agent = prop_oneof![3 => Just(None), 1 => Just(Some(AgentId("a1".to_owned())))];
    let role = (mode, prop::collection::vec("[a-z]?", 0..3), agent).prop_map(|(mode, command, agent)| RoleSpec {
        mode,
        command,
        environment: BTreeMap::new(),
        agent,
        stall_timeout_ms: None,
        fresh_at_borders: false,
        process: ProcessSpec::default(),
    });
    let retention = prop_oneof![Just(Retention::Volatile), Just(Retention::Retained), Just(Retention::Durable)];
    let backoff = prop_oneof![Just(None), (any::<u64>(), any::<u64>()).prop_map(Some)]
        .prop_map(|pair| pair.map(|(initial_ms, max_ms)| Backoff { initial_ms, max_ms }));
    let budget = (0..3u32, any::<u64>(), any::<bool>(), backoff);
    let strategy =
        prop_oneof![2 => Just(Restarts::Protocol), 1 => Just(Restarts::OneForOne), 1 => Just(Restarts::AllForOne)];
    (retention, prop::collection::vec(role, roles..=roles), budget, strategy).prop_map(
        |(retention, roles, (max_restarts, window_ms, widen, backoff), strategy)| SessionSpec {
            retention,
            roles,
            budget: RestartBudget { max_restarts, window_ms, widen, backoff },
            folder: String::new(),
            checkpoint_every: 1,
            lost_after_ms: 10_000,
            sizes: Sizes::default(),
            rules: Rules::default(),
            strategy,
            placement: Placement::default(),
            max_rollback: None,
        },
    )
}

fn table(image: &Image) -> RecoveryTable {
    let named = |machine: &Machine| (0..u32::try_from(machine.states.len()).expect("few")).map(StateId).collect();
    let row = Row { roles: image.machines.iter().map(named).collect() };
    RecoveryTable { rows: image.machines.iter().map(|machine| vec![row.clone(); machine.states.len()]).collect() }
}

/// The unnamed generation, or a small one that a session may have.
fn generation() -> impl Strategy<Value = Generation> {
    (0..9u64).prop_map(Generation)
}

fn hold() -> impl Strategy<Value = Hold> {
    prop_oneof![
        Just(Hold::Events),
        Just(Hold::CannotStart { message: "ä".repeat(4_000) }),
        Just(Hold::Unkillable { pid: 1 }),
    ]
}

fn blocked() -> impl Strategy<Value = Blocked> {
    let roles = || prop::collection::vec((0..6u16).prop_map(RoleId), 0..3);
    let on = prop_oneof![
        3 => roles().prop_map(|from| WaitReason::Message { from }),
        1 => (0..6u16).prop_map(|to| WaitReason::Capacity { to: RoleId(to) }),
    ];
    (on, counts(), counts(), roles()).prop_map(|(on, sent, received, full)| Blocked { on, sent, received, full })
}

fn saved_roles() -> impl Strategy<Value = Vec<SavedRole>> {
    let role = (base(), prop::option::of(Just(b"7".to_vec().into())));
    prop::collection::vec(role.prop_map(|(base, state)| SavedRole { base, state }), 4..=5)
}

fn token() -> impl Strategy<Value = TokenName> {
    prop_oneof![Just("t1"), Just("t2"), Just("bad name")].prop_map(|name| TokenName(name.to_owned()))
}

#[allow(clippy::too_many_lines, reason = "one flat list of commands")]
fn command() -> impl Strategy<Value = EntryCommand> {
    let agent = prop_oneof![Just("a1"), Just("a2"), Just("bad name")].prop_map(|id| AgentId(id.to_owned()));
    let instance = (0..3u64).prop_map(AgentInstance);
    let kind = prop_oneof![Just(FailureKind::Worker), Just(FailureKind::Supervisor), Just(FailureKind::Host)];
    let cause = prop_oneof![
        9 => Just(FailureCause::Stalled { timeout_ms: 1 }),
        2 => Just(FailureCause::Violation { state: "s".to_owned(), expected: Vec::new(), got: "x".to_owned() }),
        1 => Just(FailureCause::CannotRun { message: "ä".repeat(4_000) })
    ];
    let start = (session(), spec(5), prop_oneof![4 => Just(Vec::new()), 1 => saved_roles()]).prop_map(
        |(session, spec, from)| {
            let image = image("P", EXAMPLE_PROTOCOL);
            let (protocol, table, secret) = (protocol_id(&image), table(&image), Some(SessionSecret::new([7; 32])));
            EntryCommand::Legacy(LegacyCommand::StartSession {
                session,
                protocol,
                spec,
                table,
                generation: None,
                secret,
                from,
            })
        },
    );
    let failure = (session(), role(), incarnation(), kind, cause, history(), any::<u64>()).prop_map(
        |(session, role, incarnation, kind, cause, history, age_ms)| {
            EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportFailure {
                session,
                generation: Generation::UNNAMED,
                role,
                incarnation,
                kind,
                cause,
                history,
                age_ms,
                stderr_tail: "ä".repeat(3_000),
            }))
        },
    );
    let checkpoint = (session(), role(), incarnation(), number(), history(), 0..9usize).prop_map(
        |(session, role, incarnation, after, history, size)| {
            EntryCommand::Legacy(LegacyCommand::Report(AgentReport::StoreCheckpoint {
                session,
                generation: Generation::UNNAMED,
                role,
                incarnation,
                after,
                steps: history.steps,
                raised: Some(history.raised),
                data: vec![7; size].into(),
            }))
        },
    );
    prop_oneof![
        1 => any_image().prop_map(|image| EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image })),
        4 => start,
        1 => (session(), generation()).prop_map(|(session, generation)| EntryCommand::Legacy(LegacyCommand::CancelSession { session, generation })),
        4 => (agent.clone(), instance.clone(), prop_oneof![Just("h:1"), Just("h")]).prop_map(
            |(agent, instance, address)| {
                let store = StoreId(instance.0 / 2);
                EntryCommand::RegisterAgent { agent, instance, address: address.to_owned(), store, traits: AgentProfile::default() }
            }),
        1 => agent.clone().prop_map(|agent| EntryCommand::LoseAgent { agent }),
        1 => (agent.clone(), prop_oneof![Just(Duty::Open), Just(Duty::Cordoned), Just(Duty::Draining)])
            .prop_map(|(agent, duty)| EntryCommand::CordonAgent { agent, duty }),
        1 => (agent.clone(), instance).prop_map(|(agent, instance)| EntryCommand::ExpireAgent { agent, instance }),
        6 => failure,
        6 => (session(), role(), incarnation(), recovery(), history()).prop_map(
            |(session, role, incarnation, recovery, history)|
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportPosition { session, generation: Generation::UNNAMED, role, incarnation, recovery, history }))),
        12 => (session(), role(), incarnation(), recovery(), prop::option::of(number())).prop_map(
            |(session, role, incarnation, recovery, revision)|
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::AcknowledgeRestore {
                    session, generation: Generation::UNNAMED, role, incarnation, recovery, revision,
                }))),
        4 => (session(), role(), incarnation(), history(), prop::option::of(Just(FailureCause::OutOfMemory))).prop_map(
            |(session, role, incarnation, history, fault)|
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::FinishRole { session, generation: Generation::UNNAMED, role, incarnation, history, fault }))),
        3 => (session(), role(), incarnation(), history()).prop_map(
            |(session, role, incarnation, history)|
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::LeaveRole { session, generation: Generation::UNNAMED, role, incarnation, history }))),
        3 => (session(), role(), incarnation(), prop::option::of(hold())).prop_map(|(session, role, incarnation, hold)|
            EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportHold { session, generation: Generation::UNNAMED, role, incarnation, hold }))),
        6 => (session(), role(), incarnation(), blocked(), number()).prop_map(
            |(session, role, incarnation, blocked, revision)|
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportBlocked {
                    session, generation: Generation::UNNAMED, role, incarnation, blocked, revision,
                }))),
        3 => (session(), prop_oneof![Just(ResumeFrom::Line), Just(ResumeFrom::Stable), role().prop_map(ResumeFrom::StableOf)]).prop_map(|(session, from)|
            EntryCommand::Legacy(LegacyCommand::ResumeSession { session, generation: Generation::UNNAMED, from })),
        2 => (session(), role(), incarnation(), 0..3u64, number()).prop_map(|(session, role, incarnation, digest, since)|
            EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportVersion {
                session, generation: Generation::UNNAMED, role, incarnation, version: Version { digest, since },
            }))),
        2 => (session(), role()).prop_map(|(session, role)|
            EntryCommand::Legacy(LegacyCommand::RestartRole { session, generation: Generation::UNNAMED, role })),
        2 => (session(), generation(), number(), prop::option::of(role())).prop_map(|(session, generation, border, role)|
            EntryCommand::Legacy(LegacyCommand::SaveSession { session, generation, border, role })),
        2 => (session(), role(), prop::option::of(agent.clone())).prop_map(|(session, role, to)|
            EntryCommand::Legacy(LegacyCommand::MoveRole { session, generation: Generation::UNNAMED, role, to })),
        3 => (session(), role(), agent.clone(), number()).prop_map(|(session, role, agent, revision)|
            EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ConfirmRelease { session, generation: Generation::UNNAMED, role, agent, revision }))),
        3 => (session(), agent.clone(), number()).prop_map(|(session, agent, revision)|
            EntryCommand::Legacy(LegacyCommand::RelieveAgent { session, generation: Generation::UNNAMED, agent, revision })),
        1 => number().prop_map(|ttl_ms| EntryCommand::SetLease { ttl_ms }),
        1 => (token(), prop_oneof![Just(Permission::Read), Just(Permission::Admin)], prop_oneof![Just(""), Just("s")]).prop_map(
            |(token, right, sessions)| {
                let access = Access { sessions: sessions.to_owned(), ..Access::unlimited(right) };
                EntryCommand::CreateToken { token, digest: TokenDigest([7; 32]), access }
            }),
        1 => token().prop_map(|token| EntryCommand::RevokeToken { token }),
        2 => (agent.clone(), 0..3u64).prop_map(|(agent, instance)|
            EntryCommand::RecordAgentToken { agent, instance: AgentInstance(instance), token: TokenDigest([7; 32]) }),
        3 => (session(), role(), incarnation(), number(), "[a-c]", number()).prop_map(
            |(session, role, incarnation, number, key, position)|
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::BeginStep { session, generation: Generation::UNNAMED, role, incarnation, number, key, position }))),
        3 => (session(), role(), incarnation(), "[a-c]", number()).prop_map(
            |(session, role, incarnation, key, position)| {
                let (generation, result) = (Generation::UNNAMED, b"7".to_vec());
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::EndStep { session, generation, role, incarnation, key, result, position }))
            }),
        4 => (session(), role(), incarnation(), number(), number()).prop_map(
            |(session, role, incarnation, number, stands_from)| {
                let (generation, data) = (Generation::UNNAMED, b"7".to_vec());
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::EmitOutput { session, generation, role, incarnation, number, stands_from, data }))
            }),
        2 => (session(), role(), role(), "[a-c]").prop_map(|(session, role, to, label)| {
            let signal = ExternalMessage { to, label, payload: b"7".to_vec() };
            EntryCommand::Legacy(LegacyCommand::SendSignal { session, generation: Generation::UNNAMED, role, signal })
        }),
        2 => (session(), role(), role(), "[a-c]", 0..3u64).prop_map(|(session, role, to, label, after)| {
            let signal = ExternalMessage { to, label, payload: b"7".to_vec() };
            EntryCommand::Legacy(LegacyCommand::Answer { session, generation: Generation::UNNAMED, role, signal, after })
        }),
        1 => (session(), generation()).prop_map(|(session, generation)| EntryCommand::Legacy(LegacyCommand::DeleteSession { session, generation })),
        1 => any::<bool>().prop_map(|known| {
            let known = if known { protocol_id(&image("P", EXAMPLE_PROTOCOL)) } else { ProtocolId("no such".to_owned()) };
            EntryCommand::Legacy(LegacyCommand::DeleteProtocol { protocol: known })
        }),
        6 => checkpoint,
    ]
}

proptest! {
    // Without optimisation, the default generator would take most of the time.
    #![proptest_config(ProptestConfig { rng_algorithm: prop::test_runner::RngAlgorithm::XorShift, ..ProptestConfig::default() })]

    #[test]
    fn any_commands_are_applied(
        commands in prop::collection::vec((command(), 0..2_000u64, prop::option::of(0..9u8)), 1..120),
    ) {
        let mut fixture = Fixture::default();
        fixture.apply(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: image("P", EXAMPLE_PROTOCOL) }));
        for (command, time, request) in commands {
            // Leaders' clocks differ, so time may go backwards.
            fixture.time = time;
            let reply = fixture.apply_request(command, request.map(|byte| RequestId([byte; 16]))).reply;
            if let rekindle_model::reply::EntryReply::Rejected(rejection) = reply {
                prop_assert!(!rejection.to_string().is_empty());
            }
        }
    }

    #[test]
    fn any_bytes_are_refused_or_read(mut bytes in prop::collection::vec(any::<u8>(), 0..200), version in 0..5u8) {
        if let Some(first) = bytes.first_mut() {
            *first = version;
        }
        if let Ok(entry) = decode_entry(&bytes) {
            StateMachine::default().apply(2, &entry);
        }
        if let Ok(mut machine) = StateMachine::restore(&bytes) {
            machine.apply(2, &probe());
        }
    }

    /// A corrupt snapshot is either rejected or yields a state that keeps working without a panic.
    #[test]
    fn a_corrupt_snapshot_is_rejected_or_usable(
        commands in prop::collection::vec(command(), 1..60),
        place in any::<prop::sample::Index>(),
        bit in 0..8u8,
        after in prop::collection::vec(command(), 1..20),
    ) {
        let mut fixture = Fixture::default();
        fixture.apply(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: image("P", EXAMPLE_PROTOCOL) }));
        for command in commands {
            fixture.apply(command);
        }
        let mut bytes = fixture.machine.state().snapshot();
        let place = place.index(bytes.len());
        bytes[place] ^= 1 << bit;
        if let Ok(mut machine) = StateMachine::restore(&bytes) {
            for command in after {
                machine.apply(2, &Entry { time: EntryTime(1), proposer: NodeId(1), request: None, command, lookups: None });
            }
            machine.state().agents().for_each(|agent| machine.legacy().outstanding(&agent.id).for_each(drop));
            machine.legacy().awaited(..).for_each(drop);
        }
        prop_assert!(StateMachine::restore(&bytes[..place]).is_err());
    }
}

fn probe() -> Entry {
    let command = EntryCommand::Legacy(LegacyCommand::CancelSession {
        session: SessionId("s1".to_owned()),
        generation: Generation::UNNAMED,
    });
    Entry { time: EntryTime(1), proposer: NodeId(1), request: None, command, lookups: None }
}

#[test]
fn errors_for_unknown_versions_name_the_version() {
    let mut bytes = encode_entry(&probe());
    bytes[0] = 9;
    let error = decode_entry(&bytes).expect_err("another version");
    assert_eq!(error.to_string(), "format version 9, this program reads 6 and earlier ones");
    bytes[0] = 4;
    bytes.push(0);
    assert_eq!(decode_entry(&bytes).expect_err("too long").to_string(), "damaged: 1 bytes too many");
    assert_eq!(decode_entry(&[]).expect_err("nothing").to_string(), "damaged: no bytes");
}
