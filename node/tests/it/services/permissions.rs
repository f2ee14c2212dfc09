//! Authorisation in a cluster that has a secret.

use bytes::Bytes;
use futures::StreamExt;
use http_body::Frame;
use http_body_util::StreamBody;
use rekindle_net::relaying::disable_relay;
use rekindle_net::secret::{ClusterSecret, Credential, Token};
use rekindle_node::NodeConfig;
use rekindle_proto::v1;
use rekindle_proto::v1::cluster_client::ClusterClient;
use rekindle_rpc::{Client, ClientError};
use rekindle_statemachine::ids::TokenName;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::http;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::support::harness::{Cluster, TEST_TIMEOUT, ping, session, wait_until};

const SERVICE: &str = include_str!("../../../../proto/proto/rekindle/v1/cluster.proto");

pub(crate) fn guarded(nodes: u64) -> Cluster {
    let secret = ClusterSecret::generate();
    Cluster::start(nodes, move |config| NodeConfig { secret: Some(secret.clone()), ..config })
}

pub(crate) async fn token(cluster: &Cluster, name: &str, right: v1::Right, sessions: &str) -> Token {
    let token = Token::generate(TokenName(name.to_owned()));
    let request = v1::CreateTokenRequest {
        name: name.to_owned(),
        digest: token.digest().0.to_vec(),
        right: right.into(),
        sessions: sessions.to_owned(),
        ..Default::default()
    };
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
    let request = http::Request::post(format!("http://node/rekindle.v1.Cluster/{name}"))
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
    let calls = SERVICE.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    let calls: Vec<&str> = calls.collect();
    assert!(calls.len() > 30, "{calls:?}");
    let mut channel = channel(&cluster, 1).await;
    for name in calls {
        assert_eq!(call(&mut channel, name).await, Some(Code::Unauthenticated), "{name}");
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
    let request = http::Request::post("http://node/rekindle.v1.Cluster/RegisterProtocol")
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
async fn a_limited_token_neither_sees_nor_deletes_the_protocols_of_others() {
    let cluster = guarded(1);
    let theirs = cluster.client().register_protocol(ping("Theirs")).await.expect("registered");
    let team = client(&cluster, &token(&cluster, "team", v1::Right::Operate, "a-").await);
    let own = team.register_protocol(ping("Own")).await.expect("registered");
    team.start_session(session("a-1", &own)).await.expect("started");
    let listed = team.list_protocols(false).await.expect("a list");
    assert_eq!(listed.iter().map(|protocol| &protocol.protocol_id).collect::<Vec<_>>(), [&own]);
    let delete = v1::DeleteProtocolRequest { protocol_id: theirs, ..Default::default() };
    refused(team.delete_protocol(delete).await, Code::PermissionDenied, "without --sessions");
    assert_eq!(cluster.client().list_protocols(false).await.expect("a list").len(), 2);
}

#[tokio::test]
async fn a_token_grants_only_its_own_permissions() {
    let cluster = guarded(1);
    let protocol = cluster.client().register_protocol(ping("Ping")).await.expect("registered");
    for name in ["a-1", "b-1"] {
        cluster.client().start_session(session(name, &protocol)).await.expect("started");
    }
    let reader = client(&cluster, &token(&cluster, "reader", v1::Right::Read, "").await);
    assert_eq!(reader.list_sessions(false).await.expect("a list").len(), 2);
    refused(reader.start_session(session("a-2", &protocol)).await, Code::PermissionDenied, "needs `operate`");
    refused(reader.list_tokens().await, Code::PermissionDenied, "needs `admin`");

    let team = client(&cluster, &token(&cluster, "team", v1::Right::Operate, "a-").await);
    let seen = team.list_sessions(true).await.expect("a list");
    assert_eq!(seen.iter().map(|session| session.session.as_str()).collect::<Vec<_>>(), ["a-1"]);
    team.start_session(session("a-2", &protocol)).await.expect("its own");
    refused(team.start_session(session("b-2", &protocol)).await, Code::PermissionDenied, "begin with `a-`");
    refused(team.get_session("b-1", false).await, Code::PermissionDenied, "begin with `a-`");
    let status = team.get_status(v1::GetStatusRequest::default()).await.expect("a status");
    assert_eq!((status.right(), status.sessions.as_str()), (v1::Right::Operate, "a-"), "it is told what it may do");
    refused(team.remove_node(7).await, Code::PermissionDenied, "needs `admin`");
    // Each command on a stream is authorised too.
    let cancel = |name: &str| v1::CommandRequest {
        request_id: rekindle_rpc::new_request_id().0.to_vec(),
        command: Some(v1::command_request::Command::CancelSession(v1::CancelSessionRequest {
            session: name.to_owned(),
            ..Default::default()
        })),
    };
    let replies = team.execute(futures::stream::iter([cancel("b-1"), cancel("a-1")])).await.expect("a stream");
    let replies: Vec<_> = replies.map(|reply| reply.expect("a reply").outcome.expect("an outcome")).collect().await;
    let said_no = replies.iter().filter(
        |outcome| matches!(outcome, v1::command_reply::Outcome::Refusal(refusal) if refusal.reason == "FORBIDDEN"),
    );
    assert_eq!((replies.len(), said_no.count()), (2, 1), "{replies:?}");

    let admin = client(&cluster, &token(&cluster, "boss", v1::Right::Admin, "").await);
    assert_eq!(admin.list_tokens().await.expect("a list").len(), 3);
}

#[tokio::test]
async fn only_unrevoked_tokens_of_this_cluster_are_accepted() {
    let cluster = guarded(1);
    let made = token(&cluster, "ops", v1::Right::Admin, "").await;
    client(&cluster, &made).list_sessions(false).await.expect("a list");
    let same_name = Token::generate(made.name.clone());
    for (stranger, says) in [
        (Credential::default(), "the call carries no secret"),
        (Credential::new(Some(&ClusterSecret::generate())), "the secret of another cluster"),
        (Credential::bearer(&same_name), "a token that is not known"),
    ] {
        let client = Client::connect(cluster.endpoints()).expect("good endpoints").with_timeout(TEST_TIMEOUT);
        let client = client.with_credential(stranger);
        // The call fails at once, rather than as if the cluster were unreachable.
        refused(client.list_sessions(false).await, Code::Unauthenticated, says);
        refused(client.get_session("s", true).await, Code::Unauthenticated, "--token-file");
    }
    let revoke = v1::RevokeTokenRequest { name: "ops".to_owned(), ..Default::default() };
    cluster.client().revoke_token(revoke).await.expect("revoked");
    refused(client(&cluster, &made).list_sessions(false).await, Code::Unauthenticated, "was revoked");
}

#[tokio::test]
async fn a_watch_at_any_node_ends_when_its_token_is_revoked() {
    let cluster = guarded(3);
    let protocol = cluster.client().register_protocol(ping("Ping")).await.expect("registered");
    cluster.client().start_session(session("s", &protocol)).await.expect("started");
    let token = token(&cluster, "guest", v1::Right::Read, "").await;
    let follower = cluster.follower().await;
    let mut node = ClusterClient::with_interceptor(channel(&cluster, follower).await, Credential::bearer(&token));
    // A call that only the leader can answer is relayed with the token.
    node.list_sessions(v1::ListSessionsRequest::default()).await.expect("the leader's answer");
    let watched = wait_until("the follower to know the token and the session", async || {
        let mut request = Request::new(v1::WatchSessionRequest { session: "s".to_owned(), from: 1, generation: 0 });
        disable_relay(&mut request);
        node.clone().watch_session(request).await.ok()
    });
    let mut events = watched.await.into_inner();
    events.message().await.expect("an event").expect("the first one");
    let revoke = v1::RevokeTokenRequest { name: "guest".to_owned(), ..Default::default() };
    cluster.client().revoke_token(revoke).await.expect("revoked");
    let ended = loop {
        match events.message().await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("it ended as if the session had"),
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
    let protocol = cluster.client().register_protocol(ping("Ping")).await.expect("registered");
    let start = async |name| cluster.client().start_session(session(name, &protocol)).await.expect("started");
    start("b-1").await;
    start("a-1").await;
    let mut foreign = Box::pin(team.watch_sessions("b-", Some(0)));
    refused(foreign.next().await.expect("an answer"), Code::PermissionDenied, "begin with `a-`");
    let mut watch = Box::pin(team.watch_sessions("", Some(0)));
    assert_eq!(crate::services::changes::next(&mut watch, 1).await, ["a-1/1"]);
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
    client(&cluster, &loud).list_sessions(false).await.expect("our client comes again");
}
