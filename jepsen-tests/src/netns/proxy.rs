//! A TCP load balancer in front of the nodes. With `--proxy`, it is the only address that clients and attached workers reach.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::FutureExt;
use futures::future::BoxFuture;
use rekindle_net::transport::{ByteStream, Network, Transport};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Gives each connection to the next backend that accepts it, healthy or not. It stops when it is dropped.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    _task: JoinSet<()>,
}

impl Proxy {
    /// Listens on a free port of this host. Must be called in a runtime.
    pub fn start(host: &str, backends: Vec<String>) -> Result<Self> {
        let listener = std::net::TcpListener::bind((host, 0)).context("the proxy cannot listen")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let mut task = JoinSet::new();
        task.spawn(accept(TcpListener::from_std(listener)?, backends));
        Ok(Proxy { address, _task: task })
    }

    /// `host:port`.
    pub fn endpoint(&self) -> String {
        self.address.to_string()
    }

    /// A transport on which every other address is silent, so that a client cannot follow a redirect around the proxy.
    pub fn transport(&self) -> Transport {
        Transport::over(Arc::new(Firewall { open: self.endpoint() }))
    }
}

async fn accept(listener: TcpListener, mut backends: Vec<String>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, _)) = listener.accept().await else { continue };
        while connections.try_join_next().is_some() {}
        connections.spawn(forward(client, backends.clone()));
        backends.rotate_left(1);
    }
}

async fn forward(mut client: TcpStream, backends: Vec<String>) -> io::Result<()> {
    client.set_nodelay(true)?;
    for backend in backends {
        if let Ok(Ok(mut node)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(backend)).await {
            node.set_nodelay(true)?;
            return copy_bidirectional(&mut client, &mut node).await.map(drop);
        }
    }
    Ok(())
}

struct Firewall {
    open: String,
}

impl Network for Firewall {
    fn connect(&self, endpoint: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        if endpoint != self.open {
            return pending().boxed();
        }
        let endpoint = endpoint.to_owned();
        async move { Transport::default().open(&endpoint).await }.boxed()
    }
}
