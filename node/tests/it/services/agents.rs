//! The stream on which an agent holds its lease.

use std::time::Duration;

use futures::stream;
use rekindle_net::relaying::disable_relay;
use rekindle_node::NodeConfig;
use rekindle_proto::v1;
use rekindle_proto::v1::agent_message::Kind as Say;
use rekindle_proto::v1::agents_client::AgentsClient;
use rekindle_proto::v1::node_message::Kind as Heard;
use rekindle_rpc::find_leader;
use tonic::Request;

use crate::support::harness::{Cluster, TEST_TIMEOUT, wait_until};
use crate::support::stand_in::{Agent, long_leases, speaker, west};

/// The leader's last log index.
async fn log_end(cluster: &Cluster) -> u64 {
    let leader = cluster.leader().await;
    let status = cluster.client_of(leader).get_status(v1::GetStatusRequest::default()).await.expect("a status");
    status.last_log_index
}

fn short_leases(config: NodeConfig) -> NodeConfig {
    NodeConfig { lease_ttl: Duration::from_millis(300), ..config }
}

#[tokio::test]
async fn an_agent_that_is_silent_loses_its_lease() {
    let cluster = Cluster::start(3, short_leases);
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    let message = agent.hear().await.expect("no error");
    assert!(matches!(message, Some(Heard::Dismissed(_))), "{message:?}");
    assert_eq!(agent.hear().await.expect("no error"), None, "and the stream ends");
    let status = cluster.client().get_status(v1::GetStatusRequest::default()).await.expect("a status");
    assert!(status.agents.is_empty(), "{status:?}");
}

#[tokio::test]
async fn a_newer_agent_instance_supersedes_the_older() {
    let cluster = Cluster::start(3, long_leases);
    let (mut older, _) = Agent::attach(&cluster, 1).await;
    let (_newer, _) = Agent::attach(&cluster, 2).await;
    older.is_superseded_by(2).await;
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
    let holder = || west(1);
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

/// An agent of 0.8.0 may still send reports about the sessions of its second engine.
#[tokio::test]
async fn a_message_of_an_unknown_kind_does_not_cost_the_lease() {
    let cluster = Cluster::start(1, long_leases);
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    agent.say.send(v1::AgentMessage { kind: None }).await.expect("the stream is open");
    agent.say(Say::Renew(v1::Renew { number: 1, ..v1::Renew::default() })).await;
    assert_eq!(agent.granted().await.number, 1);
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
