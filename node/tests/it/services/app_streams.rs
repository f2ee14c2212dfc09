//! The stream on which an agent gets the directives of applications.

use futures::{StreamExt, stream};
use rekindle_proto::batches;
use rekindle_proto::v1::BatchPiece;
use rekindle_proto::v1::app_hosts_client::AppHostsClient;
use rekindle_statemachine::apps::command::Host;
use rekindle_statemachine::apps::directive::ToLeader;
use rekindle_statemachine::ids::{AgentId, AgentInstance};
use tokio::time::timeout;
use tonic::Streaming;

use crate::support::harness::{Cluster, TEST_TIMEOUT};
use crate::support::stand_in::{Agent, long_leases};

async fn open(cluster: &Cluster) -> Streaming<BatchPiece> {
    let hello = ToLeader::Hello(Host { agent: AgentId("west".to_owned()), instance: AgentInstance(1) });
    let pieces: Vec<BatchPiece> = batches::split(&[hello]).into_iter().collect();
    let mut hosts = AppHostsClient::new(cluster.client().find_leader().await.expect("a leader").channel);
    hosts.host(stream::iter(pieces).chain(stream::pending())).await.expect("a stream").into_inner()
}

/// An attempt that the agent has abandoned can reach a new leader after the one that it uses. If the latter stayed open without directives,
/// all of the agent's sessions would stall, and so would any drain that waits for them.
#[tokio::test]
async fn a_stream_ends_when_a_delayed_one_takes_its_place() {
    let cluster = Cluster::start(1, long_leases);
    let _agent = Agent::attach(&cluster, 1).await;
    let mut used = open(&cluster).await;
    drop(open(&cluster).await);
    let end = async { while let Ok(Some(_)) = used.message().await {} };
    timeout(TEST_TIMEOUT, end).await.expect("the stream ends, so that the agent opens another");
}
