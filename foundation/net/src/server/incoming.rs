//! Accepts incoming connections.
//!
//! Invariants
//! * the number of connections is limited: a new one beyond the limit evicts an unauthenticated one (`slots`), or is
//!   closed at once;
//! * a connection that does not send the HTTP/2 preface in time is closed;
//! * all connections close when the server stops, even with calls in flight;
//! * while the OS cannot accept connections, retries back off;
//! * such an outage is logged once when it starts and once when it ends, however often a slot frees up in between.

use std::any::Any;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::{Stream, stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{self, Handle};
use tokio::time::{Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::slots::{PeerKind, Slot, SlotHandle, SlotPool};
use crate::backoff::Backoff;
use crate::log_throttle::LogThrottle;
use crate::owner;

/// Length of the HTTP/2 connection preface (`PRI * HTTP/2.0` and so on).
const PREFACE_BYTES: usize = 24;
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// Accepting counts as recovered after this long without a failure.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

/// Limits on incoming connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The most concurrent connections.
    pub connections: usize,
    /// The time within which a connection must send the HTTP/2 preface.
    pub handshake: Duration,
    /// The calls of other local users are refused: see [`owner`].
    pub is_owner_only: bool,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        ConnectionLimits { connections: 8_192, handshake: Duration::from_secs(5), is_owner_only: false }
    }
}

/// The endless stream of a listener's connections. All of them are closed when `stop` is cancelled.
///
/// Dropping a server's future is not enough: its connections, and with them its services, would live on in the runtime
/// for as long as the peers keep them open.
pub fn incoming(
    listener: TcpListener,
    bounds: ConnectionLimits,
    stop: CancellationToken,
) -> impl Stream<Item = io::Result<Connection>> + Send + 'static {
    let acceptor = Acceptor {
        listener,
        bounds,
        stop,
        slots: SlotPool::new(bounds.connections),
        log_throttle: LogThrottle::default(),
        backoff: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
        failure: None,
    };
    stream::unfold(acceptor, |mut acceptor| async {
        let connection = acceptor.next().await;
        Some((Ok(connection), acceptor))
    })
}

struct Acceptor {
    listener: TcpListener,
    bounds: ConnectionLimits,
    stop: CancellationToken,
    slots: Arc<SlotPool>,
    log_throttle: LogThrottle,
    backoff: Backoff,
    /// The last failure to accept a connection and its time, until accepting recovers. It has already been logged.
    failure: Option<(AcceptFailure, Instant)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AcceptFailure {
    /// The limit is reached.
    Full,
    /// The OS failed to accept a connection.
    System,
}

impl Acceptor {
    async fn next(&mut self) -> Connection {
        loop {
            match self.accept().await {
                Ok((stream, is_foreign)) => {
                    let cut = self.stop.child_token();
                    if let Some((slot, evicted)) = self.slots.take(cut.clone()) {
                        self.on_accepted();
                        if evicted && self.log_throttle.is_due("connection") {
                            tracing::warn!(
                                "the connection limit is reached: unauthenticated connections are closed first"
                            );
                        }
                        return Connection { is_foreign, ..Connection::new(stream, slot, self.bounds.handshake, cut) };
                    }
                    drop(stream);
                    let most = self.bounds.connections;
                    self.wait(AcceptFailure::Full, format!("{most} are open")).await;
                }
                // This connection closed before it was accepted, which does not affect others.
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset) => {}
                Err(error) => self.wait(AcceptFailure::System, error.to_string()).await,
            }
        }
    }

    /// The next connection, and whether its calls are refused as those of another user.
    async fn accept(&mut self) -> io::Result<(TcpStream, bool)> {
        let (stream, from) = self.listener.accept().await?;
        if !self.bounds.is_owner_only {
            return Ok((stream, false));
        }
        let is_owner = owner::is_from_owner(from, stream.local_addr()?)?.ok_or(io::ErrorKind::ConnectionAborted)?;
        Ok((stream, !is_owner))
    }

    async fn wait(&mut self, failure: AcceptFailure, why: String) {
        let known = self.failure.replace((failure, Instant::now()));
        if known.is_none_or(|(known, _)| known != failure) {
            tracing::warn!(reason = why, "temporarily not accepting connections");
        }
        // At the limit, keep rejecting connections promptly. If the OS is out of descriptors, back off.
        let pause = if failure == AcceptFailure::Full { INITIAL_BACKOFF } else { self.backoff.next_wait() };
        sleep(pause).await;
    }

    fn on_accepted(&mut self) {
        self.backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        if self.failure.take_if(|(_, last)| last.elapsed() >= QUIET_PERIOD).is_some() {
            tracing::info!("accepting connections again");
        }
    }
}

/// An accepted connection. Dropping it frees its slot.
pub struct Connection {
    stream: TcpStream,
    /// The runtime that the socket is registered with.
    runtime_id: runtime::Id,
    preface: Option<PendingPreface>,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    slot: Slot,
    is_foreign: bool,
}

/// The peer address of a call, and the slot of its connection.
#[derive(Clone)]
pub struct ConnectionInfo {
    /// The addresses, for logs.
    pub(super) tcp: TcpConnectInfo,
    pub(super) slot_handle: SlotHandle,
    /// The connection uses TLS, and the peer has presented no certificate.
    pub is_uncertified: bool,
    /// The server admits only its owner, and the peer is another user.
    pub is_foreign: bool,
}

impl ConnectionInfo {
    /// `None` for a connection of a simulated network.
    pub fn of(io: &impl Connected) -> Option<Self> {
        <dyn Any>::downcast_ref(&io.connect_info()).cloned()
    }

    /// Protects an authenticated connection that carries no calls from eviction.
    pub fn keep_slot(&self) {
        self.slot_handle.mark_authenticated(PeerKind::Client);
    }
}

/// The part of the HTTP/2 preface that the peer has yet to send, and its deadline.
struct PendingPreface {
    left: usize,
    deadline: Pin<Box<Sleep>>,
}

impl Connection {
    fn new(stream: TcpStream, slot: Slot, handshake: Duration, cut: CancellationToken) -> Self {
        // Fails only if the connection is broken, which the first read reports.
        let _ = stream.set_nodelay(true);
        let preface = PendingPreface { left: PREFACE_BYTES, deadline: Box::pin(sleep(handshake)) };
        Connection {
            stream,
            runtime_id: Handle::current().id(),
            preface: Some(preface),
            cut: Box::pin(cut.cancelled_owned()),
            slot,
            is_foreign: false,
        }
    }

    /// Registers the socket with the runtime that reads it; otherwise each packet would also wake the runtime that
    /// accepted it.
    fn move_to_current_runtime(&mut self, cx: &Context<'_>) {
        let here = Handle::current().id();
        // Without a spare descriptor, the connection stays on its old runtime.
        if std::mem::replace(&mut self.runtime_id, here) != here
            && let Ok(moved) =
                self.stream.as_fd().try_clone_to_owned().and_then(|copy| TcpStream::from_std(copy.into()))
        {
            self.stream = moved;
            // The task may have been waiting to write on the old registration.
            cx.waker().wake_by_ref();
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        ConnectionInfo {
            tcp: self.stream.connect_info(),
            slot_handle: self.slot.slot_handle(),
            is_uncertified: false,
            is_foreign: self.is_foreign,
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.move_to_current_runtime(cx);
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_pending() && self.cut.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the server closed the connection",
            )));
        }
        let Some(preface) = &mut self.preface else { return read };
        match read {
            Poll::Ready(Ok(())) => {
                preface.left = preface.left.saturating_sub(buffer.filled().len() - before);
                if preface.left == 0 {
                    self.preface = None;
                }
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => preface
                .deadline
                .as_mut()
                .poll(cx)
                .map(|()| Err(io::Error::new(io::ErrorKind::TimedOut, "the HTTP/2 handshake timed out"))),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn listen(
        bounds: ConnectionLimits,
    ) -> (std::net::SocketAddr, Pin<Box<dyn Stream<Item = io::Result<Connection>> + Send>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("its address");
        (address, incoming(listener, bounds, CancellationToken::new()).boxed())
    }

    async fn next(incoming: &mut (impl Stream<Item = io::Result<Connection>> + Unpin)) -> Connection {
        incoming.next().await.expect("without end").expect("a connection")
    }

    #[tokio::test]
    async fn a_connection_beyond_the_limit_is_closed_until_a_slot_is_free() {
        let (address, mut incoming) = listen(ConnectionLimits { connections: 1, ..ConnectionLimits::default() }).await;
        let _first = TcpStream::connect(address).await.expect("connected");
        let inside = next(&mut incoming).await;
        assert!(inside.connect_info().slot_handle.mark_authenticated(PeerKind::Client));
        let mut second = TcpStream::connect(address).await.expect("connected");
        let turned_away = async { second.read(&mut [0; 8]).await.unwrap_or(0) };
        tokio::select! {
            _ = next(&mut incoming) => panic!("there was no place"),
            read = turned_away => assert_eq!(read, 0),
        }
        drop(inside);
        let _third = TcpStream::connect(address).await.expect("connected");
        next(&mut incoming).await;
    }

    #[tokio::test]
    async fn an_unauthenticated_connection_is_evicted_for_a_new_one() {
        let (address, mut incoming) = listen(ConnectionLimits { connections: 1, ..ConnectionLimits::default() }).await;
        let _patient = TcpStream::connect(address).await.expect("connected");
        let mut patient = next(&mut incoming).await;
        let _second = TcpStream::connect(address).await.expect("connected");
        let _inside = next(&mut incoming).await;
        let cut = patient.read_u8().await.expect_err("it made room");
        assert_eq!(cut.kind(), io::ErrorKind::ConnectionAborted);
    }

    #[tokio::test]
    async fn a_connection_ends_with_its_server() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("its address");
        let stop = CancellationToken::new();
        let mut incoming = incoming(listener, ConnectionLimits::default(), stop.clone()).boxed();
        let mut peer = TcpStream::connect(address).await.expect("connected");
        let mut taken = next(&mut incoming).await;
        peer.write_all(&[b'x'; PREFACE_BYTES]).await.expect("sent");
        taken.read_exact(&mut [0; PREFACE_BYTES]).await.expect("the preface");
        let (read, ()) = tokio::join!(taken.read_u8(), async { stop.cancel() });
        assert_eq!(read.expect_err("it is cut").kind(), io::ErrorKind::ConnectionAborted);
    }

    #[tokio::test]
    async fn a_connection_must_send_its_preface_in_time() {
        let (address, mut incoming) =
            listen(ConnectionLimits { handshake: Duration::from_millis(50), ..ConnectionLimits::default() }).await;
        for said in [&b""[..], b"PRI * HTT"] {
            let mut silent = TcpStream::connect(address).await.expect("connected");
            silent.write_all(said).await.expect("sent");
            let mut taken = next(&mut incoming).await;
            let mut heard = Vec::new();
            let error = taken.read_to_end(&mut heard).await.expect_err("it says no more");
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
            assert_eq!(heard, said);
        }
        let mut polite = TcpStream::connect(address).await.expect("connected");
        polite.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("sent");
        let mut taken = next(&mut incoming).await;
        taken.read_exact(&mut [0; PREFACE_BYTES]).await.expect("the preface");
        tokio::time::sleep(Duration::from_millis(60)).await;
        polite.write_all(b"x").await.expect("sent");
        taken.read_exact(&mut [0; 1]).await.expect("it may be silent now");
    }
}
