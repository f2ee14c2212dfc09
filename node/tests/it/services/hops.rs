//! Follows one request from a client to a follower, on to the leader, and to an agent. The last hop, to the worker, is
//! tested in `cli/tests/it/deployment/effects.rs`.

use std::time::Duration;

use rekindle_net::relaying::disable_relay;
use rekindle_proto::status::{Verdict, verdict};
use rekindle_proto::v1;
use rekindle_proto::v1::cluster_client::ClusterClient;
use rekindle_statemachine::effect::Goal;
use rekindle_statemachine::spec::DEADLINE_VARIABLE;
use tonic::Request;

use crate::network::relays::{channel, follower};
use crate::support::harness::{Cluster, ping, session, wait_until};
use crate::support::stand_in::{Agent, long_leases};

#[tokio::test]
async fn a_request_keeps_its_deadline_and_its_id_at_each_hop() {
    let cluster = Cluster::start(3, long_leases);
    let (mut agent, _) = Agent::attach(&cluster, 1).await;
    let follower = follower(&cluster).await;
    let mut node = ClusterClient::new(channel(&cluster, follower).await);

    // The deadline reaches the agent that does the work.
    let protocol = cluster.client().register_protocol(ping("Ping")).await.expect("registered");
    let mut request = session("s", &protocol);
    for role in request.spec.iter_mut().flat_map(|spec| &mut spec.roles) {
        role.environment.insert(DEADLINE_VARIABLE.into(), "1766522400000".into());
    }
    node.start_session(v1::StartSessionRequest { request_id: vec![7; 16], ..request }).await.expect("started");
    let Goal::Restore(launch) = agent.order().await.goal else { panic!("no launch") };
    assert!(launch.spec.roles.iter().all(|role| role.wanted_by_ms() == Some(1_766_522_400_000)), "{launch:?}");

    // An unresponsive agent does not use up the client's deadline.
    let most = Duration::from_secs(2);
    let session = wait_until("an answer in time", async || {
        let mut question = Request::new(v1::GetSessionRequest { session: "s".into(), ..Default::default() });
        question.set_timeout(most);
        tokio::select! {
            // A busy machine may need longer for a hop.
            answer = node.get_session(question) => answer.ok().map(tonic::Response::into_inner),
            () = async { assert_eq!(agent.asked().await.session, "s"); std::future::pending().await } => unreachable!(),
        }
    })
    .await;
    assert!(session.roles[0].waiting.contains("does not answer"), "{session:?}");

    // A retried request, as after a lost reply, is executed once.
    let cancel = v1::CancelSessionRequest { request_id: vec![9; 16], session: "s".into(), ..Default::default() };
    node.cancel_session(cancel.clone()).await.expect("cancelled");
    node.cancel_session(cancel).await.expect("the same answer");
    assert_eq!(agent.order().await.goal, Goal::End);
    let request = v1::DeleteSessionRequest { request_id: vec![8; 16], session: "s".into(), ..Default::default() };
    node.delete_session(request.clone()).await.expect("deleted");
    node.delete_session(request).await.expect("the same answer, though there is no such session any more");

    // A rejection says when to retry.
    let mut itself = Request::new(v1::ListSessionsRequest::default());
    disable_relay(&mut itself);
    let refused = node.list_sessions(itself).await.expect_err("it does not lead");
    match verdict(&refused) {
        Verdict::NotLeader { endpoint: Some(_), retry_after } => assert!(!retry_after.is_zero()),
        other => panic!("{other:?}"),
    }
}
