//! Finished sessions on disk: they reach a node with a snapshot, outlive a restart, and count against a budget.

use rekindle_node::NodeConfig;
use rekindle_proto::v1;
use rekindle_proto::v1::applications_client::ApplicationsClient;
use rekindle_rpc::Client;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::support::disks::Disks;
use crate::support::harness::{Cluster, compact_soon, wait_until};
use crate::support::sessions::{control, ping, session};

/// Repeats a call until a leader that supports applications gives a final answer.
pub(super) async fn call<T>(
    client: &Client,
    call: impl AsyncFn(ApplicationsClient<Channel>) -> Result<tonic::Response<T>, Status>,
) -> Result<T, Status> {
    let is_final = |status: &Status| {
        matches!(status.code(), Code::NotFound | Code::FailedPrecondition)
            && !status.message().contains("feature level")
    };
    let attempt = async || {
        let answer = call(ApplicationsClient::new(client.find_leader().await.ok()?.channel)).await;
        Some(answer.map(tonic::Response::into_inner)).filter(|answer| answer.as_ref().err().is_none_or(is_final))
    };
    wait_until("a final answer", attempt).await
}

pub(super) async fn deploy(client: &Client) {
    client.deploy(ping()).await.expect("deployed");
}

/// Starts a session, which stays queued because there is no agent. Returns whether it was newly created.
pub(super) async fn start(client: &Client, id: &str) -> Result<bool, Status> {
    let input = Some(v1::Payload { content_type: "text/plain".to_owned(), data: id.repeat(10_000).into() });
    let labels = [("ending".to_owned(), id[id.len() - 1..].to_owned())].into();
    let request =
        v1::AppStartRequest { app: "ping".to_owned(), id: id.to_owned(), input, labels, ..Default::default() };
    call(client, async |mut apps| apps.start(request.clone()).await).await.map(|reply| reply.created)
}

/// The ids on all pages, oldest first.
async fn list(client: &Client, request: v1::AppListRequest) -> Vec<String> {
    let (mut listed, mut request) = (Vec::new(), v1::AppListRequest { limit: 3, ..request });
    loop {
        let page = call(client, async |mut apps| apps.list(request.clone()).await).await.expect("a page");
        listed.extend(page.sessions.into_iter().map(|session| session.id));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            return listed.into_iter().rev().collect();
        }
    }
}

fn ending_in(digit: &str) -> v1::AppListRequest {
    v1::AppListRequest { labels: [("ending".to_owned(), digit.to_owned())].into(), ..Default::default() }
}

#[tokio::test]
async fn a_node_that_needs_a_snapshot_gets_the_history_too() {
    let disks = Disks::default();
    let mounts = disks.clone();
    let mut cluster = Cluster::start_in(3, compact_soon, move |id, _| mounts.mount(id));
    let client = cluster.client();
    deploy(&client).await;
    // Enough entries for every node to store these.
    for id in (0..20).map(|number| format!("old-{number}")) {
        start(&client, &id).await.expect("started");
        control(&client, &id, v1::AppAction::Terminate).await;
    }
    let away = cluster.follower().await;
    cluster.kill(away);
    for number in 0..20 {
        control(&client, &format!("old-{number}"), v1::AppAction::Delete).await;
    }
    // More than one page of records.
    let ids: Vec<String> = (0..40).map(|number| format!("s-{number:02}")).collect();
    for id in &ids {
        start(&client, id).await.expect("started");
        control(&client, id, v1::AppAction::Terminate).await;
    }
    start(&client, "unfinished").await.expect("started");
    wait_until("the log to be purged", async || {
        let leader = cluster.leader().await;
        disks.logs().remove(&leader)?.keys().next().is_none_or(|first| *first > 100).then_some(())
    })
    .await;
    cluster.restart(away);
    wait_until("the node to lead", async || client.transfer_leader(Some(away)).await.ok()).await;
    let get = async |mut apps: ApplicationsClient<Channel>| apps.get(v1::AppGetRequest { id: ids[0].clone() }).await;
    let first = call(&client, get).await.expect("the first session");
    assert_eq!((first.status(), first.input.map(|input| input.data.len())), (v1::AppStatus::Terminated, Some(40_000)));
    assert_eq!(start(&client, &ids[0]).await.ok(), Some(false));

    assert_eq!(list(&client, v1::AppListRequest::default()).await, [ids, vec!["unfinished".to_owned()]].concat());
    assert_eq!(list(&client, ending_in("7")).await, ["s-07", "s-17", "s-27", "s-37"]);
    assert_eq!(start(&client, "old-0").await.ok(), Some(true));
}

#[tokio::test]
async fn the_history_is_indexed_for_searches_across_restarts() {
    let mut cluster = Cluster::start(1, compact_soon);
    let client = cluster.client();
    deploy(&client).await;
    for id in (0..30).map(|number| format!("s-{number:02}")) {
        start(&client, &id).await.expect("started");
        control(&client, &id, if id == "s-13" { v1::AppAction::Cancel } else { v1::AppAction::Terminate }).await;
    }
    for deleted in ["s-03", "s-23"] {
        cluster.kill(1);
        cluster.restart(1);
        assert_eq!(start(&client, "s-29").await.ok(), Some(false));
        control(&client, deleted, v1::AppAction::Delete).await;
    }
    assert_eq!(list(&client, ending_in("3")).await, ["s-13"]);
    let with = |statuses: &[v1::AppStatus], digit| v1::AppListRequest {
        app: "ping".to_owned(),
        status: statuses.iter().map(|status| (*status).into()).collect(),
        ..ending_in(digit)
    };
    assert_eq!(list(&client, with(&[v1::AppStatus::Failed, v1::AppStatus::Cancelled], "3")).await, ["s-13"]);
    assert_eq!(list(&client, with(&[v1::AppStatus::Terminated], "4")).await, ["s-04", "s-14", "s-24"]);
    assert!(list(&client, with(&[v1::AppStatus::Cancelled], "4")).await.is_empty());
    assert_eq!(start(&client, "s-03").await.ok(), Some(true));
}

#[tokio::test]
async fn a_search_finds_only_the_runs_and_possible_descendants_of_an_id() {
    let mut cluster = Cluster::start(1, compact_soon);
    let client = cluster.client();
    deploy(&client).await;
    let parents = [("a@7", None), ("a", None), ("ab", None), ("b", Some("a")), ("c", Some("a:A:b")), ("d", Some("ab"))];
    for (id, parent) in parents {
        let labels = parent.map(|parent| ("parent".to_owned(), parent.to_owned())).into_iter().collect();
        client.start_app_session(v1::AppStartRequest { labels, ..session(id) }).await.expect("started");
    }
    let check = async || {
        let runs = v1::AppListRequest { runs_of: vec!["a".to_owned()], ..Default::default() };
        assert_eq!(list(&client, runs).await, ["a@7", "a"]);
        let descendants = v1::AppListRequest { descendants_of: vec!["a".to_owned()], ..Default::default() };
        assert_eq!(list(&client, descendants).await, ["b", "c"]);
    };
    check().await;
    for (id, _) in parents {
        control(&client, id, v1::AppAction::Terminate).await;
    }
    // An erasure makes the node write its history to the disk, where only the index finds it.
    // Without an agent, no blob store can confirm it.
    let address = format!("http://{}", cluster.endpoint(1));
    let node = v1::cluster_client::ClusterClient::connect(address).await.expect("connected");
    node.clone().erase_sessions(v1::EraseSessionsRequest::default()).await.expect("erased");
    let confirm = async || node.clone().confirm_erasure(v1::ConfirmErasureRequest::default()).await.ok();
    wait_until("the erasure", async || confirm().await.filter(|reply| reply.get_ref().pending_nodes.is_empty())).await;
    cluster.kill(1);
    cluster.restart(1);
    check().await;
}

#[tokio::test]
async fn a_full_history_rejects_new_sessions_and_keeps_the_old_ones() {
    let cluster = Cluster::start(1, |config| NodeConfig { history_budget: Some(1_000), ..config });
    let client = cluster.client();
    deploy(&client).await;
    start(&client, "a").await.expect("started");
    control(&client, "a", v1::AppAction::Terminate).await;
    assert!(start(&client, "b").await.is_err_and(|status| status.message().contains("--history-budget")));
    assert_eq!(start(&client, "a").await.ok(), Some(false));
    control(&client, "a", v1::AppAction::Delete).await;
    start(&client, "b").await.expect("there is space again");
}
