//! The stream between an agent and the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use rekindle_net::relaying::disable_relay;
use rekindle_node::NodeConfig;
use rekindle_proto::v1::agent_message::Kind as Say;
use rekindle_proto::v1::agents_client::AgentsClient;
use rekindle_proto::v1::node_message::Kind as Heard;
use rekindle_proto::v1::session_event::Kind as Event;
use rekindle_proto::{payload, v1};
use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_rpc::find_leader;
use rekindle_statemachine::command::{AgentReport, Command, FailureCause};
use rekindle_statemachine::effect::{Goal, Order};
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use rekindle_statemachine::limits;
use tonic::Request;

use crate::support::harness::{Cluster, TEST_TIMEOUT, ping, session, wait_until};
use crate::support::stand_in::{Agent, long_leases, speaker, west};

/// The leader's last log index.
async fn log_end(cluster: &Cluster) -> u64 {
    let leader = cluster.leader().await;
    let status = cluster.client_of(leader).get_status(v1::GetStatusRequest::default()).await.expect("a status");
    status.last_log_index
}

pub(crate) async fn start_session(cluster: &Cluster) {
    let client = cluster.client();
    let protocol = client.register_protocol(ping("Ping")).await.expect("registered");
    client.start_session(session("s", &protocol)).await.expect("started");
}

/// Acknowledges a launch of both roles.
async fn acknowledge(agent: &mut Agent, order: &Order) {
    let Goal::Restore(restore) = &order.goal else { panic!("{order:?}") };
    assert_eq!(restore.roles.len(), 2);
    for (role, ordered) in (0u16..).zip(&restore.roles) {
        let command = Command::Report(AgentReport::AcknowledgeRestore {
            session: order.session.clone(),
            generation: order.generation,
            role: RoleId(role),
            incarnation: ordered.incarnation,
            recovery: restore.recovery,
            revision: Some(order.revision),
        });
        agent.report(u8::try_from(role).expect("small"), &command).await;
    }
}

fn short_leases(config: NodeConfig) -> NodeConfig {
    NodeConfig { lease_ttl: Duration::from_millis(300), ..config }
}

#[tokio::test]
async fn an_agent_receives_directives_and_sends_reports() {
    let cluster = Cluster::start(3, long_leases);
    let (mut agent, granted) = Agent::attach(&cluster, 1).await;
    assert_eq!((granted.number, granted.ttl_ms, granted.outstanding), (0, 3_600_000, 0));
    start_session(&cluster).await;
    let launch = agent.order().await;
    assert_eq!(launch.session, SessionId("s".into()));
    let Goal::Restore(restore) = &launch.goal else { panic!("{launch:?}") };
    assert!(restore.secret.is_some(), "its agents know each other by nothing");
    acknowledge(&mut agent, &launch).await;
    // Expect two replies and the directive that says the session is running.
    let (mut replies, mut running) = (Vec::new(), None);
    while replies.len() < 2 || running.is_none() {
        match agent.hear().await.expect("no error") {
            Some(Heard::Reply(reply)) => replies.push(reply.request_id),
            Some(Heard::Order(order)) => running = Some(payload::decode_order(&order).expect("an order")),
            other => panic!("{other:?}"),
        }
    }
    replies.sort();
    assert_eq!(replies, [vec![0; 16], vec![1; 16]]);
    assert_eq!(running.expect("an order").goal, Goal::Run);
    agent.say(Say::Renew(v1::Renew { number: 7, ..v1::Renew::default() })).await;
    assert_eq!(agent.granted().await.number, 7);
}

#[tokio::test]
async fn a_new_leader_resends_every_directive() {
    let mut cluster = Cluster::start(3, long_leases);
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    start_session(&cluster).await;
    let launch = agent.order().await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    while let Ok(Some(_)) = agent.hear().await {}
    let (mut agent, granted) = Agent::attach(&cluster, 1).await;
    assert_eq!(granted.outstanding, 1);
    assert_eq!(agent.order().await, launch, "the same order");
}

#[tokio::test]
async fn an_agent_that_is_silent_loses_its_lease() {
    let cluster = Cluster::start(3, short_leases);
    // Start the session first, so that its directive exists when the short lease is granted.
    start_session(&cluster).await;
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    agent.order().await;
    loop {
        match agent.hear().await.expect("no error") {
            Some(Heard::Dismissed(_)) => break,
            Some(Heard::Order(_)) => {}
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(agent.hear().await.expect("no error"), None, "and the stream ends");
    let status = cluster.client().get_status(v1::GetStatusRequest::default()).await.expect("a status");
    assert!(status.agents.is_empty(), "{status:?}");
    let mut events = Box::pin(cluster.client().watch_session("s", 0));
    loop {
        match events.next().await.expect("an event").expect("no error").kind {
            Some(Event::RoleFailed(failed)) => {
                assert_eq!(failed.failed.expect("who").cause, "its agent is gone");
                break;
            }
            Some(_) => {}
            None => panic!("an event without a kind"),
        }
    }
}

#[tokio::test]
async fn a_newer_agent_instance_supersedes_the_older() {
    let cluster = Cluster::start(3, long_leases);
    let (mut older, _) = Agent::attach(&cluster, 1).await;
    let (_newer, _) = Agent::attach(&cluster, 2).await;
    older.is_superseded_by(2).await;
}

/// The agent has more sessions than one entry processes.
#[tokio::test]
async fn a_newer_instance_of_a_busy_agent_takes_over_its_lease_and_sessions() {
    const SESSIONS: usize = limits::SESSIONS_AT_ONCE * 2 + 1;
    let cluster = Cluster::start(1, long_leases);
    let (mut older, _) = Agent::attach(&cluster, 1).await;
    let client = cluster.client();
    let protocol = client.register_protocol(ping("Ping")).await.expect("registered");
    for number in 0..SESSIONS {
        client.start_session(session(&format!("s{number}"), &protocol)).await.expect("started");
        older.order().await;
    }
    let (mut newer, granted) = Agent::attach(&cluster, 2).await;
    older.is_superseded_by(2).await;
    let mut given = BTreeSet::new();
    // Some directives exist when it attaches; the rest follow from later entries.
    assert!(granted.outstanding as usize <= SESSIONS);
    while given.len() < SESSIONS {
        given.insert(newer.order().await.session);
    }
}

#[tokio::test]
async fn taking_over_a_lease_requires_the_holders_data_directory() {
    let cluster = Cluster::start(1, |config| config);
    let (mut holder, _) = Agent::attach(&cluster, 1).await;
    let end = log_end(&cluster).await;
    let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
    // Try with a new instance id and with the holder's own.
    for (instance, token) in [(2, Vec::new()), (2, b"another folder".to_vec()), (1, b"another folder".to_vec())] {
        let hello = v1::Hello { token, ..west(instance) };
        let refused = Agent::greet(leader.channel.clone(), hello).await.err().expect("a refusal");
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        assert!(refused.message().contains("another agent named `west` holds a lease"), "{refused}");
    }
    assert_eq!(log_end(&cluster).await, end, "nothing is stored");
    holder.say(Say::Renew(v1::Renew { number: 1, ..v1::Renew::default() })).await;
    assert_eq!(holder.granted().await.number, 1, "the holder has noticed nothing");
    // The name is free when the lease has ended.
    drop(holder);
    wait_until("the lease to end", async || {
        let hello = v1::Hello { token: b"another folder".to_vec(), ..west(2) };
        let mut next = Agent::greet(leader.channel.clone(), hello).await.ok()?;
        Some(next.granted().await)
    })
    .await;
}

#[tokio::test]
async fn a_new_leader_also_authenticates_the_lease_holder() {
    let mut cluster = Cluster::start(3, long_leases);
    let holder = || v1::Hello { store: 7, ..west(1) };
    let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
    Agent::greet(leader.channel, holder()).await.expect("a stream").granted().await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
    // A dismissed agent knows its successor's instance and address, so those prove nothing.
    for (instance, token) in [(1, b"another folder".to_vec()), (2, b"another folder".to_vec()), (1, Vec::new())] {
        let hello = v1::Hello { instance, token, ..holder() };
        let refused = Agent::greet(leader.channel.clone(), hello).await.err().expect("a refusal");
        assert!(refused.message().contains("another agent named `west` holds a lease"), "{refused}");
    }
    let mut again = Agent::greet(leader.channel.clone(), holder()).await.expect("a stream");
    assert_eq!(again.granted().await.number, 0);
    // Another process with the same data directory.
    let next = v1::Hello { instance: 2, address: west(2).address, ..holder() };
    assert_eq!(Agent::greet(leader.channel, next).await.expect("a stream").granted().await.number, 0);
}

#[tokio::test]
async fn a_superseded_process_cannot_take_its_name_back() {
    let cluster = Cluster::start(1, long_leases);
    drop(Agent::attach(&cluster, 1).await);
    let (_newer, _) = Agent::attach(&cluster, 2).await;
    let end = log_end(&cluster).await;
    let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
    // Try both its old instance and a new one.
    for instance in [1, 3] {
        let hello = v1::Hello { held_instance: 1, ..west(instance) };
        let mut older = Agent::greet(leader.channel.clone(), hello).await.expect("a stream");
        older.is_superseded_by(2).await;
    }
    assert_eq!(log_end(&cluster).await, end);
    // A process may supersede its own previous instance.
    let hello = v1::Hello { held_instance: 2, ..west(4) };
    let mut again = Agent::greet(leader.channel, hello).await.expect("a stream");
    assert_eq!(again.granted().await.number, 0);
}

#[tokio::test]
async fn a_rejected_agent_adds_nothing_to_the_log() {
    let cluster = Cluster::start(1, |config| config);
    let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
    let end = log_end(&cluster).await;
    let (nameless, nowhere) =
        (v1::Hello { agent: "a b".into(), ..west(1) }, v1::Hello { address: "zzz".into(), ..west(1) });
    for hello in [nameless, nowhere] {
        let refused = Agent::greet(leader.channel.clone(), hello).await.err().expect("a refusal");
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
    }
    assert_eq!(log_end(&cluster).await, end);
}

#[tokio::test]
async fn an_agent_belongs_to_one_cluster() {
    let cluster = Cluster::start(1, long_leases);
    let (_agent, granted) = Agent::attach(&cluster, 1).await;
    assert_eq!(granted.cluster.len(), 16);
    let (leader, end) =
        (find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader"), log_end(&cluster).await);
    let east = |cluster| v1::Hello { agent: "east".into(), cluster, ..west(2) };
    let refused = Agent::greet(leader.channel.clone(), east(vec![7; 16])).await.err().expect("a refusal");
    assert!(refused.message().contains("belongs to cluster 0707"), "{refused}");
    assert_eq!(log_end(&cluster).await, end);
    Agent::greet(leader.channel, east(granted.cluster)).await.expect("its own").granted().await;
}

#[tokio::test]
async fn lease_renewals_do_not_grow_the_log() {
    let cluster = Cluster::start(1, long_leases);
    let (mut west, _) = Agent::attach(&cluster, 1).await;
    let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
    let east = v1::Hello { agent: "east".into(), instance: 1, address: "127.0.0.1:8".into(), ..speaker() };
    let mut east = Agent::greet(leader.channel, east).await.expect("a stream");
    east.granted().await;
    let end = log_end(&cluster).await;
    for number in 1..=50 {
        for agent in [&mut west, &mut east] {
            agent.say(Say::Renew(v1::Renew { number, ..v1::Renew::default() })).await;
            assert_eq!(agent.granted().await.number, number);
        }
    }
    assert_eq!(log_end(&cluster).await, end);
}

#[tokio::test]
async fn agents_may_only_report() {
    let cluster = Cluster::start(3, long_leases);
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    agent.report(1, &Command::CancelSession { session: SessionId("s".into()), generation: Generation(1) }).await;
    let error = agent.hear().await.expect_err("not an agent's business");
    assert_eq!(error.code(), tonic::Code::InvalidArgument);
    assert_eq!(error.message(), "an agent may only report about its roles");
}

/// The next directive that satisfies `wanted`.
async fn order_with(agent: &mut Agent, wanted: impl Fn(&Order) -> bool) -> Order {
    loop {
        if let Some(Heard::Order(order)) = agent.hear().await.expect("no error") {
            let order = payload::decode_order(&order).expect("an order");
            if wanted(&order) {
                return order;
            }
        }
    }
}

/// An agent that holds its lease but never acts on its directives only loses its roles to other agents. Its lease stops
/// being renewed only if it also fails to release them.
#[tokio::test]
async fn an_agent_that_never_answers_loses_its_roles_and_then_its_lease() {
    let impatient = |config| NodeConfig {
        restore_timeout: Duration::from_millis(300),
        position_timeout: Duration::from_millis(300),
        lease_ttl: Duration::from_hours(1),
        ..config
    };
    let cluster = Cluster::start(1, impatient);
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    start_session(&cluster).await;
    agent.order().await;
    let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
    let hello = v1::Hello { agent: "east".into(), instance: 1, address: "127.0.0.1:8".into(), ..speaker() };
    let mut east = Agent::greet(leader.channel, hello).await.expect("a stream");
    let is_in_the_east = |order: &Order| order.places.iter().all(|place| place.agent.0 == "east");
    let order = order_with(&mut east, is_in_the_east).await;
    agent.say(Say::Renew(v1::Renew { number: 1, ..v1::Renew::default() })).await;
    while !matches!(agent.hear().await, Ok(Some(Heard::Granted(_)))) {}
    // The other agent does not have the role's messages, so recovery needs this agent's acknowledgement.
    let failure = Command::Report(AgentReport::ReportFailure {
        session: order.session,
        generation: order.generation,
        role: RoleId(0),
        incarnation: Incarnation(2),
        kind: FailureKind::Supervisor,
        cause: FailureCause::SupervisorLost,
        history: History::default(),
        age_ms: 0,
        stderr_tail: String::new(),
    });
    east.report(1, &failure).await;
    while !matches!(agent.hear().await.expect("no error"), Some(Heard::Dismissed(_))) {}
    // It reattaches after killing its workers.
    let (_again, _) = Agent::attach(&cluster, 2).await;
    order_with(&mut east, is_in_the_east).await;
}

#[tokio::test]
async fn a_report_without_a_generation_is_refused() {
    let cluster = Cluster::start(1, long_leases);
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    start_session(&cluster).await;
    let launch = agent.order().await;
    let finish = Command::Report(AgentReport::FinishRole {
        session: launch.session,
        generation: Generation::UNNAMED,
        role: RoleId(0),
        incarnation: Incarnation(1),
        history: History::default(),
        fault: None,
    });
    agent.report(1, &finish).await;
    assert_eq!(agent.hear().await.expect_err("refused").message(), "a report names no generation");
}

/// A report that the first role of a launch has finished.
fn finish(launch: &Order) -> Command {
    let Goal::Restore(restore) = &launch.goal else { panic!("{launch:?}") };
    Command::Report(AgentReport::FinishRole {
        session: launch.session.clone(),
        generation: launch.generation,
        role: RoleId(0),
        incarnation: restore.roles[0].incarnation,
        history: History::default(),
        fault: None,
    })
}

#[tokio::test]
async fn a_lost_reply_is_repeated() {
    let cluster = Cluster::start(3, long_leases);
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    start_session(&cluster).await;
    let finish = finish(&agent.order().await);
    agent.report(5, &finish).await;
    let first = agent.reply().await;
    agent.report(5, &finish).await;
    assert_eq!(agent.reply().await, first);
}

#[tokio::test]
async fn a_follower_redirects_agents_to_the_leader() {
    let cluster = Cluster::start(3, |config| config);
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.endpoint(follower)));
    let channel = endpoint.expect("an endpoint").connect().await.expect("connected");
    let refused = wait_until("the follower to know the leader", async || {
        let hello = v1::AgentMessage { kind: Some(Say::Hello(west(1))) };
        let mut request = Request::new(stream::iter([hello]));
        // Otherwise the follower would relay the stream.
        disable_relay(&mut request);
        let status = AgentsClient::new(channel.clone()).attach(request).await.expect_err("it does not lead");
        match rekindle_proto::status::verdict(&status) {
            rekindle_proto::status::Verdict::NotLeader { endpoint: Some(endpoint), .. } => Some(endpoint),
            _ => None,
        }
    })
    .await;
    assert_eq!(refused, cluster.endpoint(leader));
}

#[tokio::test]
async fn a_cluster_of_one_grants_leases() {
    let cluster = Cluster::start(1, |config| config);
    let (mut agent, granted) = Agent::attach(&cluster, 1).await;
    assert_eq!(granted.ttl_ms, 3000);
    agent.say(Say::Renew(v1::Renew { number: 1, ..v1::Renew::default() })).await;
    assert_eq!(agent.granted().await.number, 1);
}

#[tokio::test]
async fn agents_are_asked_for_worker_logs_until_the_session_is_deleted() {
    let cluster = Cluster::start(1, long_leases);
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    start_session(&cluster).await;
    let launch = agent.order().await;
    let (client, generation) = (cluster.client(), launch.generation.0);

    let list = v1::ListLogsRequest { session: "s".into(), generation: 0, everywhere: true };
    let known = v1::ProcessLog { role: 1, incarnation: 1, first: 1, next: 3, over: false, lines: Vec::new() };
    let (listed, asked) = tokio::join!(client.list_logs(list.clone()), agent.tells(vec![known.clone()]));
    assert_eq!((asked.session.as_str(), asked.generation, asked.from), ("s", generation, Vec::new()));
    let listed = listed.expect("the agent answered");
    assert_eq!(listed.generation, generation);
    let hosts: Vec<_> = listed.roles.iter().map(|role| (role.name.as_str(), role.agent.as_str())).collect();
    assert_eq!(hosts, [("A", "west"), ("B", "west")]);
    assert_eq!(listed.agents, [v1::AgentLogs { agent: "west".into(), silent: false, processes: vec![known.clone()] }]);

    let from = vec![v1::LogPlace { role: 1, incarnation: 1, line: 2 }];
    let read =
        |agent: &str| v1::ReadLogsRequest { session: "s".into(), generation, agent: agent.into(), from: from.clone() };
    let line = v1::LogLine { number: 2, at_ms: 7, text: "words".into() };
    let piece = v1::ProcessLog { lines: vec![line], ..known };
    let (answer, asked) = tokio::join!(client.read_logs(read("west")), agent.tells(vec![piece.clone()]));
    assert_eq!((answer.expect("the agent answered").processes, asked.from), (vec![piece], from.clone()));
    assert!(client.read_logs(read("nobody")).await.expect("an answer").silent);

    let kept = |generation| v1::KeptSession { session: "s".into(), generation };
    let renew = |number| {
        // The agent also lists a session that this node has not applied yet.
        let kept = vec![kept(generation), kept(1 << 40)];
        Say::Renew(v1::Renew { number, kept, ..v1::Renew::default() })
    };
    agent.say(renew(1)).await;
    assert_eq!(agent.granted().await.forgotten, []);
    let cancel = v1::CancelSessionRequest { session: "s".into(), ..Default::default() };
    client.cancel_session(cancel).await.expect("cancelled");
    agent.order().await;
    client
        .delete_session(v1::DeleteSessionRequest { session: "s".into(), ..Default::default() })
        .await
        .expect("deleted");
    agent.say(renew(2)).await;
    assert_eq!(agent.granted().await.forgotten, [kept(generation)]);
    assert!(client.list_logs(list).await.is_err());
}
