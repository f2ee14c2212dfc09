//! Clients and agents that reach every node but the leader.
//!
//! The nodes know each other by addresses that only they can resolve, so a client cannot follow a redirect.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use rekindle_net::relaying::disable_relay;
use rekindle_node::{Connector, Environment, NodeConfig, NodeId};
use rekindle_proto::v1;
use rekindle_proto::v1::applications_client::ApplicationsClient;
use rekindle_proto::v1::cluster_client::ClusterClient;
use rekindle_rpc::{Client, ClientError};
use tokio::net::TcpStream;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};

use crate::support::harness::{Cluster, TEST_TIMEOUT, wait_until};
use crate::support::sessions::{ids, ping, write};
use crate::support::stand_in::{Agent, west};

/// A node's advertised address. Nothing listens there.
fn name(id: u64) -> String {
    format!("127.0.0.1:{id}")
}

/// Maps advertised addresses to real ones.
#[derive(Clone, Default)]
struct Names(Arc<Mutex<BTreeMap<String, String>>>);

impl Connector for Names {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.clone())
    }
}

impl Service<Uri> for Names {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let named = uri.authority().expect("an address").to_string();
        let place = self.0.lock().expect("no panic").get(&named).cloned().unwrap_or(named);
        Box::pin(async move {
            let stream = TcpStream::connect(place).await?;
            stream.set_nodelay(true)?;
            Ok(TokioIo::new(stream))
        })
    }
}
fn hidden() -> Cluster {
    let names = Names::default();
    let known = names.clone();
    let rename = |config: NodeConfig| {
        let peers = config.peers.keys().map(|id| (*id, name(id.0))).collect();
        NodeConfig { peers, ..config }
    };
    Cluster::start_in(3, rename, move |_, peers: &BTreeMap<NodeId, String>| {
        let places = peers.iter().map(|(id, place)| (name(id.0), place.clone())).collect();
        *known.0.lock().expect("no panic") = places;
        Environment { connector: Arc::new(known.clone()), ..Environment::default() }
    })
}

pub(crate) async fn channel(cluster: &Cluster, id: u64) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.endpoint(id))).expect("an endpoint");
    endpoint.connect().await.expect("connected")
}

/// A follower that knows the current leader.
pub(crate) async fn follower(cluster: &Cluster) -> u64 {
    wait_until("a follower that knows its leader", async || {
        for id in 1..=3 {
            let status = cluster.client_of(id).statuses(false).await.remove(0).1.ok()?;
            if status.leader_id != 0 && status.leader_id != id {
                return Some(id);
            }
        }
        None
    })
    .await
}

#[tokio::test]
async fn a_client_that_cannot_reach_the_leader_is_served_through_another_node() {
    let cluster = hidden();
    let follower = follower(&cluster).await;
    let client = Client::connect([cluster.endpoint(follower)]).expect("an endpoint").with_timeout(TEST_TIMEOUT);
    write(&client, "Relayed").await.expect("written");
    assert_eq!(ids(&client).await.len(), 1);
    // The leader's rejections are relayed unchanged.
    let error = client.get_app_session("nobody").await.expect_err("no such session");
    assert!(
        matches!(&error, ClientError::Refused { code: Code::NotFound, reason, .. } if reason == "UNKNOWN_SESSION"),
        "{error}"
    );
}

#[tokio::test]
async fn a_call_is_relayed_once_and_only_if_allowed() {
    let cluster = hidden();
    // The first election may not be the last.
    let (follower, mut node) = wait_until("a relayed call of a client that knows nothing", async || {
        let follower = follower(&cluster).await;
        let node = ClusterClient::new(channel(&cluster, follower).await);
        let mut apps = ApplicationsClient::new(channel(&cluster, follower).await);
        apps.deploy(ping()).await.ok().map(|_| (follower, node))
    })
    .await;
    let mut itself = Request::new(v1::ListSessionsRequest::default());
    disable_relay(&mut itself);
    let refused = node.list_sessions(itself).await.expect_err("it does not lead");
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(refused.message().contains("does not lead"), "{refused}");
    let status = node.get_status(v1::GetStatusRequest { stale: true, digest: false }).await.expect("its own answer");
    assert_eq!(status.into_inner().node_id, follower);
    let status = node.get_status(v1::GetStatusRequest::default()).await.expect("the leader's answer");
    assert_ne!(status.into_inner().node_id, follower);
}

#[tokio::test]
async fn an_agent_holds_its_lease_through_another_node() {
    let cluster = hidden();
    let follower = follower(&cluster).await;
    let mut agent = Agent::greet(channel(&cluster, follower).await, west(1)).await.expect("attached");
    let granted = agent.granted().await;
    assert_ne!(granted.node_id, follower, "the leader grants it");
    agent.say(v1::agent_message::Kind::Renew(v1::Renew { number: 1, ..v1::Renew::default() })).await;
    assert_eq!(agent.granted().await.number, 1);
}
