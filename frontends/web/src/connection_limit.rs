//! Limits concurrent HTTP connections, so that a flood of them cannot take the file descriptors that the node or agent needs.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use bytes::Bytes;
use rekindle_net::owner;
use rekindle_net::transport::PrefixedStream;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Ample for the web UI: a browser opens at most six connections per host.
const MAX_CONNECTIONS: usize = 128;
/// How many further connections may be receiving their refusal. Beyond that, the oldest must end first.
const MAX_REFUSALS: usize = 32;
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(250);

pub struct LimitedListener {
    listener: TcpListener,
    permits: Arc<Semaphore>,
    refusals: JoinSet<()>,
}

/// Where a connection comes from.
#[derive(Clone, Debug)]
pub struct Peer {
    pub address: SocketAddr,
    /// Shared by the connection's requests, so that the kernel is asked once.
    is_owner: Arc<OnceLock<bool>>,
}

impl Peer {
    /// Whether it belongs to the user who runs the server at `server`.
    pub fn is_owner(&self, server: SocketAddr) -> bool {
        *self.is_owner.get_or_init(|| matches!(owner::is_from_owner(self.address, server), Ok(Some(true))))
    }
}

impl LimitedListener {
    pub fn new(listener: std::net::TcpListener) -> io::Result<Self> {
        Ok(LimitedListener {
            listener: TcpListener::from_std(listener)?,
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            refusals: JoinSet::new(),
        })
    }
}

impl Listener for LimitedListener {
    type Io = PrefixedStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let (stream, from) = Listener::accept(&mut self.listener).await;
            if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
                return (PrefixedStream::new(Bytes::new(), stream).at(permit), from);
            }
            if self.refusals.len() >= MAX_REFUSALS {
                self.refusals.join_next().await;
            }
            self.refusals.spawn(async { drop(timeout(REFUSAL_TIMEOUT, refuse(stream)).await) });
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

async fn refuse(mut stream: TcpStream) -> io::Result<u64> {
    let body = format!(r#"{{"code":"OVERLOADED","error":"the server already has {MAX_CONNECTIONS} connections"}}"#);
    let head =
        "HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nConnection: close\r\nContent-Type: application/json";
    stream.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    stream.shutdown().await?;
    // Closing a socket with an unread request would reset it, and the client could lose the reply.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

impl Connected<IncomingStream<'_, LimitedListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Self {
        Peer { address: *stream.remote_addr(), is_owner: Arc::default() }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn a_connection_beyond_the_limit_gets_a_status_until_a_slot_is_free_again() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        let address = listener.local_addr().expect("its address");
        let mut door = LimitedListener::new(listener).expect("a runtime");
        let (mut outside, mut inside) = (Vec::new(), Vec::new());
        for _ in 0..MAX_CONNECTIONS {
            outside.push(TcpStream::connect(address).await.expect("connected"));
            inside.push(door.accept().await);
        }
        let mut late = TcpStream::connect(address).await.expect("connected");
        let mut said = String::new();
        tokio::select! {
            _ = door.accept() => panic!("there was no place"),
            read = late.read_to_string(&mut said) => assert!(read.expect("no reset") > 0),
        }
        assert!(said.starts_with("HTTP/1.1 503 ") && said.contains("Retry-After: 1"), "{said}");
        inside.pop();
        let _next = TcpStream::connect(address).await.expect("connected");
        door.accept().await;
    }
}
