//! One lookup, one list and one watch for both kinds of session.

use futures::{StreamExt, stream};
use rekindle_proto::v1;
use rekindle_proto::v1::found_session::Kind;
use rekindle_rpc::{Client, ClientError};
use tokio::time::timeout;

use crate::services::permissions::{client, guarded, token};
use crate::support::harness::{Cluster, TEST_TIMEOUT, ping, session, wait_until};

/// Creates the sessions `app-1` (finished), `app-2` and `file-1`.
async fn populate(client: &Client) {
    let revision = v1::DeployRequest {
        manifest: r#"{"name": "ping", "protocol": "Ping.scr", "command": ["worker"]}"#.to_owned(),
        sources: [("Ping.scr".to_owned(), ping("Ping").sources.remove(0).text)].into(),
        directory: "/app".to_owned(),
        ..Default::default()
    };
    wait_until("the feature level of apps", async || client.deploy(revision.clone()).await.ok()).await;
    let start = |id: &str| v1::AppStartRequest { app: "ping".to_owned(), id: id.to_owned(), ..Default::default() };
    client.start_app_session(start("app-1")).await.expect("started");
    let (id, action) = ("app-1".to_owned(), v1::AppAction::Terminate.into());
    client.control_app_session(v1::AppControlRequest { id, action, ..Default::default() }).await.expect("terminated");
    let protocol = client.register_protocol(ping("Ping")).await.expect("registered");
    client.start_session(session("file-1", &protocol)).await.expect("started");
    client.start_app_session(start("app-2")).await.expect("started");
}

/// The first `count` changes, each as its session id and whether it is an app event.
async fn watched(client: &Client, count: usize) -> Vec<(String, bool)> {
    let changes = client.watch_all_sessions("", Some(0)).flat_map(|it| stream::iter(it.expect("changes").changes));
    let changes = changes.map(|change| (change.session, change.app_event.is_some())).take(count);
    timeout(TEST_TIMEOUT, Box::pin(changes.collect())).await.expect("events in time")
}

#[tokio::test]
async fn one_call_finds_lists_or_watches_both_kinds() {
    let cluster = Cluster::start(1, |config| config);
    let client = cluster.client();
    populate(&client).await;
    let found = async |id| client.find_session(id, false).await.map(|found| found.kind.expect("a kind"));
    assert!(matches!(found("app-1").await, Ok(Kind::App(it)) if it.status() == v1::AppStatus::Terminated));
    assert!(matches!(found("app-2").await, Ok(Kind::App(it)) if it.status() == v1::AppStatus::Queued));
    assert!(matches!(found("file-1").await, Ok(Kind::Deployment(it)) if it.session == "file-1"));
    assert!(matches!(found("other").await, Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_SESSION"));

    let listed = async |app: &str| {
        let filter = v1::AppListRequest { app: app.to_owned(), ..Default::default() };
        let reply = client.list_sessions_with(filter).await.expect("a list");
        let apps = reply.apps.expect("a page").sessions.into_iter().map(|it| it.id);
        reply.sessions.into_iter().map(|it| it.session).chain(apps).collect::<Vec<_>>()
    };
    assert_eq!(listed("").await, ["file-1", "app-2", "app-1"]);
    assert_eq!(listed("ping").await, ["app-2", "app-1"]);

    let expected = [("app-1", true), ("app-1", true), ("file-1", false), ("app-2", true)];
    assert_eq!(watched(&client, 4).await, expected.map(|(id, is_app)| (id.to_owned(), is_app)));
    // A client that does not ask for the events of apps gets none.
    assert_eq!(crate::services::changes::next(client.watch_sessions("", Some(0)), 1).await, ["file-1/1"]);
}

#[tokio::test]
async fn a_limited_token_finds_lists_and_watches_only_its_own_app_sessions() {
    let cluster = guarded(1);
    populate(&cluster.client()).await;
    let team = client(&cluster, &token(&cluster, "team", v1::Right::Read, "app-2").await);
    let foreign = team.find_session("app-1", false).await;
    assert!(matches!(foreign, Err(ClientError::Refused { reason, .. }) if reason == "FORBIDDEN"));
    let listed = team.list_sessions_with(v1::AppListRequest::default()).await.expect("a list");
    assert_eq!((listed.sessions.len(), listed.apps.expect("a page").sessions.len()), (0, 1));
    assert_eq!(watched(&team, 1).await, [("app-2".to_owned(), true)]);
}
