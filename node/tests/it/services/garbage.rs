//! Sends random bytes and almost valid messages to every RPC of a node.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::TcpStream;

use bytes::{Buf, BufMut, Bytes};
use futures::stream;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use rekindle_proto::payload::Format;
use rekindle_proto::v1;
use tokio::time::{Duration, timeout};
use tonic::Status;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};

use crate::support::harness::{Cluster, wait_until};
use crate::support::schema::Schema;
use crate::support::sessions::{has_applied, session, write};
use crate::support::stand_in::Agent;

const MESSAGE: Format = Format::wire("message of a node", 1);
const START: &str = "Applications/Start";
const ROUNDS: usize = 12;
/// Short, because an RPC that mistakes garbage for the start of a request may wait for the rest.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);

/// A codec that passes bytes through unchanged.
#[derive(Clone, Copy, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Random bytes, or a message with a valid prefix.
fn forged(random: &mut SmallRng) -> Bytes {
    let mut noise = vec![0; random.random_range(0..200)];
    random.fill_bytes(&mut noise);
    let candidate = ((random.random_range(0..4_u64), random.random_range(0..4_u64)), random.random_bool(0.5));
    let mut inner = MESSAGE.encode(&(candidate, Some(((0_u64, 1_u64), random.random_range(0..9_u64))), false));
    if random.random_bool(0.5) {
        inner.truncate(random.random_range(0..=inner.len()));
        inner.extend_from_slice(&noise);
    }
    match random.random_range(0..4) {
        0 => noise.into(),
        1 => prost::Message::encode_to_vec(&v1::RaftMessage { payload: inner.into() }).into(),
        2 => prost::Message::encode_to_vec(&v1::SnapshotChunk { offset: 0, header: inner.into(), data: noise.into() })
            .into(),
        _ => {
            let mut hello = prost::Message::encode_to_vec(&v1::AgentMessage {
                kind: Some(v1::agent_message::Kind::Hello(v1::Hello {
                    token: noise,
                    cluster: inner,
                    ..<_>::default()
                })),
            });
            hello.truncate(random.random_range(0..=hello.len()));
            hello.into()
        }
    }
}

async fn call(channel: &Channel, id: u64, call: &str, messages: Vec<Bytes>) {
    let mut grpc = Grpc::new(channel.clone());
    let mut request = tonic::Request::new(stream::iter(messages));
    request.metadata_mut().insert("rekindle-node", format!("test/{id}").parse().expect("a value"));
    let path: PathAndQuery = format!("/rekindle.v1.{call}").parse().expect("a path");
    let said = async {
        grpc.ready().await.ok()?;
        let mut answers = grpc.streaming(request, path, Raw).await.ok()?.into_inner();
        while let Ok(Some(_)) = answers.message().await {}
        Some(())
    };
    // Any response is fine, and so is none.
    let _ = timeout(RESPONSE_TIMEOUT, said).await;
}

#[allow(clippy::print_stdout, reason = "a test says its seed")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_at_every_call_changes_nothing() {
    let seed: u64 = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(rand::random);
    println!("SEED={seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    let mut cluster = Cluster::start(3, |config| config);
    let client = cluster.client();
    write(&client, "Before").await.expect("written");
    let mut channels = BTreeMap::new();
    for id in 1..=3 {
        let endpoint = Endpoint::from_shared(format!("http://{}", cluster.endpoint(id))).expect("an endpoint");
        channels.insert(id, endpoint.connect_lazy());
    }
    for _ in 0..ROUNDS {
        for (name, _) in Schema::read().calls() {
            let id = random.random_range(1..=3);
            let messages = (0..random.random_range(1..4)).map(|_| forged(&mut random)).collect();
            call(&channels[&id], id, &name, messages).await;
        }
        let mut noise = vec![0; 300];
        random.fill_bytes(&mut noise);
        if random.random_bool(0.5) {
            noise.splice(..24, *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        }
        let mut raw = TcpStream::connect(cluster.nodes[&random.random_range(1..=3)].address).expect("a connection");
        // The node may close it while it is being written.
        let _ = raw.write_all(&noise);
    }
    write(&client, "After").await.expect("the cluster goes on");
    for id in 1..=3 {
        let client = cluster.client_of(id);
        let status = client.get_status(v1::GetStatusRequest { stale: true, digest: false }).await.expect("a status");
        assert!(status.term < 1_000, "a forged term was believed");
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.restart(id);
    }
    for id in 1..=3 {
        let client = cluster.client_of(id);
        let has_all = async || has_applied(&client, &["Before", "After"]).await.then_some(());
        wait_until("every node to have everything", has_all).await;
    }
}

/// Sends well-formed requests, which get past decoding. `ROUNDS` sets the number per RPC.
#[allow(clippy::print_stdout, reason = "a test says its seed")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_of_a_client_breaks_a_node() {
    let setting = |name| std::env::var(name).ok().and_then(|number| number.parse::<u64>().ok());
    let seed = setting("SEED").unwrap_or_else(rand::random);
    println!("SEED={seed}");
    let (mut random, schema) = (SmallRng::seed_from_u64(seed), Schema::read());
    let mut cluster = Cluster::start(1, |config| config);
    let client = cluster.client();
    let channel = client.find_leader().await.expect("a leader").channel;
    let calls = schema.calls().into_iter().filter(|(name, _)| name.starts_with("Cluster/") || name == START);
    // Skip RPCs that make the node connect to an arbitrary address.
    let calls: Vec<_> = calls.filter(|(_, input)| !schema.has_field(input, "endpoint")).collect();
    tokio::spawn(Agent::attach(&cluster, 1).await.0.stand_by());
    for round in 0..setting("ROUNDS").unwrap_or(60) {
        let name = format!("s{round}");
        write(&client, &name).await.expect("started");
        let words = [("session", name.as_str()), ("app", "ping"), ("role", "A"), ("agent", "west")];
        for (called, input) in &calls {
            let mut message = schema.message(input, &words, &mut random);
            if called == START {
                // Later fields override earlier ones, so this yields a valid request with some fields changed.
                message.splice(..0, prost::Message::encode_to_vec(&session(&format!("{name}-changed"))));
            }
            let mut grpc = Grpc::new(channel.clone());
            grpc.ready().await.expect("the node is there");
            let path = format!("/rekindle.v1.{called}").parse().expect("a path");
            let answer = grpc.server_streaming(tonic::Request::new(Bytes::from(message)), path, Raw);
            // The fake agent never answers, so timeouts are expected. A task that panics resets its stream.
            if let Ok(Err(status)) = timeout(RESPONSE_TIMEOUT / 10, answer).await {
                assert!(!status.details().is_empty(), "{called}, round {round}: no refusal of ours: {status}");
            }
        }
    }
    cluster.kill(1);
    cluster.restart(1);
    write(&client, "After").await.expect("its log can be applied again");
}
