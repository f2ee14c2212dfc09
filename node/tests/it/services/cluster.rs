//! Writes, reads and watches on three nodes, with and without their leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use rekindle_proto::v1;
use rekindle_proto::v1::app_answer::Outcome;
use rekindle_proto::v1::applications_client::ApplicationsClient;
use rekindle_rpc::{ClientError, new_request_id};
use tonic::Streaming;

use crate::support::harness::{Cluster, wait_until};
use crate::support::sessions::{app, control, control_request, has_applied, ids, ping, session, write};

fn reason<T: std::fmt::Debug>(answer: Result<T, ClientError>) -> String {
    match answer {
        Err(ClientError::Refused { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn writes_survive_the_leader() {
    let mut cluster = Cluster::start(3, |config| config);
    let client = cluster.client();
    write(&client, "First").await.expect("written");
    let old = cluster.leader().await;
    cluster.kill(old);
    write(&client, "Second").await.expect("written at the next leader");
    let both = BTreeSet::from(["First".to_owned(), "Second".to_owned()]);
    assert_eq!(ids(&client).await, both, "a linearizable read sees both");
    cluster.restart(old);
    let returned = cluster.client_of(old);
    wait_until("the old leader to catch up", async || has_applied(&returned, &["First", "Second"]).await.then_some(()))
        .await;
    assert_eq!(same_digest(&cluster).await.len(), 3);
}

/// Waits until all nodes have applied the same entries, and returns their statuses.
pub(crate) async fn same_digest(cluster: &Cluster) -> Vec<v1::Status> {
    let client = cluster.client();
    wait_until("the same digest everywhere", async || {
        let statuses: Vec<v1::Status> =
            client.statuses(true).await.into_iter().filter_map(|(_, status)| status.ok()).collect();
        let first = statuses.first()?;
        let same = |status: &v1::Status| {
            let as_far = status.applied_index == first.applied_index && !status.digest.is_empty();
            assert!(!as_far || status.digest == first.digest, "digests differ at {}", first.applied_index);
            as_far
        };
        (statuses.len() == 3 && statuses.iter().all(same)).then_some(statuses.clone())
    })
    .await
}

#[tokio::test]
async fn a_cluster_recovers_after_all_nodes_are_killed() {
    let mut cluster = Cluster::start(3, |config| config);
    write(&cluster.client(), "Kept").await.expect("written");
    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.restart(id);
    }
    assert_eq!(ids(&cluster.client()).await, BTreeSet::from(["Kept".to_owned()]));
}

#[tokio::test]
async fn a_follower_redirects() {
    let cluster = Cluster::start(3, |config| config);
    let follower = cluster.follower().await;
    // This client only knows the follower, so every write finds the leader through it.
    let client = cluster.client_of(follower);
    write(&client, "Redirected").await.expect("written");
    assert_eq!(ids(&client).await, BTreeSet::from(["Redirected".to_owned()]));
}

#[tokio::test]
async fn a_repeated_request_is_answered_once() {
    let mut cluster = Cluster::start(3, |config| config);
    let client = cluster.client();
    write(&client, "once").await.expect("started");
    control(&client, "once", v1::AppAction::Terminate).await;
    let delete = control_request("once", v1::AppAction::Delete);
    let repeated = v1::AppControlRequest { request_id: new_request_id().0.to_vec(), ..delete.clone() };
    client.control_app_session(repeated.clone()).await.expect("deleted");
    client.control_app_session(repeated.clone()).await.expect("the first answer again");
    // A new leader has the cached reply too.
    cluster.kill(cluster.leader().await);
    client.control_app_session(repeated).await.expect("the first answer again");
    assert_eq!(reason(client.control_app_session(delete).await), "UNKNOWN_SESSION");
}

#[tokio::test]
async fn an_id_is_free_again_when_its_session_is_deleted() {
    let cluster = Cluster::start(1, |config| config);
    let client = cluster.client();
    client.deploy(ping()).await.expect("deployed");
    let start = async || client.start_app_session(session("nightly")).await.expect("a reply").created;
    let delete = async || client.control_app_session(control_request("nightly", v1::AppAction::Delete)).await;
    assert!(start().await);
    assert!(!start().await, "it is running");
    assert_eq!(reason(delete().await), "SESSION_LIVES");
    control(&client, "nightly", v1::AppAction::Terminate).await;
    assert!(!start().await, "a finished session keeps its id");
    delete().await.expect("deleted");
    assert_eq!(reason(delete().await), "UNKNOWN_SESSION");
    assert!(start().await);
}

#[tokio::test]
async fn rejections_are_final_and_give_a_reason() {
    let cluster = Cluster::start(3, |config| config);
    let client = cluster.client();
    let error = client.get_app_session("nobody").await.expect_err("no such session");
    assert_eq!(error.to_string(), "no session `nobody`");
    let broken = app("broken", "module Ping;\nglobal protocol Ping(role A, role B) {\n  ping() from A to Nobody;\n}\n");
    let error = client.deploy(broken).await.expect_err("does not compile");
    let ClientError::Refused { code: tonic::Code::InvalidArgument, reason, message } = error else { panic!("{error}") };
    assert_eq!(reason, "PROTOCOL");
    assert!(message.contains("Ping.scr:3"), "{message}");
    let error = client.start_app_session(session("s")).await.expect_err("no such app");
    assert!(matches!(&error, ClientError::Refused { code: tonic::Code::NotFound, .. }), "{error}");
}

#[tokio::test]
async fn without_a_majority_writes_fail_and_change_nothing() {
    let mut cluster = Cluster::start(3, |config| config);
    write(&cluster.client(), "Before").await.expect("written");
    let last = cluster.follower().await;
    let follower = cluster.client_of(last);
    wait_until("the follower to apply it", async || has_applied(&follower, &["Before"]).await.then_some(())).await;
    for id in (1..=3).filter(|id| *id != last) {
        cluster.kill(id);
    }
    let client = cluster.client().with_timeout(Duration::from_millis(600));
    let error = write(&client, "After").await.expect_err("no majority");
    // If the deadline interrupts an attempt through the follower, the client cannot know that it failed.
    let is_timeout = |last: &str| last.ends_with("Timeout expired") || last.ends_with("no answer in time");
    let was_interrupted = matches!(&error, ClientError::OutcomeUnknown { last, .. } if is_timeout(last));
    assert!(was_interrupted || matches!(error, ClientError::NoLeader { .. }), "{error}");
    assert!(has_applied(&follower, &["Before"]).await, "a stale read needs no leader");
    assert!(!has_applied(&follower, &["After"]).await);
}

#[tokio::test]
async fn a_watch_survives_the_leader() {
    let mut cluster = Cluster::start(3, |config| config);
    let client = cluster.client();
    write(&client, "watched").await.expect("started");
    let watch = client.watch_app_session("watched").await.expect("a watch");
    let mut statuses = watch.map(|session| session.expect("no error").status());
    assert_eq!(statuses.next().await, Some(v1::AppStatus::Queued));
    cluster.kill(cluster.leader().await);
    control(&client, "watched", v1::AppAction::Terminate).await;
    assert_eq!(statuses.collect::<Vec<_>>().await.last(), Some(&v1::AppStatus::Terminated));
}

#[tokio::test]
async fn watching_an_unknown_session_is_rejected() {
    let cluster = Cluster::start(3, |config| config);
    assert_eq!(reason(cluster.client().watch_app_session("nothing").await.map(drop)), "UNKNOWN_SESSION");
}

/// One message of a `Batch` stream, whose calls are numbered from 0.
pub(crate) fn starts(requests: impl IntoIterator<Item = v1::AppStartRequest>) -> v1::AppCalls {
    let call = |(start, number)| v1::AppCall { number, request: Some(v1::app_call::Request::Start(Box::new(start))) };
    v1::AppCalls { calls: requests.into_iter().zip(0..).map(call).collect(), cancelled: Vec::new() }
}

/// Reads a `Batch` stream to its end. Returns the status code of each call, by number.
pub(crate) async fn codes(answers: Streaming<v1::AppAnswers>) -> BTreeMap<u64, tonic::Code> {
    let code = |answer: v1::AppAnswer| match answer.outcome {
        Some(Outcome::Start(_)) => (answer.number, tonic::Code::Ok),
        Some(Outcome::Error(error)) => (answer.number, error.code.into()),
        other => panic!("{other:?}"),
    };
    answers.flat_map(|message| stream::iter(message.expect("no error").answers)).map(code).collect().await
}

#[tokio::test]
async fn a_stream_answers_each_call_on_its_own() {
    let cluster = Cluster::start(1, |config| config);
    let client = cluster.client();
    client.deploy(ping()).await.expect("deployed");
    let wrong = v1::AppStartRequest { app: "nothing".to_owned(), ..session("wrong") };
    let calls = starts((0..50).map(|number| session(&format!("s{number}"))).chain([wrong]));
    let mut node = ApplicationsClient::new(client.find_leader().await.expect("a leader").channel);
    let answers = node.batch(stream::iter([calls])).await.expect("a stream").into_inner();
    let expected = (0..50).map(|number| (number, tonic::Code::Ok)).chain([(50, tonic::Code::NotFound)]);
    assert_eq!(codes(answers).await, expected.collect());
    assert_eq!(ids(&client).await.len(), 50);
}

#[tokio::test]
async fn health_tells_whether_a_leader_is_known() {
    use tonic_health::pb::health_client::HealthClient;
    use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus};

    let cluster = Cluster::start(3, |config| config);
    cluster.leader().await;
    let channel =
        tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.endpoint(1))).expect("an endpoint");
    let mut health = HealthClient::new(channel.connect().await.expect("connected"));
    wait_until("the node to serve", async || {
        let answer = health.check(HealthCheckRequest::default()).await.ok()?.into_inner();
        (answer.status() == ServingStatus::Serving).then_some(())
    })
    .await;
}
