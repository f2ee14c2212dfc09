//! Watching many sessions, from any revision.

use futures::{Stream, StreamExt, stream};
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use tokio::time::timeout;

use crate::network::partition::cuttable;
use crate::support::harness::{Cluster, TEST_TIMEOUT, compact_soon, wait_until};
use crate::support::sessions::{control, write};

/// Starts, terminates and deletes a session, which produces two events.
async fn come_and_go(client: &Client, id: &str) {
    write(client, id).await.expect("started");
    control(client, id, v1::AppAction::Terminate).await;
    control(client, id, v1::AppAction::Delete).await;
}

/// The next `count` events, as `session/kind`.
pub(crate) async fn next(watch: impl Stream<Item = Result<v1::Changes, ClientError>>, count: usize) -> Vec<String> {
    let changes = watch.flat_map(|changes| stream::iter(changes.expect("it goes on").changes));
    let told = changes.map(|change| format!("{}/{:?}", change.session, change.app_event.expect("an event").kind()));
    timeout(TEST_TIMEOUT, Box::pin(told.take(count).collect())).await.expect("events in time")
}

async fn refusal(client: &Client, after: u64) -> (String, String) {
    let mut errors = Box::pin(client.watch_all_sessions("", Some(after)).filter_map(async |changes| changes.err()));
    match timeout(TEST_TIMEOUT, errors.next()).await.expect("a refusal in time") {
        Some(ClientError::Refused { reason, message, .. }) => (reason, message),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn each_event_is_delivered_once_despite_a_node_crash_and_session_deletion() {
    let mut cluster = Cluster::start(3, |config| config);
    let client = cluster.client();
    come_and_go(&client, "a-before").await;
    let listed = client.list_all_sessions(false).await.expect("a list").revision;
    let mut watch = Box::pin(cluster.client().watch_all_sessions("a-", None));
    assert!(watch.next().await.expect("its beginning").expect("no error").revision >= listed);
    come_and_go(&client, "b-1").await;
    come_and_go(&client, "a-1").await;
    assert_eq!(next(&mut watch, 2).await, ["a-1/Started", "a-1/Ended"]);
    cluster.kill(cluster.leader().await);
    come_and_go(&client, "a-2").await;
    assert_eq!(next(&mut watch, 2).await, ["a-2/Started", "a-2/Ended"]);
    assert_eq!(next(client.watch_all_sessions("", Some(listed)), 3).await, ["b-1/Started", "b-1/Ended", "a-1/Started"]);
    assert_eq!(next(client.watch_all_sessions("", Some(0)), 1).await, ["a-before/Started"]);
    assert_eq!(refusal(&client, u64::MAX).await.0, "FUTURE_REVISION");
}

#[tokio::test]
async fn a_partitioned_node_sends_its_watchers_elsewhere() {
    let (cluster, cuts) = cuttable(3);
    write(&cluster.client(), "before").await.expect("started");
    let mut watch = Box::pin(cluster.client().watch_all_sessions("", None));
    watch.next().await.expect("its beginning").expect("no error");
    let leader = cluster.leader().await;
    cuts.leave(&[(leader % 3 + 1, (leader + 1) % 3 + 1)]);
    come_and_go(&cluster.client(), "s").await;
    assert_eq!(next(watch, 2).await, ["s/Started", "s/Ended"]);
}

#[tokio::test]
async fn watching_from_a_compacted_revision_reports_where_to_resume() {
    let mut cluster = Cluster::start(1, compact_soon);
    let client = cluster.client();
    wait_until("a snapshot", async || {
        come_and_go(&client, "s").await;
        (client.get_status(v1::GetStatusRequest::default()).await.ok()?.snapshot_index > 0).then_some(())
    })
    .await;
    cluster.kill(1);
    cluster.restart(1);
    let (reason, message) = refusal(&client, 1).await;
    assert_eq!(reason, "COMPACTED");
    let fresh = message.split("--after ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
    come_and_go(&client, "t").await;
    assert_eq!(next(client.watch_all_sessions("t", Some(fresh.expect("a revision"))), 1).await, ["t/Started"]);
}
