//! Measures the state size and restore time for many sessions with many roles. Slow, and meant to be run by hand:
//! `cargo test -p rekindle-statemachine --test it -- --ignored --nocapture scale`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Instant;

use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_protocol::recovery::table::{Policy, recovery_table};
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::command::{Command, Reply};
use rekindle_statemachine::ids::{AgentId, AgentInstance, SessionId, SessionSecret, StoreId};
use rekindle_statemachine::protocols::protocol_id;
use rekindle_statemachine::spec::{
    Placement, ProcessSpec, RestartBudget, RoleSpec, Rules, SessionSpec, Sizes, Strategy,
};
use rekindle_statemachine::traits::AgentProfile;

use crate::deployment::images::image;
use crate::fixture::Fixture;

const SESSIONS: usize = 10_000;
const ROLES: usize = 100;

#[test]
#[ignore = "a measurement; run with --ignored --nocapture"]
#[allow(clippy::print_stdout, reason = "how long it takes is what somebody looks for")]
fn ten_thousand_sessions_of_a_hundred_roles() {
    // A pipeline of roles, each forwarding to the next.
    let mut events = String::new();
    for role in 0..ROLES {
        let receive = if role == 0 { String::new() } else { format!(" R{}?m", role - 1) };
        let send = if role + 1 == ROLES { String::new() } else { format!(" R{}!m", role + 1) };
        let _ = writeln!(events, "R{role}:{receive}{send}");
    }
    let image = image("Line", &events);
    let policy = Policy { retention: Retention::Retained, modes: vec![Mode::Checkpoint; ROLES] };
    let table = recovery_table(&image, &policy);
    let role = RoleSpec {
        mode: Mode::Checkpoint,
        command: vec!["./worker".to_owned()],
        environment: BTreeMap::new(),
        agent: None,
        stall_timeout_ms: None,
        fresh_at_borders: false,
        process: ProcessSpec::default(),
    };
    let spec = SessionSpec {
        retention: Retention::Retained,
        roles: vec![role; ROLES],
        budget: RestartBudget { max_restarts: 5, window_ms: 60_000, widen: false, backoff: None },
        folder: "/srv".to_owned(),
        checkpoint_every: 1,
        lost_after_ms: 10_000,
        sizes: Sizes::default(),
        rules: Rules::default(),
        strategy: Strategy::default(),
        placement: Placement::default(),
        max_rollback: None,
    };
    let mut fixture = Fixture::default();
    let protocol = protocol_id(&image);
    fixture.apply(Command::RegisterProtocol { image });
    let agent = AgentId("a1".to_owned());
    let (instance, address) = (AgentInstance(1), "a1:1".to_owned());
    fixture.apply(Command::RegisterAgent {
        agent,
        instance,
        address,
        store: StoreId::NONE,
        traits: AgentProfile::default(),
    });
    for number in 0..SESSIONS {
        let (session, secret) = (SessionId(format!("s{number}")), Some(SessionSecret::new([7; 32])));
        let (protocol, spec, table) = (protocol.clone(), spec.clone(), table.clone());
        let start =
            Command::StartSession { session, protocol, spec, table, generation: None, secret, from: Vec::new() };
        let applied = fixture.machine.apply(
            u64::try_from(number).expect("small") + 10,
            &rekindle_statemachine::command::Entry {
                time: rekindle_statemachine::ids::EntryTime(1),
                proposer: rekindle_statemachine::ids::NodeId(1),
                request: None,
                command: start,
                lookups: None,
            },
        );
        assert_eq!(applied.reply, Reply::Done, "session {number}");
    }
    let begin = Instant::now();
    let snapshot = fixture.machine.snapshot();
    println!("{} MB in {:?}", snapshot.len() / 1_000_000, begin.elapsed());
    let begin = Instant::now();
    let back = StateMachine::restore(&snapshot).expect("it is one");
    println!("read back in {:?}", begin.elapsed());
    assert_eq!(back.sessions().count(), SESSIONS);
}
