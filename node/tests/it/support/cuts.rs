//! A network between nodes that can be partitioned link by link.
//!
//! Cutting a link silently drops its traffic in both directions, like a pulled cable: no error, no end of stream. New
//! connections succeed once the link is restored.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, pending};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use rekindle_node::{Connector, Environment, NodeId};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};

/// Two nodes, the smaller id first.
type Pair = (u64, u64);

/// The links between a cluster's nodes. Clones share the same network.
#[derive(Clone, Default)]
pub(crate) struct Cuts(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Node IDs by address.
    addresses: BTreeMap<String, u64>,
    cut: BTreeSet<Pair>,
    /// The connections on each link.
    streams: BTreeMap<Pair, Vec<CancellationToken>>,
    /// Connection attempts over a cut link, by (from, to).
    vain: BTreeMap<(u64, u64), u64>,
    /// The link on which connection attempts get no response.
    dropping: Option<Pair>,
    /// All connection attempts, by node and endpoint.
    tries: BTreeMap<(u64, String), u64>,
}

impl Cuts {
    /// The environment for one node.
    pub(crate) fn environment(&self, id: u64, peers: &BTreeMap<NodeId, String>) -> Environment {
        self.state().addresses = peers.iter().map(|(id, endpoint)| (endpoint.clone(), id.0)).collect();
        Environment {
            connector: Arc::new(CuttableConnector { from: id, cuts: self.clone() }),
            ..Environment::default()
        }
    }

    /// Cuts every link but these.
    pub(crate) fn leave(&self, links: &[Pair]) {
        let mut state = self.state();
        let ids: Vec<u64> = state.addresses.values().copied().collect();
        let all = ids.iter().flat_map(|one| ids.iter().map(|other| (*one, *other))).filter(|(one, other)| one < other);
        let kept: BTreeSet<Pair> = links.iter().map(|(one, other)| pair(*one, *other)).collect();
        state.cut = all.filter(|link| !kept.contains(link)).collect();
        let broken: Vec<CancellationToken> =
            state.cut.clone().iter().flat_map(|link| state.streams.remove(link).unwrap_or_default()).collect();
        broken.iter().for_each(CancellationToken::cancel);
    }

    /// Drops all connection attempts on one link, or on none. Open connections are not affected.
    pub(crate) fn drop_attempts(&self, link: Option<Pair>) {
        self.state().dropping = link.map(|(one, other)| pair(one, other));
    }

    /// How often a node has failed to connect to another one.
    pub(crate) fn vain_tries(&self, from: u64, to: u64) -> u64 {
        self.state().vain.get(&(from, to)).copied().unwrap_or(0)
    }

    /// How often a node has tried to reach an endpoint.
    pub(crate) fn tries(&self, from: u64, endpoint: &str) -> u64 {
        self.state().tries.get(&(from, endpoint.to_owned())).copied().unwrap_or(0)
    }

    /// A connection from one node to another, or none if their link is cut.
    fn open(&self, from: u64, endpoint: &str) -> Option<CancellationToken> {
        let mut state = self.state();
        let token = CancellationToken::new();
        *state.tries.entry((from, endpoint.to_owned())).or_default() += 1;
        // A node that has just been added is not part of the simulated network yet.
        let Some(to) = state.addresses.get(endpoint).copied() else { return Some(token) };
        if state.cut.contains(&pair(from, to)) || state.dropping == Some(pair(from, to)) {
            *state.vain.entry((from, to)).or_default() += 1;
            return None;
        }
        state.streams.entry(pair(from, to)).or_default().push(token.clone());
        Some(token)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic")
    }
}

fn pair(one: u64, other: u64) -> Pair {
    (one.min(other), one.max(other))
}

/// A node's connector.
#[derive(Clone)]
struct CuttableConnector {
    from: u64,
    cuts: Cuts,
}

impl Connector for CuttableConnector {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.clone())
    }
}

impl Service<Uri> for CuttableConnector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let CuttableConnector { from, cuts } = self.clone();
        Box::pin(async move {
            let endpoint = uri.authority().map_or_default(ToString::to_string);
            let Some(token) = cuts.open(from, &endpoint) else { return pending().await };
            let tcp = TcpStream::connect(&endpoint).await?;
            tcp.set_nodelay(true)?;
            Ok(TokioIo::new(Stream { tcp, cut: token }))
        })
    }
}

/// A connection that goes silent when its link is cut.
struct Stream {
    tcp: TcpStream,
    cut: CancellationToken,
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.cut.is_cancelled() { Poll::Pending } else { Pin::new(&mut self.tcp).poll_read(cx, buf) }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.cut.is_cancelled() { Poll::Pending } else { Pin::new(&mut self.tcp).poll_write(cx, buf) }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.cut.is_cancelled() { Poll::Pending } else { Pin::new(&mut self.tcp).poll_flush(cx) }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.cut.is_cancelled() { Poll::Pending } else { Pin::new(&mut self.tcp).poll_shutdown(cx) }
    }
}
