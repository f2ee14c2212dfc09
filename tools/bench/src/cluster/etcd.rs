//! A three-node etcd cluster on this machine, with default settings, and a client for the calls that are measured.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rekindle_net::transport::Transport;
use rekindle_proto::codec::Codec;
use tokio::time::{sleep, timeout};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

const NODES: usize = 3;
/// How long to wait for the cluster to start or elect a leader.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between polls for the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The value of each write, about the size of a write request to Rekindle.
const VALUE: [u8; 32] = [b'x'; 32];

/// The running nodes. They are killed when this is dropped.
pub(super) struct Etcd {
    program: PathBuf,
    folder: PathBuf,
    /// The client URL and the peer URL of each node.
    addresses: Vec<[String; 2]>,
    nodes: Vec<Child>,
}

impl Etcd {
    /// Starts a new cluster with its data below `folder`, and waits until it accepts writes.
    pub(super) async fn start(program: &Path, folder: &Path) -> Result<Self> {
        // Find free ports by binding and releasing them. Another process is unlikely to take one in between.
        let listeners = (0..NODES * 2).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let addresses = listeners.iter().map(|listener| Ok(format!("http://{}", listener.local_addr()?)));
        let addresses = addresses.collect::<Result<Vec<String>>>()?;
        let addresses = addresses.as_chunks().0.to_vec();
        drop(listeners);
        let mut etcd = Etcd { program: program.to_owned(), folder: folder.to_owned(), addresses, nodes: Vec::new() };
        for number in 0..NODES {
            let node = etcd.spawn(number)?;
            etcd.nodes.push(node);
        }
        let mut client = etcd.client()?;
        let end = Instant::now() + START_TIMEOUT;
        while client.write(Duration::from_secs(1)).await.is_err() {
            if Instant::now() > end {
                bail!("etcd did not start; its log is in {} while this command runs", folder.display());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(etcd)
    }

    fn spawn(&self, number: usize) -> Result<Child> {
        let [clients, peers] = &self.addresses[number];
        let cluster: Vec<_> =
            (0..).zip(&self.addresses).map(|(other, [_, peers])| format!("n{other}={peers}")).collect();
        let words = File::options().create(true).append(true).open(self.folder.join(format!("etcd-{number}.log")))?;
        Command::new(&self.program)
            .args(["--name", &format!("n{number}"), "--initial-cluster", &cluster.join(",")])
            .args(["--listen-client-urls", clients, "--advertise-client-urls", clients])
            .args(["--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers])
            .args(["--logger", "zap", "--log-level", "error", "--data-dir"])
            .arg(self.folder.join(format!("etcd-{number}")))
            .stdin(Stdio::null())
            .stdout(words.try_clone()?)
            .stderr(words)
            .spawn()
            .with_context(|| format!("cannot start `{}`", self.program.display()))
    }

    /// Process ids.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Child::id).collect()
    }

    /// A new connection to each node.
    pub(super) fn client(&self) -> Result<Client> {
        let connect = |[clients, _]: &[String; 2]| {
            let endpoint = Endpoint::from_shared(clients.clone())?.tcp_nodelay(true);
            anyhow::Ok(Transport::default().connect_lazy(&endpoint))
        };
        Ok(Client { nodes: self.addresses.iter().map(connect).collect::<Result<_>>()?, at: 0 })
    }

    /// Waits until all nodes agree on a leader, and returns that node's index.
    pub(super) async fn leader(&self) -> Result<usize> {
        let client = self.client()?;
        let end = Instant::now() + START_TIMEOUT;
        while Instant::now() < end {
            let mut known = Vec::new();
            for node in 0..NODES {
                known.push(client.status(node).await.ok());
            }
            let leader = known[0].as_ref().map(|status| status.leader).filter(|leader| *leader != 0);
            if leader.is_some() && known.iter().all(|status| status.as_ref().map(|status| status.leader) == leader) {
                let place = known.iter().flatten().position(|status| Some(status.member()) == leader);
                return place.context("etcd's leader is not one of its members");
            }
            sleep(POLL_INTERVAL).await;
        }
        bail!("etcd has no leader")
    }

    /// Kills a node.
    pub(super) fn kill(&mut self, number: usize) -> Result<()> {
        self.nodes[number].kill()?;
        self.nodes[number].wait()?;
        Ok(())
    }

    /// Restarts the nodes that have exited.
    pub(super) fn revive(&mut self) -> Result<()> {
        for number in 0..NODES {
            if self.nodes[number].try_wait()?.is_some() {
                self.nodes[number] = self.spawn(number)?;
            }
        }
        Ok(())
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // Fails only if it has ended.
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

/// A client that sends requests to one node, and switches to the next node after a failure.
#[derive(Clone)]
pub(super) struct Client {
    nodes: Arc<[Channel]>,
    at: usize,
}

impl Client {
    /// Sets the node that the client uses first.
    pub(super) fn with(mut self, node: usize) -> Self {
        self.at = node;
        self
    }

    /// A write, which is acknowledged once a majority has it on disk.
    pub(super) async fn write(&mut self, within: Duration) -> Result<(), Status> {
        let put = Put { key: b"nobody".to_vec(), value: VALUE.to_vec() };
        self.ask(put, "/etcdserverpb.KV/Put", within).await
    }

    /// A linearizable read, for which the leader confirms its leadership.
    pub(super) async fn read(&mut self, within: Duration) -> Result<(), Status> {
        self.ask(Range { key: b"nothing".to_vec() }, "/etcdserverpb.KV/Range", within).await
    }

    async fn ask<Q: prost::Message + Send + Sync + 'static>(
        &mut self,
        question: Q,
        path: &'static str,
        within: Duration,
    ) -> Result<(), Status> {
        let answer = timeout(within, call::<Q, IgnoredResponse>(self.nodes[self.at].clone(), question, path)).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out")));
        if answer.is_err() {
            self.at = (self.at + 1) % self.nodes.len();
        }
        answer.map(drop)
    }

    async fn status(&self, node: usize) -> Result<StatusResponse, Status> {
        let asked = call(self.nodes[node].clone(), IgnoredResponse {}, "/etcdserverpb.Maintenance/Status");
        timeout(Duration::from_secs(1), asked)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out")))
    }
}

async fn call<Q, R>(channel: Channel, question: Q, path: &'static str) -> Result<R, Status>
where
    Q: prost::Message + Send + Sync + 'static,
    R: prost::Message + Default + Send + Sync + 'static,
{
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let codec = Codec::<Q, R>::default();
    Ok(client.unary(Request::new(question), PathAndQuery::from_static(path), codec).await?.into_inner())
}

// The required subset of etcd's messages. The field numbers are from its `rpc.proto`.

/// Any response whose content is not needed.
#[derive(Clone, PartialEq, prost::Message)]
struct IgnoredResponse {}

#[derive(Clone, PartialEq, prost::Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Range {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

impl StatusResponse {
    fn member(&self) -> u64 {
        self.header.as_ref().map_or_default(|header| header.member)
    }
}
