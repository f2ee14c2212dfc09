//! A session's secret arrives in its start entry, is sent to its agents, and is never displayed.

use std::collections::BTreeMap;

use rekindle_legacy::Command as LegacyCommand;
use rekindle_legacy::directive::{DirectiveChange, Goal, Order};
use rekindle_legacy::spec::{Placement, ProcessSpec, RestartBudget, RoleSpec, Rules, SessionSpec, Sizes, Strategy};
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, AgentInstance, SessionId, SessionSecret, StoreId};
use rekindle_model::import::image::protocol_id;
use rekindle_model::reply::EntryReply;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_protocol::recovery::table::{Policy, recovery_table};
use rekindle_state::entry::EntryCommand;

use crate::fixture::Fixture;
use crate::legacy::images::image;

const TWO_ROLE_PROTOCOL: &str = "A: B!m\nB: A?m";

fn start(secret: Option<SessionSecret>) -> EntryCommand {
    let image = image("P", TWO_ROLE_PROTOCOL);
    let role = RoleSpec {
        mode: Mode::Restart,
        command: vec!["worker".to_owned()],
        environment: BTreeMap::new(),
        agent: None,
        stall_timeout_ms: None,
        fresh_at_borders: false,
        process: ProcessSpec::default(),
    };
    let spec = SessionSpec {
        retention: Retention::Retained,
        roles: vec![role.clone(), role],
        budget: RestartBudget { max_restarts: 1, window_ms: 1, widen: false, backoff: None },
        folder: "/srv".to_owned(),
        lost_after_ms: 10_000,
        sizes: Sizes::default(),
        rules: Rules::default(),
        strategy: Strategy::default(),
        placement: Placement::default(),
        max_rollback: None,
        checkpoint_every: 1,
    };
    let table = recovery_table(&image, &Policy { retention: Retention::Retained, modes: vec![Mode::Restart; 2] });
    let (session, protocol) = (SessionId("s1".to_owned()), protocol_id(&image));
    EntryCommand::Legacy(LegacyCommand::StartSession {
        session,
        protocol,
        spec,
        table,
        generation: None,
        secret,
        from: Vec::new(),
    })
}

/// The secrets in an agent's outstanding restore directives.
fn handed(fixture: &Fixture, agent: &AgentId) -> Vec<Option<SessionSecret>> {
    let secret = |order: Order| match order.goal {
        Goal::Restore(restore) => Some(restore.secret),
        Goal::Freeze { .. } | Goal::Run | Goal::End => None,
    };
    fixture.machine.legacy().outstanding(agent).filter_map(secret).collect()
}

#[test]
fn a_sessions_secret_reaches_its_agents_and_is_never_displayed() {
    let (first, second) = (Some(SessionSecret::new([0xa5; 32])), Some(SessionSecret::new([0x5a; 32])));
    let mut fixture = Fixture::default();
    fixture.apply(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: image("P", TWO_ROLE_PROTOCOL) }));
    let (agent, instance, address) = (AgentId("a1".to_owned()), AgentInstance(1), "h:1".to_owned());
    fixture.apply(EntryCommand::RegisterAgent {
        agent: agent.clone(),
        instance,
        address,
        store: StoreId::NONE,
        traits: AgentProfile::default(),
    });
    let launched = fixture.apply(start(first));
    let session = SessionId("s1".to_owned());
    assert_eq!(launched.replayed.directives, [DirectiveChange { agent: agent.clone(), session }]);
    assert_eq!(handed(&fixture, &agent), [first]);

    // A repeated start carries a different secret, which is ignored.
    assert_eq!(fixture.apply(start(second)).reply, EntryReply::AlreadyRunning);
    assert_eq!(handed(&fixture, &agent), [first]);

    let orders: Vec<Order> = fixture.machine.legacy().outstanding(&agent).collect();
    let shown = format!("{:?} {:?} {orders:?}", fixture.machine, fixture.log);
    assert!(shown.contains("SessionSecret(not shown)"));
    for bytes in ["165, 165", "a5a5", "90, 90", "5a5a"] {
        assert!(!shown.contains(bytes), "bytes of a secret are shown: {bytes}");
    }

    // After a restore into a new cluster, the old cluster's agents are not trusted.
    fixture.restore_into_new_cluster(2);
    let (instance, address, traits) = (AgentInstance(2), "h:2".to_owned(), AgentProfile::default());
    let register =
        EntryCommand::RegisterAgent { agent: agent.clone(), instance, address, store: StoreId::NONE, traits };
    fixture.apply(register);
    let secrets = handed(&fixture, &agent);
    assert!(secrets.len() == 1 && secrets[0].is_some() && secrets[0] != first, "{secrets:?}");
}
