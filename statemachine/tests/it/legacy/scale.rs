//! Measures the state size and restore time for many sessions with many roles. Slow, and meant to be run by hand:
//! `cargo test -p rekindle-statemachine --test it -- --ignored --nocapture scale`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Instant;

use rekindle_legacy::Command as LegacyCommand;
use rekindle_legacy::spec::{Placement, ProcessSpec, RestartBudget, RoleSpec, Rules, SessionSpec, Sizes, Strategy};
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, AgentInstance, SessionId, SessionSecret, StoreId};
use rekindle_model::import::image::protocol_id;
use rekindle_model::reply::EntryReply;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_protocol::recovery::table::{Policy, recovery_table};
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::StateMachine;

use crate::fixture::Fixture;
use crate::legacy::images::image;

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
    fixture.apply(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image }));
    let agent = AgentId("a1".to_owned());
    let (instance, address) = (AgentInstance(1), "a1:1".to_owned());
    fixture.apply(EntryCommand::RegisterAgent {
        agent,
        instance,
        address,
        store: StoreId::NONE,
        traits: AgentProfile::default(),
    });
    for number in 0..SESSIONS {
        let (session, secret) = (SessionId(format!("s{number}")), Some(SessionSecret::new([7; 32])));
        let (protocol, spec, table) = (protocol.clone(), spec.clone(), table.clone());
        let start = EntryCommand::Legacy(LegacyCommand::StartSession {
            session,
            protocol,
            spec,
            table,
            generation: None,
            secret,
            from: Vec::new(),
        });
        let applied = fixture.machine.apply(
            u64::try_from(number).expect("small") + 10,
            &rekindle_state::entry::Entry {
                time: rekindle_model::ids::EntryTime(1),
                proposer: rekindle_model::ids::NodeId(1),
                request: None,
                command: start,
                lookups: None,
            },
        );
        assert_eq!(applied.reply, EntryReply::Done, "session {number}");
    }
    let begin = Instant::now();
    let snapshot = fixture.machine.state().snapshot();
    println!("{} MB in {:?}", snapshot.len() / 1_000_000, begin.elapsed());
    let begin = Instant::now();
    let back = StateMachine::restore(&snapshot).expect("it is one");
    println!("read back in {:?}", begin.elapsed());
    assert_eq!(back.state().deployments.sessions().count(), SESSIONS);
}
