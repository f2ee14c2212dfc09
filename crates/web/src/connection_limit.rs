//! Limits concurrent HTTP connections, so that a flood of them cannot take the file descriptors that the node or agent needs.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use bytes::Bytes;
use rekindle_net::owner;
use rekindle_net::transport::PrefixedStream;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

/// Ample for the web UI: a browser opens at most six connections per host.
const MAX_CONNECTIONS: usize = 128;

pub struct LimitedListener {
    listener: TcpListener,
    permits: Arc<Semaphore>,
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
        *self.is_owner.get_or_init(|| owner::is_from_owner(self.address, server))
    }
}

impl LimitedListener {
    pub fn new(listener: std::net::TcpListener) -> io::Result<Self> {
        Ok(LimitedListener {
            listener: TcpListener::from_std(listener)?,
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
        })
    }
}

impl Listener for LimitedListener {
    type Io = PrefixedStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let (stream, from) = Listener::accept(&mut self.listener).await;
            // A connection beyond the limit is closed immediately.
            if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
                return (PrefixedStream::new(Bytes::new(), stream).at(permit), from);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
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
    async fn a_connection_beyond_the_limit_is_closed_until_a_slot_is_free_again() {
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
        let mut said = [0; 8];
        tokio::select! {
            _ = door.accept() => panic!("there was no place"),
            read = late.read(&mut said) => assert_eq!(read.unwrap_or(0), 0),
        }
        inside.pop();
        let _next = TcpStream::connect(address).await.expect("connected");
        door.accept().await;
    }
}
