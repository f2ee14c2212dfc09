//! Invalid messages from non-members, buggy peers and other releases. Each is rejected with a reason, nothing is
//! stored, other nodes are unaffected, and every node can restart.
//!
//! The consensus library's types are written as tuples here, because their encoding has no field names.

use std::collections::{BTreeMap, BTreeSet};

use futures::stream;
use rekindle_net::secret::{ClusterSecret, Credential};
use rekindle_net::server::incoming::ConnectionLimits;
use rekindle_node::NodeConfig;
use rekindle_proto::payload::Format;
use rekindle_proto::v1::agents_client::AgentsClient;
use rekindle_proto::v1::raft_client::RaftClient;
use rekindle_proto::v1::{self, RaftMessage, SnapshotChunk};
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::support::harness::{Cluster, wait_until};
use crate::support::sessions::{has_applied, write};

const MESSAGE: Format = Format::wire("message of a node", 1);
const HEADER: Format = Format::wire("snapshot's header", 2);

/// Term and node.
type LeaderId = (u64, u64);
/// The candidate, and whether the vote is committed.
type Vote = (LeaderId, bool);
type LogId = (LeaderId, u64);
type Members = (Vec<BTreeSet<u64>>, BTreeMap<u64, String>);

#[derive(Serialize)]
enum Payload {
    Blank,
    Normal(Vec<u8>),
    Membership(Members),
}

type Entries = Vec<(LogId, Payload)>;

fn message<T: Serialize>(value: &T) -> RaftMessage {
    RaftMessage { payload: MESSAGE.encode(value).into() }
}

fn vote(term: u64, node: u64, transfer: bool) -> RaftMessage {
    let last: Option<LogId> = Some(((term - 1, node), 1 << 40));
    message::<(Vote, Option<LogId>, bool)>(&(((term, node), false), last, transfer))
}

fn append(vote: Vote, previous: Option<LogId>, entries: Entries) -> RaftMessage {
    message(&(vote, previous, entries, None::<LogId>))
}

/// A Raft client for a node, as a peer would use.
async fn peer(cluster: &Cluster, id: u64) -> RaftClient<Channel> {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.endpoint(id)));
    RaftClient::new(endpoint.expect("an endpoint").connect().await.expect("connected"))
}

fn to<T>(id: u64, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("rekindle-node", format!("test/{id}").parse().expect("a value"));
    request
}

async fn status(cluster: &Cluster, id: u64) -> v1::Status {
    wait_until("a status", async || {
        cluster.client_of(id).get_status(v1::GetStatusRequest { stale: true, digest: false }).await.ok()
    })
    .await
}

/// A cluster of three that has stored something.
async fn used() -> Cluster {
    let cluster = Cluster::start(3, |config| config);
    write(&cluster.client(), "Before").await.expect("written");
    for id in 1..=3 {
        applies(&cluster, id, &["Before"]).await;
    }
    cluster
}

/// Waits until a node has applied the starts of these sessions.
async fn applies(cluster: &Cluster, id: u64, sessions: &[&str]) {
    let client = cluster.client_of(id);
    wait_until("a node to have every session", async || has_applied(&client, sessions).await.then_some(())).await;
}

/// Checks that the cluster works and has no forged term, including after all nodes are restarted.
async fn goes_on(cluster: &mut Cluster) {
    write(&cluster.client(), "After").await.expect("written");
    for id in 1..=3 {
        assert!(status(cluster, id).await.term < 1_000, "the term of node {id} is a forged one");
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.restart(id);
    }
    write(&cluster.client(), "Again").await.expect("written");
    for id in 1..=3 {
        applies(cluster, id, &["Before", "After", "Again"]).await;
    }
}

fn refused(error: &Status, reason: &str) {
    assert_eq!(error.code(), Code::FailedPrecondition, "{error}");
    assert!(error.message().starts_with("refused: ") && error.message().contains(reason), "{error}");
}

#[tokio::test]
async fn no_vote_is_granted_to_a_non_member_or_for_a_forged_term() {
    let mut cluster = used().await;
    let term = status(&cluster, cluster.leader().await).await.term;
    for id in 1..=3 {
        let mut peer = peer(&cluster, id).await;
        let other = id % 3 + 1;
        let far = "implausibly high";
        let forged = [
            (vote(u64::MAX, 99, true), "node 99 is not a member"),
            (vote(term + 1, 99, false), "node 99 is not a member"),
            (vote(u64::MAX, other, true), far),
            (vote(u64::MAX, other, false), far),
            (vote(u64::MAX / 2, other, true), far),
            (vote(term + (1 << 40), other, false), far),
            (vote(term + 1, id, true), "this node itself"),
            (vote(term + 1, other, true), "no leader has announced"),
            (
                message::<(Vote, Option<LogId>, bool)>(&(((term + 1, other), true), None, false)),
                "the vote has the wrong kind: a leader's where",
            ),
            (
                message::<(Vote, Option<LogId>, bool)>(&(
                    ((term + 1, other), false),
                    Some(((term + 2, other), 9)),
                    false,
                )),
                "later terms",
            ),
        ];
        for (forged, reason) in forged {
            refused(&peer.vote(to(id, forged.clone())).await.expect_err(reason), reason);
            refused(&peer.pre_vote(to(id, forged)).await.expect_err(reason), reason);
        }
        let garbage = RaftMessage { payload: vec![1, 0xff, 0xff, 0xff].into() };
        assert_eq!(peer.vote(to(id, garbage)).await.expect_err("garbage").code(), Code::InvalidArgument);
        // Transfer a leadership that the sender does not hold.
        let transfer: (Vote, u64, Option<LogId>) = (((u64::MAX, 99), true), id, None);
        refused(&peer.transfer_leader(to(id, message(&transfer))).await.expect_err("a stranger"), "node 99");
        let transfer: (Vote, u64, Option<LogId>) = (((term + 1, other), true), id, None);
        refused(
            &peer.transfer_leader(to(id, message(&transfer))).await.expect_err("no leader"),
            "only this node's current leader",
        );
    }
    goes_on(&mut cluster).await;
}

#[tokio::test]
async fn nodes_and_agents_have_to_know_the_secret() {
    let (secret, other) = (ClusterSecret::generate(), ClusterSecret::generate());
    let own = secret.clone();
    let mut cluster = Cluster::start(3, move |config| NodeConfig { secret: Some(own.clone()), ..config });
    write(&cluster.client(), "Before").await.expect("nodes that know it are a cluster");
    let (term, leader) = (status(&cluster, 1).await.term, cluster.leader().await);
    for credential in [Credential::new(None), Credential::new(Some(&other))] {
        for id in 1..=3 {
            let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.endpoint(id)));
            let channel = endpoint.expect("an endpoint").connect().await.expect("connected");
            let mut peer = RaftClient::with_interceptor(channel, credential.clone());
            let error = peer.vote(to(id, vote(term + 1, id % 3 + 1, false))).await.expect_err("no secret");
            assert_eq!(error.code(), Code::Unauthenticated, "{error}");
            assert!(error.message().contains("--secret-file"), "{error}");
        }
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.endpoint(leader)));
        let channel = endpoint.expect("an endpoint").connect().await.expect("connected");
        let mut agents = AgentsClient::with_interceptor(channel, credential);
        let hello =
            v1::Hello { agent: "west".into(), instance: 1, address: "127.0.0.1:7".into(), ..Default::default() };
        let hello = v1::AgentMessage { kind: Some(v1::agent_message::Kind::Hello(hello)) };
        let error = agents.attach(stream::iter([hello])).await.expect_err("no secret");
        assert_eq!(error.code(), Code::Unauthenticated, "{error}");
    }
    goes_on(&mut cluster).await;
}

#[tokio::test]
async fn a_forged_term_just_within_the_limit_strands_no_node() {
    let cluster = used().await;
    for name in ["After", "Again"] {
        let leader = cluster.leader().await;
        let term = status(&cluster, leader).await.term + (1 << 32);
        let follower = leader % 3 + 1;
        // Forged in the leader's name. The leader must not conclude that it was elected in that term.
        let forged = append(((term, leader), true), None, vec![]);
        let answers = peer(&cluster, follower).await.append_entries(to(follower, stream::iter([forged]))).await;
        let end = ending(answers.expect("a stream").into_inner()).await;
        assert!(end.is_none(), "nothing tells it from the word of a leader");
        write(&cluster.client(), name).await.expect("written");
        for id in 1..=3 {
            applies(&cluster, id, &["Before", name]).await;
        }
    }
}

/// The preamble of a connection between nodes.
fn announcement() -> Vec<u8> {
    let settings = [0, 6, 0, 0, 0x52, 0x52];
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &[0, 0, 6, 4, 0, 0, 0, 0, 0][..], &settings].concat()
}

#[tokio::test]
async fn unauthenticated_connections_do_not_crowd_out_nodes_and_clients() {
    let (secret, places) = (ClusterSecret::generate(), 64);
    let mut cluster = Cluster::start(3, move |config| {
        let connections = ConnectionLimits { connections: places, ..ConnectionLimits::default() };
        NodeConfig { secret: Some(secret.clone()), connections, ..config }
    });
    write(&cluster.client(), "Before").await.expect("written");
    let mut strangers = Vec::new();
    for id in 1..=3 {
        for beginning in [announcement(), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec()] {
            for _ in 0..2 * places {
                let mut stranger = TcpStream::connect(cluster.endpoint(id)).await.expect("connected");
                // The write fails if the node has already evicted this connection.
                let _ = stranger.write_all(&beginning).await;
                strangers.push(stranger);
            }
        }
    }
    goes_on(&mut cluster).await;
    drop(strangers);
}

#[tokio::test]
async fn nothing_is_logged_that_could_not_be_applied_or_does_not_fit() {
    let mut cluster = used().await;
    let (follower, leader) = (cluster.follower().await, cluster.leader().await);
    let before = status(&cluster, follower).await;
    let (term, end) = (before.term, before.last_log_index);
    let leads = ((term, leader), true);
    let last = (term, leader);
    let entry = |index: u64, payload| vec![((last, index), payload)];
    let unreadable = || Payload::Normal(b"zzzzzzzz".to_vec());
    let lonely = (vec![BTreeSet::new()], BTreeMap::new());
    let forged = [
        (append(((term, 99), true), None, vec![]), "node 99 is not a member"),
        (append(((u64::MAX, leader), true), None, vec![]), "implausibly high"),
        (append(((term, follower), true), None, vec![]), "this node itself"),
        (append(((term, leader), false), None, vec![]), "the vote has the wrong kind: a leader's where"),
        (append(leads, Some((last, end)), entry(end + 1, unreadable())), "cannot be read"),
        (append(leads, Some((last, end)), entry(end + 1, Payload::Normal(vec![9, 9, 9]))), "format version 9"),
        (append(leads, Some((last, end)), entry(end + 5, Payload::Blank)), "expected entry"),
        (append(leads, Some((last, end)), entry(end + 1, Payload::Membership(lonely))), "without voters"),
        (append(leads, Some(((term + 1, leader), end)), vec![]), "later terms"),
        (append(leads, Some((last, u64::MAX - 1)), entry(u64::MAX, Payload::Blank)), "implausibly high"),
        (
            append(
                leads,
                Some((last, end)),
                vec![(((term, leader), end + 1), Payload::Blank), (((0, 1), end + 2), Payload::Blank)],
            ),
            "earlier term",
        ),
        // Conflicts with a committed entry.
        (append(((term + 1, leader), true), None, vec![(((term + 1, leader), 0), Payload::Blank)]), "committed entry"),
    ];
    for (forged, reason) in forged {
        let mut peer = peer(&cluster, follower).await;
        let answers = peer.append_entries(to(follower, stream::iter([forged]))).await.expect("a stream");
        let error = ending(answers.into_inner()).await.unwrap_or_else(|| panic!("not refused: {reason}"));
        refused(&error, reason);
    }
    goes_on(&mut cluster).await;
}

/// The error that ends a response stream, if any.
async fn ending(mut answers: tonic::Streaming<RaftMessage>) -> Option<Status> {
    loop {
        match answers.message().await {
            Ok(Some(_)) => {}
            Ok(None) => return None,
            Err(error) => return Some(error),
        }
    }
}

fn header(vote: Vote, last: LogId, members: &[u64], data: &[u8], announced: u64) -> bytes::Bytes {
    let nodes: BTreeMap<u64, String> = members.iter().map(|id| (*id, format!("127.0.0.1:{id}"))).collect();
    let configs: Vec<BTreeSet<u64>> = vec![members.iter().copied().collect()];
    let membership = (Some(last), (configs, nodes));
    let meta = (Some(last), membership, String::new());
    let checksum = *blake3::hash(data).as_bytes();
    HEADER.encode(&(vote, meta, announced, checksum)).into()
}

#[tokio::test]
async fn a_snapshot_is_validated_before_it_is_received_and_before_it_is_installed() {
    let mut cluster = used().await;
    let (follower, leader) = (cluster.follower().await, cluster.leader().await);
    let term = status(&cluster, follower).await.term;
    let (leads, last) = (((term, leader), true), ((term, leader), 1_000));
    let data = vec![b'z'; 4 << 20];
    let whole = data.len() as u64;
    let forged = [
        (header(((u64::MAX, 99), true), last, &[1, 2, 3], &data, whole), "node 99 is not a member"),
        (header(((u64::MAX, leader), true), last, &[1, 2, 3], &data, whole), "implausibly high"),
        (header(leads, ((term + 1, leader), 1_000), &[1, 2, 3], &data, whole), "later terms"),
        (header(leads, ((term, leader), 0), &[1, 2, 3], &data, whole), "committed entry"),
        (header(leads, last, &[], &data, whole), "without voters"),
        (header(leads, last, &[1, 2, 3], &data, 1 << 40), "are allowed"),
        (header(leads, last, &[1, 2, 3], &data, whole - 1), "not match its header"),
        (header(leads, last, &[1, 2, 3], &data, whole + 1), "not match its header"),
        (header(leads, last, &[1, 2, 3], b"other", whole), "not match its header"),
        (header(leads, last, &[1, 2, 3], &data, whole), "cannot be read"),
    ];
    for (header, reason) in forged {
        let mut peer = peer(&cluster, follower).await;
        let mut chunks: Vec<SnapshotChunk> = data
            .chunks(1 << 20)
            .map(|part| SnapshotChunk { offset: 0, header: bytes::Bytes::new(), data: part.to_vec().into() })
            .collect();
        chunks[0].header = header;
        let error = peer.install_snapshot(to(follower, stream::iter(chunks))).await.expect_err(reason);
        refused(&error, reason);
    }
    let left: Vec<_> = std::fs::read_dir(cluster.nodes[&follower].folder.path())
        .expect("a folder")
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.starts_with(".tmp"))
        .collect();
    assert!(left.is_empty(), "{left:?}");
    goes_on(&mut cluster).await;
}

#[tokio::test]
async fn one_snapshot_is_received_at_a_time() {
    let mut cluster = used().await;
    let (follower, leader) = (cluster.follower().await, cluster.leader().await);
    let term = status(&cluster, follower).await.term;
    let data = vec![b'z'; 1 << 20];
    let begin = || SnapshotChunk {
        offset: 0,
        header: header(((term, leader), true), ((term, leader), 1_000), &[1, 2, 3], &data, 2 << 20),
        data: data.clone().into(),
    };
    let start = async || {
        let (chunks, held) = tokio::sync::mpsc::channel(1);
        chunks.send(begin()).await.expect("room");
        let mut peer = peer(&cluster, follower).await;
        let held = tokio_stream::wrappers::ReceiverStream::new(held);
        (chunks, tokio::spawn(async move { peer.install_snapshot(to(follower, held)).await }))
    };
    let (mut chunks, mut waiting) = start().await;
    // The first transfer has started once the second is rejected because of it.
    wait_until("the first to have its turn", async || {
        if waiting.is_finished() {
            // The second transfer won the race.
            (chunks, waiting) = start().await;
        }
        let mut second = peer(&cluster, follower).await;
        let error = second.install_snapshot(to(follower, stream::iter([begin()]))).await.expect_err("not whole");
        (error.code() == Code::ResourceExhausted && !waiting.is_finished()).then_some(())
    })
    .await;
    drop(chunks);
    refused(&waiting.await.expect("no panic").expect_err("not whole"), "not match its header");
    goes_on(&mut cluster).await;
}

#[tokio::test]
async fn an_interrupted_snapshot_transfer_resumes() {
    let mut cluster = used().await;
    let (follower, leader) = (cluster.follower().await, cluster.leader().await);
    let term = status(&cluster, follower).await.term;
    let header = |data: &[u8]| header(((term, leader), true), ((term, leader), 1_000), &[1, 2, 3], data, 6);
    let part = |of: &[u8], from: usize, to: usize| SnapshotChunk {
        header: header(of),
        offset: from as u64,
        data: of[from..to].to_vec().into(),
    };
    let node = peer(&cluster, follower).await;
    let send =
        async |part| node.clone().install_snapshot(to(follower, stream::iter([part]))).await.expect_err("no state");
    let found =
        async |of| node.clone().find_snapshot(to(follower, part(of, 0, 0))).await.expect("an answer").get_ref().bytes;
    send(part(b"uvwxyz", 0, 4)).await;
    assert_eq!((found(b"uvwxyz").await, found(b"other!").await), (4, 0));
    // Decoding is only attempted if the snapshot is complete and its checksum matches.
    refused(&send(part(b"uvwxyz", 4, 6)).await, "cannot be read");
    assert_eq!(found(b"uvwxyz").await, 0);
    assert_eq!(send(part(b"uvwxyz", 4, 6)).await.code(), Code::Aborted);
    goes_on(&mut cluster).await;
}
