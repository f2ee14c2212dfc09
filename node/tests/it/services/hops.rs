//! Follows one request from a client to a follower, on to the leader, and to an agent.

use rekindle_net::relaying::disable_relay;
use rekindle_proto::status::{Verdict, verdict};
use rekindle_proto::v1;
use rekindle_proto::v1::applications_client::ApplicationsClient;
use tonic::Request;

use crate::network::relays::{channel, follower};
use crate::support::harness::Cluster;
use crate::support::sessions::{control_request, ping, session};
use crate::support::stand_in::{Agent, Hosting, long_leases};

const TIMEOUT_MS: u64 = 3_600_000;

#[tokio::test]
async fn a_request_keeps_its_deadline_and_its_id_at_each_hop() {
    let cluster = Cluster::start(3, long_leases);
    let _agent = Agent::attach(&cluster, 1).await;
    cluster.client().deploy(ping()).await.expect("deployed");
    let follower = follower(&cluster).await;
    let mut node = ApplicationsClient::new(channel(&cluster, follower).await);

    // The deadline reaches the agent that does the work.
    node.start(v1::AppStartRequest { timeout_ms: TIMEOUT_MS, ..session("s") }).await.expect("started");
    let assignment = Hosting::open(&cluster, 1).await.assignment().await;
    let left = assignment.deadline.expect("a deadline").0 - assignment.started.0;
    assert!((TIMEOUT_MS / 2..=TIMEOUT_MS).contains(&left), "it counts from the request: {left}");

    // A retried request, as after a lost reply, is executed once.
    for (id, action) in [(8, v1::AppAction::Terminate), (9, v1::AppAction::Delete)] {
        let request = v1::AppControlRequest { request_id: vec![id; 16], ..control_request("s", action) };
        node.control(request.clone()).await.expect("done");
        node.control(request).await.expect("the same answer");
    }

    // A rejection says when to retry.
    let mut itself = Request::new(v1::ListAppsRequest {});
    disable_relay(&mut itself);
    let refused = node.list_apps(itself).await.expect_err("it does not lead");
    match verdict(&refused) {
        Verdict::NotLeader { endpoint: Some(_), retry_after } => assert!(!retry_after.is_zero()),
        other => panic!("{other:?}"),
    }
}
