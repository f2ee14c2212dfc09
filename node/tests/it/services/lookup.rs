//! The lookup, the list and the watch of the `Cluster` service.

use rekindle_proto::v1;
use rekindle_proto::v1::found_session::Kind;
use rekindle_rpc::{Client, ClientError};

use crate::services::changes::next;
use crate::services::permissions::{client, guarded, token};
use crate::support::harness::Cluster;
use crate::support::sessions::{control, write};

/// Creates the sessions `app-1` (finished) and `app-2`.
async fn populate(client: &Client) {
    write(client, "app-1").await.expect("started");
    control(client, "app-1", v1::AppAction::Terminate).await;
    write(client, "app-2").await.expect("started");
}

#[tokio::test]
async fn one_call_finds_lists_or_watches_sessions() {
    let cluster = Cluster::start(1, |config| config);
    let client = cluster.client();
    populate(&client).await;
    let found = async |id| client.find_session(id, false).await.map(|found| found.kind.expect("a kind"));
    assert!(matches!(found("app-1").await, Ok(Kind::App(it)) if it.status() == v1::AppStatus::Terminated));
    assert!(matches!(found("app-2").await, Ok(Kind::App(it)) if it.status() == v1::AppStatus::Queued));
    assert!(matches!(found("other").await, Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_SESSION"));

    let listed = async |app: &str| {
        let filter = v1::AppListRequest { app: app.to_owned(), ..Default::default() };
        let reply = client.list_sessions_with(filter).await.expect("a list");
        reply.apps.expect("a page").sessions.into_iter().map(|it| it.id).collect::<Vec<_>>()
    };
    assert_eq!(listed("").await, ["app-2", "app-1"]);
    assert_eq!(listed("ping").await, ["app-2", "app-1"]);
    assert!(listed("other").await.is_empty());

    let events = next(client.watch_all_sessions("", Some(0)), 3).await;
    assert_eq!(events, ["app-1/Started", "app-1/Ended", "app-2/Started"]);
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
    assert_eq!(next(team.watch_all_sessions("", Some(0)), 1).await, ["app-2/Started"]);
}
