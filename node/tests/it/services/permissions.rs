//! Authorisation in a cluster that has a secret.

use bytes::Bytes;
use futures::StreamExt;
use http_body::Frame;
use http_body_util::StreamBody;
use rekindle_net::relaying::disable_relay;
use rekindle_net::secret::{ClusterSecret, Credential, Token};
use rekindle_node::NodeConfig;
use rekindle_proto::v1;
use rekindle_proto::v1::applications_client::ApplicationsClient;
use rekindle_proto::v1::cluster_client::ClusterClient;
use rekindle_rpc::{Client, ClientError};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::http;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::services::cluster::{codes, starts};
use crate::support::harness::{Cluster, TEST_TIMEOUT, wait_until};
use crate::support::schema::Schema;
use crate::support::sessions::{ids, ping, session, two_roles};

pub(crate) fn guarded(nodes: u64) -> Cluster {
    let secret = ClusterSecret::generate();
    Cluster::start(nodes, move |config| NodeConfig { secret: Some(secret.clone()), ..config })
}

pub(crate) async fn token(cluster: &Cluster, name: &str, right: v1::Right, sessions: &str) -> Token {
    let scope = v1::CreateTokenRequest { right: right.into(), sessions: sessions.to_owned(), ..Default::default() };
    token_with(cluster, name, scope).await
}

async fn token_with(cluster: &Cluster, name: &str, scope: v1::CreateTokenRequest) -> Token {
    let token = Token::generate(name.to_owned());
    let request = v1::CreateTokenRequest { name: name.to_owned(), digest: token.digest().to_vec(), ..scope };
    cluster.client().create_token(request).await.expect("made");
    token
}

pub(crate) fn client(cluster: &Cluster, token: &Token) -> Client {
    let client = Client::connect(cluster.endpoints()).expect("good endpoints").with_timeout(TEST_TIMEOUT);
    client.with_credential(Credential::bearer(token))
}

fn refused<T: std::fmt::Debug>(answer: Result<T, ClientError>, expected: Code, says: &str) {
    let error = answer.expect_err("refused");
    let ClientError::Refused { code, message, .. } = &error else { panic!("{error}") };
    assert!(*code == expected && message.contains(says), "{error}");
}

async fn channel(cluster: &Cluster, id: u64) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.endpoint(id))).expect("an endpoint");
    endpoint.connect().await.expect("connected")
}

/// The status code that a call gets before its message is read.
async fn call(channel: &mut Channel, name: &str) -> Option<Code> {
    let request = http::Request::post(format!("http://node/rekindle.v1.{name}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Body::new(http_body_util::Full::from(vec![0_u8; 5])))
        .expect("a request");
    std::future::poll_fn(|context| channel.poll_ready(context)).await.expect("ready");
    let answer = channel.call(request).await.expect("an answer");
    Status::from_header_map(answer.headers()).map(|status| status.code())
}

#[tokio::test]
async fn every_rpc_requires_a_permission() {
    let cluster = guarded(1);
    cluster.leader().await;
    let mut calls: Vec<String> = Schema::read().calls().into_iter().map(|(name, _)| name).collect();
    calls.retain(|name| name.starts_with("Cluster/") || name.starts_with("Applications/"));
    assert!(calls.len() > 50, "{calls:?}");
    let mut channel = channel(&cluster, 1).await;
    for name in calls {
        assert_eq!(call(&mut channel, &name).await, Some(Code::Unauthenticated), "{name}");
    }
}

/// A message that is announced but never sent would tie up shared resources.
#[tokio::test]
async fn an_unauthenticated_call_is_rejected_before_its_message_arrives() {
    let cluster = guarded(1);
    cluster.leader().await;
    let mut channel = channel(&cluster, 1).await;
    let beginning = Bytes::from([&[0][..], &(16_u32 << 20).to_be_bytes()].concat());
    let frames = futures::stream::iter([Ok::<_, Status>(Frame::data(beginning))]).chain(futures::stream::pending());
    let request = http::Request::post("http://node/rekindle.v1.Applications/Deploy")
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Body::new(StreamBody::new(frames)))
        .expect("a request");
    std::future::poll_fn(|context| channel.poll_ready(context)).await.expect("ready");
    let answer = tokio::time::timeout(TEST_TIMEOUT, channel.call(request)).await.expect("an answer in time");
    let status = Status::from_header_map(answer.expect("an answer").headers()).expect("a status");
    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
}

#[tokio::test]
async fn a_limited_token_neither_sees_nor_deletes_the_apps_of_others() {
    let cluster = guarded(1);
    cluster.client().deploy(ping()).await.expect("deployed");
    let scope = v1::CreateTokenRequest { right: v1::Right::Operate.into(), apps: "own".into(), ..Default::default() };
    let team = client(&cluster, &token_with(&cluster, "team", scope).await);
    team.deploy(two_roles("own")).await.expect("deployed");
    let listed = team.list_apps().await.expect("a list");
    assert_eq!(listed.iter().map(|app| app.name.as_str()).collect::<Vec<_>>(), ["own"]);
    refused(team.delete_app("ping").await, Code::PermissionDenied, "begin with `own`");
    assert_eq!(cluster.client().list_apps().await.expect("a list").len(), 2);
}

#[tokio::test]
async fn a_token_grants_only_its_own_permissions() {
    let cluster = guarded(1);
    cluster.client().deploy(ping()).await.expect("deployed");
    for name in ["a-1", "b-1"] {
        cluster.client().start_app_session(session(name)).await.expect("started");
    }
    let reader = client(&cluster, &token(&cluster, "reader", v1::Right::Read, "").await);
    assert_eq!(ids(&reader).await.len(), 2);
    refused(reader.start_app_session(session("a-2")).await, Code::PermissionDenied, "needs `operate`");
    refused(reader.list_tokens().await, Code::PermissionDenied, "needs `admin`");

    let team_token = token(&cluster, "team", v1::Right::Operate, "a-").await;
    let team = client(&cluster, &team_token);
    assert_eq!(Vec::from_iter(ids(&team).await), ["a-1"]);
    team.start_app_session(session("a-2")).await.expect("its own");
    refused(team.start_app_session(session("b-2")).await, Code::PermissionDenied, "begin with `a-`");
    refused(team.get_app_session("b-1").await, Code::PermissionDenied, "begin with `a-`");
    let status = team.get_status(v1::GetStatusRequest::default()).await.expect("a status");
    assert_eq!((status.right(), status.sessions.as_str()), (v1::Right::Operate, "a-"), "it is told what it may do");
    refused(team.remove_node(7).await, Code::PermissionDenied, "needs `admin`");
    // Each call on a stream is authorised too.
    let mut node = ApplicationsClient::with_interceptor(channel(&cluster, 1).await, Credential::bearer(&team_token));
    let answers = node.batch(futures::stream::iter([starts(["b-3", "a-3"].map(session))])).await.expect("a stream");
    assert_eq!(codes(answers.into_inner()).await, [(0, Code::PermissionDenied), (1, Code::Ok)].into());

    let admin = client(&cluster, &token(&cluster, "boss", v1::Right::Admin, "").await);
    assert_eq!(admin.list_tokens().await.expect("a list").len(), 3);
}

#[tokio::test]
async fn only_unrevoked_tokens_of_this_cluster_are_accepted() {
    let cluster = guarded(1);
    let made = token(&cluster, "ops", v1::Right::Admin, "").await;
    client(&cluster, &made).list_apps().await.expect("a list");
    let same_name = Token::generate(made.name.clone());
    for (stranger, says) in [
        (Credential::default(), "the call carries no secret"),
        (Credential::new(Some(&ClusterSecret::generate())), "the secret of another cluster"),
        (Credential::bearer(&same_name), "a token that is not known"),
    ] {
        let client = Client::connect(cluster.endpoints()).expect("good endpoints").with_timeout(TEST_TIMEOUT);
        let client = client.with_credential(stranger);
        // The call fails at once, rather than as if the cluster were unreachable.
        refused(client.list_apps().await, Code::Unauthenticated, says);
        refused(client.find_session("s", true).await, Code::Unauthenticated, "--token-file");
    }
    let revoke = v1::RevokeTokenRequest { name: "ops".to_owned(), ..Default::default() };
    cluster.client().revoke_token(revoke).await.expect("revoked");
    refused(client(&cluster, &made).list_apps().await, Code::Unauthenticated, "was revoked");
}

#[tokio::test]
async fn a_watch_at_any_node_ends_when_its_token_is_revoked() {
    let cluster = guarded(3);
    cluster.client().deploy(ping()).await.expect("deployed");
    cluster.client().start_app_session(session("s")).await.expect("started");
    let token = token(&cluster, "guest", v1::Right::Read, "").await;
    let follower = cluster.follower().await;
    let mut node = ClusterClient::with_interceptor(channel(&cluster, follower).await, Credential::bearer(&token));
    // A call that only the leader can answer is relayed with the token.
    node.list_sessions(v1::ListSessionsRequest::default()).await.expect("the leader's answer");
    let watched = wait_until("the follower to know the token", async || {
        let mut request = Request::new(v1::WatchSessionsRequest { prefix: String::new(), after: Some(0), apps: true });
        disable_relay(&mut request);
        node.clone().watch_sessions(request).await.ok()
    });
    let mut events = watched.await.into_inner();
    events.message().await.expect("an event").expect("the first one");
    let revoke = v1::RevokeTokenRequest { name: "guest".to_owned(), ..Default::default() };
    cluster.client().revoke_token(revoke).await.expect("revoked");
    let ended = loop {
        match events.message().await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("it ended without an error"),
            Err(status) => break status,
        }
    };
    assert!(ended.code() == Code::Unauthenticated && ended.message().contains("was revoked"), "{ended}");
}

#[tokio::test]
async fn a_cluster_without_a_secret_creates_no_tokens() {
    let cluster = Cluster::start(1, |config| config);
    let request = v1::CreateTokenRequest {
        name: "ops".to_owned(),
        digest: vec![0; 32],
        right: v1::Right::Read.into(),
        ..Default::default()
    };
    refused(cluster.client().create_token(request).await, Code::FailedPrecondition, "--secret-file");
}

#[tokio::test]
async fn a_watch_of_all_sessions_is_limited_to_the_tokens_scope_and_lifetime() {
    let cluster = guarded(1);
    let team = client(&cluster, &token(&cluster, "team", v1::Right::Read, "a-").await);
    cluster.client().deploy(ping()).await.expect("deployed");
    let start = async |name| cluster.client().start_app_session(session(name)).await.expect("started");
    start("b-1").await;
    start("a-1").await;
    let mut foreign = Box::pin(team.watch_all_sessions("b-", Some(0)));
    refused(foreign.next().await.expect("an answer"), Code::PermissionDenied, "begin with `a-`");
    let mut watch = Box::pin(team.watch_all_sessions("", Some(0)));
    assert_eq!(crate::services::changes::next(&mut watch, 1).await, ["a-1/Started"]);
    let revoke = v1::RevokeTokenRequest { name: "team".to_owned(), ..Default::default() };
    cluster.client().revoke_token(revoke).await.expect("revoked");
    start("a-2").await;
    let mut news = watch.skip_while(|it| std::future::ready(it.as_ref().is_ok_and(|it| it.changes.is_empty())));
    refused(news.next().await.expect("an answer"), Code::Unauthenticated, "was revoked");
}

#[tokio::test]
async fn rate_limiting_one_token_does_not_affect_others() {
    let (secret, token_rate) = (Some(ClusterSecret::generate()), 2.try_into().expect("not 0"));
    let cluster = Cluster::start(1, move |config| NodeConfig { secret: secret.clone(), token_rate, ..config });
    let (loud, quiet) =
        (token(&cluster, "loud", v1::Right::Read, "").await, token(&cluster, "quiet", v1::Right::Read, "").await);
    // Use a new connection each time.
    let ask = async |token: &Token| {
        let mut node = ClusterClient::with_interceptor(channel(&cluster, 1).await, Credential::bearer(token));
        node.list_sessions(v1::ListSessionsRequest { stale: true, apps: None }).await
    };
    let refusal = wait_until("a refusal", async || ask(&loud).await.err()).await;
    assert!(refusal.code() == Code::ResourceExhausted && refusal.message().contains("--token-rate"), "{refusal}");
    ask(&quiet).await.expect("an answer");
    client(&cluster, &loud).list_apps().await.expect("our client comes again");
}
