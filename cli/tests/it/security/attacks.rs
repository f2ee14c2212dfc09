//! Hostile traffic on a running node's port. Each message is rejected with a reason, the log has one line per kind
//! rather than per message, nothing is stored, and other clients are unaffected.
//!
//! The node's own tests cover the individual rejections.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use rekindle_proto::payload::Format;
use rekindle_proto::v1::agents_client::AgentsClient;
use rekindle_proto::v1::raft_client::RaftClient;
use rekindle_proto::v1::{self, RaftMessage, SnapshotChunk, agent_message};
use rekindle_rpc::find_leader;
use rekindle_testkit::reserve_port;
use tokio_stream::StreamExt;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::http;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::harness::cluster::{Cluster, NODES, ping, until};
use crate::harness::support::{Running, TEST_TIMEOUT, finish, rekindle, wait_for};

const MESSAGE: Format = Format::wire("message of a node", 1);
/// How often each forged message is sent.
const REPETITIONS: usize = 50;
/// Each kind of rejection is logged at most once in this time.
const LOG_INTERVAL_SECS: u64 = 10;

async fn connect(endpoint: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{endpoint}")).expect("an endpoint");
    endpoint.connect().await.expect("connected")
}

fn to<T>(node: usize, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("rekindle-node", format!("rekindle/{}", node + 1).parse().expect("a value"));
    request
}

/// Term and node, and whether the vote is committed. The consensus library's encoding has no field names.
type Vote = ((u64, u64), bool);
type LogId = ((u64, u64), u64);

/// A vote request from the unknown node 99, for the highest possible term.
fn vote() -> RaftMessage {
    let question: (Vote, Option<LogId>, bool) = (((u64::MAX, 99), false), None, true);
    RaftMessage { payload: MESSAGE.encode(&question).into() }
}

/// Sends one forged message of each kind. Returns each kind's name in the log and its rejection.
async fn forge(channel: &Channel, node: usize) -> Vec<(&'static str, Status)> {
    let mut peer = RaftClient::new(channel.clone());
    let garbage = RaftMessage { payload: Bytes::from_static(b"\x01garbage") };
    let chunk =
        SnapshotChunk { offset: 0, header: Bytes::from_static(b"\x02garbage"), data: Bytes::from_static(b"zzz") };
    let hello = v1::Hello { agent: "a b".into(), instance: 1, address: "127.0.0.1:7".into(), ..Default::default() };
    let hello = v1::AgentMessage { kind: Some(agent_message::Kind::Hello(hello)) };
    let mut refused = vec![
        ("a vote from another node", peer.vote(to(node, vote())).await.expect_err("a stranger")),
        ("a call from another node", peer.vote(to(node + 1, vote())).await.expect_err("of another node")),
        (
            "a snapshot from another node",
            peer.install_snapshot(to(node, tokio_stream::iter([chunk]))).await.expect_err("garbage"),
        ),
        (
            "a transfer of the leadership from another node",
            peer.transfer_leader(to(node, garbage.clone())).await.expect_err("garbage"),
        ),
        (
            "an agent",
            AgentsClient::new(channel.clone()).attach(tokio_stream::iter([hello])).await.expect_err("no name"),
        ),
    ];
    let mut answers =
        peer.append_entries(to(node, tokio_stream::iter([garbage]))).await.expect("a stream").into_inner();
    let refusal = answers.next().await.expect("an answer").expect_err("garbage");
    refused.push(("a stream of entries from another node", refusal));
    refused
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_forged_messages_logs_one_line_per_kind_and_does_no_harm() {
    let mut site = Cluster::new(NODES).start(&[]);
    let client = site.rpc();
    client.deploy(ping()).await.expect("deployed");
    let leader = find_leader(&site.endpoints, TEST_TIMEOUT).await.expect("a leader").node_id;
    let leader = usize::try_from(leader).expect("a node") - 1;
    let (channel, begin) = (connect(&site.endpoints[leader]).await, Instant::now());
    let mut kinds = Vec::new();
    for _ in 0..REPETITIONS {
        kinds = forge(&channel, leader).await;
        assert!(kinds.iter().all(|(_, status)| !status.message().is_empty()), "{kinds:?}");
    }
    let most = usize::try_from(1 + begin.elapsed().as_secs() / LOG_INTERVAL_SECS).expect("a short test");
    let log = site.node_log(leader);
    for (kind, _) in &kinds {
        let told = log.lines().filter(|line| line.contains(&format!("rejected {kind}"))).count();
        assert!((1..=most).contains(&told), "{kind}: {told} lines\n{log}");
    }
    for other in (0..NODES).filter(|other| *other != leader) {
        let log = site.node_log(other);
        assert!(!log.contains("rejected a"), "{log}");
    }
    site.all_run();
    // Nothing was stored: all nodes restart, reject the messages again, and keep working.
    for node in &mut site.nodes {
        node.kill();
    }
    for node in 0..NODES {
        site.restart_node(node);
    }
    for node in 0..NODES {
        // A restarted node takes a moment to listen, and another to take part in consensus.
        until("the node to refuse the vote again", async || {
            let endpoint = Endpoint::from_shared(format!("http://{}", site.endpoints[node])).expect("an endpoint");
            let Ok(channel) = endpoint.connect().await else { return false };
            let refused = RaftClient::new(channel).vote(to(node, vote())).await.expect_err("a stranger");
            refused.message().contains("node 99 is not a member")
        })
        .await;
        let status = v1::GetStatusRequest { stale: true, digest: false };
        let status = site.rpc_to(node).get_status(status).await.expect("a status");
        assert!(status.term < 1_000, "the term of node {node} is a forged one");
    }
    assert_eq!(client.list_apps().await.expect("a list").len(), 1);
}

struct SingleNode {
    node: Running,
    endpoint: String,
    folder: tempfile::TempDir,
}

impl SingleNode {
    /// Starts a node with this limit on open files.
    fn start(files: u32) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let endpoint = format!("127.0.0.1:{}", reserve_port());
        let log = fs::File::create(folder.path().join("log")).expect("a log");
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit -n {files}; exec \"$0\" \"$@\""), env!("CARGO_BIN_EXE_rekindle")]);
        shell.args(["node", "start", "--id", "1", "--peers", &format!("1={endpoint}"), "--data-dir"]);
        shell.arg(folder.path().join("node")).args(["--log", "info", "--color", "never"]);
        let node = Running::start(shell.stdin(Stdio::null()).stderr(log));
        let alone = SingleNode { node, endpoint, folder };
        wait_for("the node to lead", || alone.answers());
        alone
    }

    fn answers(&self) -> bool {
        let asked = ["cluster", "status", "--endpoints", &self.endpoint, "--timeout", "10s", "-o", "json"];
        finish(&mut rekindle(asked)).status.success()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).expect("a log")
    }

    /// A numeric field of `/proc/PID/status`.
    fn figure(&self, name: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.node.pid())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("a line of that name");
        line.trim_matches([':', '\t', ' ']).split(' ').next().expect("a value").parse().expect("a number")
    }

    /// The node's CPU time, in hundredths of a second.
    fn ticks(&self) -> u64 {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.node.pid())).expect("it runs");
        let (_, fields) = stat.rsplit_once(')').expect("a name");
        fields.split_ascii_whitespace().skip(11).take(2).map(|field| field.parse::<u64>().expect("a number")).sum()
    }

    /// Changes the node's limit on open files.
    fn allow_files(&self, files: usize) {
        let pid = self.node.pid().to_string();
        let limited = finish(Command::new("prlimit").args(["--pid", &pid, &format!("--nofile={files}:")]));
        assert!(limited.status.success(), "{}", String::from_utf8_lossy(&limited.stderr));
    }
}

#[test]
fn without_descriptors_a_node_neither_spins_nor_floods_its_log() {
    const CONNECTIONS: usize = 20;
    let alone = SingleNode::start(256);
    let open = fs::read_dir(format!("/proc/{}/fd", alone.node.pid())).expect("it runs").count();
    // The node cannot open any more descriptors.
    alone.allow_files(open.saturating_sub(1));
    let lines = || alone.log().lines().filter(|line| line.contains("temporarily not accepting connections")).count();
    let crowd: Vec<TcpStream> = (0..CONNECTIONS).filter_map(|_| TcpStream::connect(&alone.endpoint).ok()).collect();
    wait_for("the node to say that it has none", || lines() > 0);
    // Connections are always pending, so a busy-looping node would use a whole core if it got one.
    let (before, begin) = (alone.ticks(), Instant::now());
    std::thread::sleep(Duration::from_secs(3));
    let (used, passed) = (alone.ticks() - before, begin.elapsed().as_millis() / 10);
    assert!(u128::from(used) < passed / 2, "{used} of {passed} hundredths of a second");
    assert_eq!(lines(), 1, "{}", alone.log());
    drop(crowd);
    alone.allow_files(256);
    wait_for("the node to answer again", || alone.answers());
}

#[test]
fn silent_and_slow_connections_are_closed() {
    let alone = SingleNode::start(256);
    let beginnings: [&[u8]; 4] = [
        b"",
        b"PRI * HTTP/2.0",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        // An HTTP/2 SETTINGS frame, and the beginning of a request that never ends.
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00\x00\x00\x09\x01\x00\x00\x00\x00\x01\x82",
    ];
    let mut silent: Vec<TcpStream> = Vec::new();
    for beginning in beginnings.iter().cycle().take(100) {
        let mut stream = TcpStream::connect(&alone.endpoint).expect("a connection");
        stream.write_all(beginning).expect("sent");
        silent.push(stream);
    }
    assert!(alone.answers(), "others are served meanwhile");
    for stream in &mut silent {
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout");
        // Reads until the connection closes, cleanly or not. The data is irrelevant.
        let ended = stream.read_to_end(&mut Vec::new());
        let waits = |error: &std::io::Error| error.kind() == std::io::ErrorKind::WouldBlock;
        assert!(!ended.is_err_and(|error| waits(&error)), "it is still connected after {TEST_TIMEOUT:?}");
    }
    assert!(alone.answers());
}

/// Makes a call that announces a 15 MiB message and never completes it. Counts the bytes that the node accepts.
async fn unfinished(endpoint: String, taken: Arc<AtomicUsize>) {
    const MESSAGE_BYTES: u32 = 15 << 20;
    const CHUNK_BYTES: usize = 64 << 10;
    let mut channel = connect(&endpoint).await;
    let prefix = [&[0], &MESSAGE_BYTES.to_be_bytes()[..]].concat();
    let piece = Bytes::from(vec![b'z'; CHUNK_BYTES]);
    let pieces = (1..MESSAGE_BYTES as usize / CHUNK_BYTES).map(move |_| {
        taken.fetch_add(CHUNK_BYTES, Ordering::Relaxed);
        piece.clone()
    });
    let frames = std::iter::once(Bytes::from(prefix)).chain(pieces).map(|piece| Ok::<_, Status>(Frame::data(piece)));
    let body = StreamBody::new(tokio_stream::iter(frames).chain(tokio_stream::pending()));
    let request = http::Request::post(format!("http://{endpoint}/rekindle.v1.Applications/Deploy"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Body::new(body))
        .expect("a request");
    std::future::poll_fn(|context| channel.poll_ready(context)).await.expect("ready");
    // The call ends with the test, or when the node times it out.
    drop(channel.call(request).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_messages_use_bounded_memory() {
    const CALLS: usize = 40;
    /// Unfinished messages may use 80 MiB in total. The rest is for connection buffers and slack.
    const MAX_GROWTH_KIB: u64 = 200 << 10;
    let alone = SingleNode::start(1024);
    let before = alone.figure("VmRSS");
    let taken: Arc<AtomicUsize> = Arc::default();
    let calls: Vec<_> =
        (0..CALLS).map(|_| tokio::spawn(unfinished(alone.endpoint.clone(), Arc::clone(&taken)))).collect();
    // Wait until no more bytes are accepted: either all were sent, or the node has stopped reading.
    let (mut last, mut since, begin) = (0, Instant::now(), Instant::now());
    while since.elapsed() < Duration::from_secs(1) || last == 0 {
        let now = taken.load(Ordering::Relaxed);
        if now != last {
            (last, since) = (now, Instant::now());
        }
        assert!(begin.elapsed() < TEST_TIMEOUT, "it goes on and on");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let grown = alone.figure("VmRSS").saturating_sub(before);
    println!("{} MiB were taken of {CALLS} calls, the node has grown by {} MiB", last >> 20, grown >> 10);
    assert!(grown < MAX_GROWTH_KIB, "grown by {grown} KiB");
    assert!(alone.answers(), "others are served meanwhile");
    calls.iter().for_each(tokio::task::JoinHandle::abort);
}
