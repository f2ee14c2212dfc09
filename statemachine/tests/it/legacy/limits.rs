//! Tests of limits that would need too long a script.

use rekindle_legacy::command::{AgentReport, FailureCause};
use rekindle_legacy::session::Phase;
use rekindle_legacy::spec::{
    Backoff, Placement, ProcessSpec, RestartBudget, RoleSpec, Rules, SessionSpec, Sizes, Strategy,
};
use rekindle_legacy::{Command as LegacyCommand, limits};
use rekindle_model::cluster::limits as cluster_limits;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{
    AgentId, AgentInstance, EntryTime, Generation, Incarnation, NodeId, RequestId, SessionId, StoreId,
};
use rekindle_model::import::image::protocol_id;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::{FailureKind, Mode, Retention};
use rekindle_protocol::recovery::table::{Policy, recovery_table};
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::StateMachine;

use crate::legacy::images::{history, image};

struct Harness {
    machine: StateMachine,
    time: u64,
    index: u64,
}

impl Harness {
    fn new() -> Self {
        let mut harness = Harness { machine: StateMachine::default(), time: 0, index: 1 };
        harness.done(register(0));
        harness
    }

    fn apply(&mut self, command: EntryCommand, request: Option<RequestId>) -> EntryReply {
        let entry = Entry { time: EntryTime(self.time), proposer: NodeId(1), request, command, lookups: None };
        self.index += 1;
        self.machine.apply(self.index, &entry).reply
    }

    fn done(&mut self, command: EntryCommand) {
        let reply = self.apply(command, None);
        assert!(!matches!(reply, EntryReply::Rejected(_)), "{reply:?}");
    }

    fn refused(&mut self, command: EntryCommand, what: &str) {
        match self.apply(command, None) {
            EntryReply::Rejected(Rejection::Limit { what: found, .. }) => assert_eq!(found.to_string(), what),
            other => panic!("{other:?}"),
        }
    }
}

fn register(number: usize) -> EntryCommand {
    let agent = AgentId(format!("a{number}"));
    EntryCommand::RegisterAgent {
        agent,
        instance: AgentInstance(1),
        address: "host:1".to_owned(),
        store: StoreId::NONE,
        traits: AgentProfile::default(),
    }
}

fn endless() -> Image {
    image("Endless", "A: *B!x\nB: *A?x")
}

fn start(number: usize) -> EntryCommand {
    start_in(number, Mode::Stateless)
}

fn start_in(number: usize, mode: Mode) -> EntryCommand {
    let image = endless();
    let role = RoleSpec {
        mode,
        command: vec!["worker".to_owned()],
        environment: std::collections::BTreeMap::new(),
        agent: None,
        stall_timeout_ms: None,
        fresh_at_borders: false,
        process: ProcessSpec::default(),
    };
    let budget = RestartBudget {
        max_restarts: limits::RESTARTS,
        window_ms: 1,
        widen: false,
        backoff: Some(Backoff { initial_ms: 100, max_ms: 10_000 }),
    };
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
    let policy = Policy { retention: Retention::Retained, modes: vec![mode; 2] };
    let table = recovery_table(&image, &policy);
    let (session, protocol) = (session(number), protocol_id(&image));
    EntryCommand::Legacy(LegacyCommand::StartSession {
        session,
        protocol,
        spec,
        table,
        generation: None,
        secret: None,
        from: Vec::new(),
    })
}

fn cancel(number: usize) -> EntryCommand {
    EntryCommand::Legacy(LegacyCommand::CancelSession { session: session(number), generation: Generation::UNNAMED })
}

fn session(number: usize) -> SessionId {
    SessionId(format!("s{number}"))
}

fn failure(incarnation: u64, history: History) -> EntryCommand {
    EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportFailure {
        session: session(0),
        generation: Generation::UNNAMED,
        role: RoleId(0),
        incarnation: Incarnation(incarnation),
        kind: FailureKind::Worker,
        cause: FailureCause::Exited { status: 1 },
        history,
        age_ms: 0,
        stderr_tail: String::new(),
    }))
}

fn acknowledge_all(harness: &mut Harness) {
    let known = harness.machine.state().deployments.session(&session(0)).expect("the session").clone();
    let recovery = known.open_recovery().expect("an open recovery").opening.number;
    let (generation, revision) = (known.generation, Some(known.revision));
    for (role, state) in known.numbered_roles() {
        let incarnation = state.incarnation;
        let session = session(0);
        harness.done(EntryCommand::Legacy(LegacyCommand::Report(AgentReport::AcknowledgeRestore {
            session,
            generation,
            role,
            incarnation,
            recovery,
            revision,
        })));
    }
}

#[test]
fn live_sessions_are_limited_and_ended_ones_evicted() {
    let mut harness = Harness::new();
    harness.done(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: endless() }));
    (0..limits::SESSIONS).for_each(|number| harness.done(start(number)));
    harness.refused(start(limits::SESSIONS), "live sessions");
    // Starting an existing session does not count against the limit.
    harness.done(start(7));
    harness.done(cancel(7));
    harness.done(start(limits::SESSIONS));
    harness.refused(start(limits::SESSIONS + 1), "live sessions");
    for number in 8..=8 + limits::ENDED_SESSIONS {
        assert!(harness.machine.state().deployments.session(&session(number - 1)).is_some());
        harness.done(cancel(number));
    }
    assert!(harness.machine.state().deployments.session(&session(7)).is_none());
    assert!(harness.machine.state().deployments.session(&session(8)).is_none());
    assert!(harness.machine.state().deployments.session(&session(9)).is_some());
    assert_eq!(StateMachine::restore(&harness.machine.state().snapshot()).as_ref(), Ok(&harness.machine));
    // A deleted session's name can be reused, and gets a new generation.
    let before = harness.machine.state().deployments.session(&session(9)).expect("an ended session").generation;
    harness.done(EntryCommand::Legacy(LegacyCommand::DeleteSession {
        session: session(9),
        generation: Generation::UNNAMED,
    }));
    harness.done(start(9));
    assert!(harness.machine.state().deployments.session(&session(9)).expect("a new session").generation > before);
    harness.done(start(7));
    // There is one outstanding directive for each retained session.
    let orders = harness.machine.legacy().outstanding(&AgentId("a0".to_owned()));
    assert_eq!(orders.len(), harness.machine.state().deployments.sessions().count());
}

#[test]
fn sessions_that_cannot_start_do_not_fill_the_table() {
    let mut harness = Harness::new();
    harness.done(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: endless() }));
    harness.done(EntryCommand::ExpireAgent { agent: AgentId("a0".to_owned()), instance: AgentInstance(1) });
    (0..limits::WAITING_SESSIONS).for_each(|number| harness.done(start(number)));
    let next = limits::WAITING_SESSIONS;
    harness.refused(start(next), "sessions that wait for an agent");
    // Cancelling one frees a slot.
    harness.done(cancel(0));
    harness.done(start(next));
    harness.refused(start(next + 1), "sessions that wait for an agent");
    assert_eq!(StateMachine::restore(&harness.machine.state().snapshot()).as_ref(), Ok(&harness.machine));
    // Once an agent registers, they are all placed, and so is a new one.
    harness.done(register(1));
    harness.done(start(next + 1));
    // Running sessions that lose their agents also wait, regardless of the limit. Only new ones are rejected.
    harness.done(EntryCommand::ExpireAgent { agent: AgentId("a1".to_owned()), instance: AgentInstance(1) });
    harness.refused(start(next + 2), "sessions that wait for an agent");
    harness.done(register(2));
    harness.done(start(next + 2));
}

#[test]
fn agents_are_limited_but_known_ones_can_register_again() {
    let mut harness = Harness::new();
    (1..cluster_limits::AGENTS).for_each(|number| harness.done(register(number)));
    harness.refused(register(cluster_limits::AGENTS), "agents");
    harness.done(EntryCommand::RegisterAgent {
        agent: AgentId("a3".to_owned()),
        instance: AgentInstance(2),
        address: "host:1".to_owned(),
        store: StoreId::NONE,
        traits: AgentProfile::default(),
    });
    harness.done(EntryCommand::ExpireAgent { agent: AgentId("a4".to_owned()), instance: AgentInstance(1) });
    harness.done(register(cluster_limits::AGENTS));
}

#[test]
fn protocols_are_limited_in_number_and_size() {
    let mut harness = Harness::new();
    let named = |number: usize| {
        EntryCommand::Legacy(LegacyCommand::RegisterProtocol {
            image: Image { name: format!("P{number}"), ..endless() },
        })
    };
    (0..limits::PROTOCOLS).for_each(|number| harness.done(named(number)));
    harness.done(named(3));
    harness.refused(named(limits::PROTOCOLS), "protocols");

    let roles: String = (0..=cluster_limits::ROLES).map(|number| format!("R{number}:\n")).collect();
    harness.refused(
        EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: image("Wide", roles.trim_end()) }),
        "roles of a protocol",
    );
    let mut long = endless();
    long.machines[0].states[0].name = "x".repeat(cluster_limits::IMAGE_BYTES);
    harness.refused(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: long }), "bytes of a protocol");
}

#[test]
fn cached_replies_are_evicted_by_count_and_by_age() {
    let mut harness = Harness::new();
    let request = |number: usize| {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&(number as u64).to_be_bytes());
        Some(RequestId(bytes))
    };
    let refused = EntryReply::Rejected(Rejection::UnknownSession(session(0)));
    for number in 0..=cluster_limits::REQUESTS {
        assert_eq!(harness.apply(cancel(0), request(number)), refused);
    }
    harness.done(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: endless() }));
    harness.done(start(0));
    // The newest request still gets its cached reply; the oldest is treated as new.
    assert_eq!(harness.apply(cancel(0), request(cluster_limits::REQUESTS)), refused);
    assert_eq!(harness.apply(cancel(0), request(0)), EntryReply::Done);
    harness.time = cluster_limits::REQUEST_TTL_MS - 1;
    assert_eq!(harness.apply(cancel(0), request(cluster_limits::REQUESTS)), refused);
    harness.time = cluster_limits::REQUEST_TTL_MS;
    assert_eq!(harness.apply(cancel(0), request(cluster_limits::REQUESTS)), EntryReply::Done);
}

/// Agents pause a role before it reaches the limit, and a report beyond it is rejected.
#[test]
fn a_history_beyond_the_event_limit_is_rejected() {
    let mut harness = Harness::new();
    harness.done(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: endless() }));
    harness.done(start(0));
    acknowledge_all(&mut harness);
    harness.done(failure(1, history(limits::HISTORY)));
    acknowledge_all(&mut harness);
    let refused =
        Rejection::Limit { what: "events of a role since the stable line".into(), limit: limits::HISTORY as u64 };
    assert_eq!(harness.apply(failure(2, history(limits::HISTORY + 1)), None), EntryReply::Rejected(refused));
    assert_eq!(harness.machine.state().deployments.session(&session(0)).expect("the session").phase, Phase::Running);
}

/// Each crash at a later position adds a floor that no later one replaces, plus recovery records and events.
#[test]
fn floors_are_kept_while_old_records_are_evicted() {
    const CRASHES: usize = 1_100;
    let mut harness = Harness::new();
    harness.done(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: endless() }));
    harness.done(start(0));
    acknowledge_all(&mut harness);
    for crash in 1..=CRASHES {
        harness.time += 10;
        harness.done(failure(crash as u64, history(crash)));
        acknowledge_all(&mut harness);
        let session = harness.machine.state().deployments.session(&session(0)).expect("the session");
        assert_eq!(session.phase, Phase::Running);
        assert_eq!(session.recoveries().count(), limits::RECOVERIES.min(crash + 1));
        assert!(session.events.len() <= limits::EVENTS);
    }
    let last = harness
        .machine
        .state()
        .deployments
        .session(&session(0))
        .expect("the session")
        .events
        .back()
        .expect("events")
        .sequence;
    assert_eq!(last, 2 + 4 * CRASHES as u64);
}

/// A running session of two roles in checkpoint mode.
fn savers() -> Harness {
    let mut harness = Harness::new();
    harness.done(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: endless() }));
    harness.done(start_in(0, Mode::Checkpoint));
    acknowledge_all(&mut harness);
    harness
}

fn save(role: u16, position: u64) -> EntryCommand {
    EntryCommand::Legacy(LegacyCommand::Report(AgentReport::StoreCheckpoint {
        session: session(0),
        generation: Generation::UNNAMED,
        role: RoleId(role),
        incarnation: Incarnation(1),
        after: position - 1,
        steps: vec![0],
        raised: Some(Vec::new()),
        data: b"null".to_vec().into(),
    }))
}

fn saved(harness: &Harness, role: usize) -> Vec<u64> {
    harness.machine.state().deployments.session(&session(0)).expect("the session").roles[role]
        .progress
        .checkpoints()
        .map(|(at, _)| at)
        .collect()
}

/// While the stable line is stuck, old checkpoints are thinned out so that all roles keep those at the same borders.
#[test]
fn all_roles_keep_the_same_old_checkpoints() {
    let mut harness = savers();
    // B has no checkpoint that is consistent with A's, so the stable line cannot advance.
    let last = limits::CHECKPOINTS as u64 + 1;
    (1..=last).for_each(|position| harness.done(save(0, position)));
    let expected: Vec<u64> = (1..=last).filter(|position| position % 4 == 0 || *position == last).collect();
    assert_eq!(saved(&harness, 0), expected);
}

/// Any failure may roll a role back to the stable line, so its checkpoint there must be kept.
#[test]
fn the_checkpoint_on_the_stable_line_is_never_thinned_out() {
    let mut harness = savers();
    harness.done(save(0, 1));
    harness.done(save(1, 1));
    assert_eq!((saved(&harness, 0), saved(&harness, 1)), (vec![1], vec![1]), "the line has risen");
    (2..=10 * limits::CHECKPOINTS as u64).for_each(|position| harness.done(save(0, position)));
    assert_eq!(saved(&harness, 0)[0], 1);
}
