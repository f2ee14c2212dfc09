//! Runs a node's two gRPC servers behind one listener: one for other nodes, on Raft's threads, and one for clients.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use rekindle_net::server::request_limits::{Limits as Memory, RequestLimitLayer};
use rekindle_net::server::slots::PeerKind;
use rekindle_net::transport::Transport;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::{JoinHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;

use super::tunnel;
use crate::access::authorization::Admission;
use crate::net::listener::{self, SplitIncoming};
use crate::runtime::threads::Threads;

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent HTTP/2 streams per connection.
const MAX_CONCURRENT_STREAMS: u32 = 1024;

/// The transport and the authentication of incoming connections.
pub(crate) struct ServerSecurity {
    pub(crate) transport: Transport,
    pub(crate) admission: Arc<Admission>,
}

/// The task of one server.
pub(crate) type ServerTask = JoinHandle<Result<(), tonic::transport::Error>>;

/// Serves nodes on Raft's threads, and clients on the current runtime.
pub(crate) fn serve<IO, E>(
    threads: &Threads,
    (incoming, ServerSecurity { transport, admission }): (
        impl Stream<Item = Result<IO, E>> + Send + 'static,
        ServerSecurity,
    ),
    for_nodes: Routes,
    for_clients: Routes,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> [ServerTask; 2]
where
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    E: Into<Box<dyn std::error::Error + Send + Sync>> + Send + 'static,
{
    let SplitIncoming { nodes, clients, mut workers } = {
        let _context = threads.handle().enter();
        listener::sort(incoming, transport.clone(), tasks, stop.clone())
    };
    let for_workers = Arc::clone(&admission);
    tasks.spawn(stop.clone().run_until_cancelled_owned(async move {
        let mut tunnels = JoinSet::new();
        while let Some(Ok(worker)) = workers.recv().await {
            while tunnels.try_join_next().is_some() {}
            tunnels.spawn(tunnel::relay(worker, transport.clone(), Arc::clone(&for_workers)));
        }
    }));
    let until = || stop.clone().cancelled_owned();
    let guard = admission.guard.clone();
    let from_nodes = RequestLimitLayer::new(
        Memory::default(),
        PeerKind::Node,
        Arc::new(move |headers| guard.is_authenticated(headers)),
    );
    let from_clients =
        from_nodes.for_peers(PeerKind::Client, Arc::new(move |headers| admission.is_authenticated(headers)));
    let for_nodes = server().layer(from_nodes).add_routes(for_nodes);
    let for_clients = server().layer(from_clients).add_routes(for_clients);
    let for_nodes = for_nodes.serve_with_incoming_shutdown(ReceiverStream::new(nodes), until());
    let for_clients = for_clients.serve_with_incoming_shutdown(ReceiverStream::new(clients), until());
    [threads.handle().spawn(for_nodes), tokio::spawn(for_clients)]
}

/// The settings shared by both servers.
fn server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
}
