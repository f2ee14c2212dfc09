//! Opens outgoing connections and secures incoming ones, over plain TCP or mutual TLS.
//!
//! Invariants
//! * over TLS, a peer whose certificate has expired or comes from another CA is rejected;
//! * a connection without a client certificate is marked in its [`ConnectionInfo`], and serves only the bearers of worker tokens;
//! * every handshake has a timeout;
//! * a rejected peer is told the reason, and the rejecting side logs it;
//! * changed certificate files apply to new connections; unusable files change nothing.

mod errors;
mod files;
mod network;
mod prefixed;
mod uncertified;

use std::any::Any;
use std::fmt;
use std::io::{self, Read};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use tonic::codegen::http::Uri;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint};
use tower::util::{ServiceFn, service_fn};

pub use self::errors::is_refusal;
use self::files::LoadedTls;
pub use self::files::{Certificates, TlsError, TlsFiles, certificates};
use self::network::Connecting;
pub use self::network::{ByteStream, Network};
pub use self::prefixed::PrefixedStream;
use crate::log_throttle::LogThrottle;
use crate::secret::Credential;
use crate::server::incoming::ConnectionInfo;

/// Time allowed for the mutual TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the certificate files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The first byte of every TLS connection.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
/// Just enough HTTP/2 to reject a plaintext connection with a reason: an empty SETTINGS frame, then GOAWAY.
const SETTINGS_FRAME: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const GO_AWAY: u8 = 7;
const INADEQUATE_SECURITY: u8 = 0xc;
const TLS_REQUIRED_MESSAGE: &[u8] =
    b"this port requires TLS: start with --tls-dir, or with --tls-ca, --tls-cert and --tls-key";

/// Makes outgoing connections and secures incoming ones. Clones share the certificates.
#[derive(Clone, Default)]
pub struct Transport(Kind);

#[derive(Clone, Default)]
enum Kind {
    #[default]
    Plain,
    Tls(Arc<Tls>),
    /// A simulated network, or one that only dials.
    Other(Arc<dyn Network>),
}

/// The transport and the credential for outgoing connections.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    /// The transport for connections.
    pub transport: Transport,
    /// The credential sent with each call.
    pub credential: Credential,
}

struct Tls {
    files: TlsFiles,
    now: RwLock<LoadedTls>,
    log_throttle: LogThrottle,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Kind::Plain => f.write_str("Plain"),
            Kind::Tls(tls) => f.debug_tuple("Tls").field(&tls.files).finish(),
            Kind::Other(_) => f.write_str("Other"),
        }
    }
}

impl Transport {
    /// A transport with mutual TLS.
    pub fn tls(files: TlsFiles) -> Result<Self, TlsError> {
        let now = RwLock::new(LoadedTls::read(&files)?);
        Ok(Transport(Kind::Tls(Arc::new(Tls { files, now, log_throttle: LogThrottle::default() }))))
    }

    /// A transport for a client that verifies servers against these CAs, and has no certificate. No server may use it.
    pub fn uncertified(ca: &Path) -> Result<Self, TlsError> {
        Ok(Transport::over(Arc::new(uncertified::Uncertified::trusting(ca)?)))
    }

    /// A plain transport over a custom network.
    pub fn over(network: Arc<dyn Network>) -> Self {
        Transport(Kind::Other(network))
    }

    /// Whether this transport uses TLS.
    pub fn is_tls(&self) -> bool {
        matches!(self.0, Kind::Tls(_))
    }

    /// The certificates that new connections use, which may be older than the files.
    pub fn certificates(&self) -> Option<Arc<Certificates>> {
        if let Kind::Tls(tls) = &self.0 { Some(tls.now().certificates) } else { None }
    }

    /// Connects now, and returns the channel.
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, tonic::transport::Error> {
        match &self.0 {
            Kind::Plain => {
                let (endpoint, plain) = plain_connector(endpoint);
                endpoint.connect_with_connector(plain).await
            }
            Kind::Tls(tls) => endpoint.connect_with_connector(tls_connector(Arc::clone(tls), false)).await,
            Kind::Other(network) => endpoint.connect_with_connector(network::connector(Arc::clone(network))).await,
        }
    }

    /// Connects to `host:port`, for a protocol other than gRPC.
    pub async fn open(&self, address: &str) -> io::Result<Box<dyn ByteStream>> {
        match &self.0 {
            Kind::Plain => {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            Kind::Tls(tls) => Ok(Box::new(tls.dial(&address.parse().map_err(io::Error::other)?).await?)),
            Kind::Other(network) => network.connect(address).await,
        }
    }

    /// A channel that connects on first use, and reconnects as needed. TLS rejections are logged.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        match &self.0 {
            Kind::Plain => {
                let (endpoint, plain) = plain_connector(endpoint);
                endpoint.connect_with_connector_lazy(plain)
            }
            Kind::Tls(tls) => endpoint.connect_with_connector_lazy(tls_connector(Arc::clone(tls), true)),
            Kind::Other(network) => endpoint.connect_with_connector_lazy(network::connector(Arc::clone(network))),
        }
    }

    /// Performs the server side of the handshake, if any; `None` if the peer is rejected.
    pub async fn accept<IO>(&self, io: IO) -> Option<AcceptedStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Connected + Unpin,
    {
        let Kind::Tls(tls) = &self.0 else { return Some(AcceptedStream::Plain(io)) };
        let refused = match timeout(HANDSHAKE_TIMEOUT, tls.accept(io)).await {
            Ok(Ok(stream)) if is_uncertified(&stream) && ConnectionInfo::of(stream.get_ref().0).is_none() => {
                Some("it presented no certificate")
            }
            Ok(Ok(stream)) => return Some(AcceptedStream::Tls(Box::new(stream))),
            Ok(Err(error)) => errors::why(&error),
            Err(_) => Some("the TLS handshake timed out"),
        };
        if let Some(reason) = refused
            && tls.log_throttle.is_due(reason)
        {
            tracing::warn!(reason, "rejected a connection");
        }
        None
    }

    /// The accepted connections of `incoming`, with up to `together` concurrent handshakes.
    pub fn secured<IO, E>(
        self,
        incoming: impl Stream<Item = Result<IO, E>> + Send + 'static,
        together: usize,
    ) -> impl Stream<Item = Result<AcceptedStream<IO>, E>> + Send + 'static
    where
        IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
        E: Send + 'static,
    {
        let looked_at = incoming.map(move |io| {
            let transport = self.clone();
            async move {
                match io {
                    Ok(io) => transport.accept(io).await.map(Ok),
                    Err(error) => Some(Err(error)),
                }
            }
        });
        looked_at.buffer_unordered(together).filter_map(std::future::ready)
    }

    /// Reloads changed certificate files, for as long as this is polled.
    pub async fn follow_files(self) {
        let Kind::Tls(tls) = self.0 else { return };
        let mut last_logged = None;
        loop {
            sleep(RELOAD_INTERVAL).await;
            let here = Arc::clone(&tls);
            // Reloading may block on a stalled disk.
            let news = tokio::task::spawn_blocking(move || here.reload()).await;
            match news {
                Ok(Ok(false)) => {}
                Ok(Ok(true)) => {
                    last_logged = None;
                    tracing::info!("reloaded the certificates: new connections use them");
                }
                Ok(Err(error)) => {
                    let error = error.to_string();
                    if last_logged.as_ref() != Some(&error) {
                        tracing::warn!(error, "cannot use the new certificates: the previous ones stay in use");
                        last_logged = Some(error);
                    }
                }
                // The runtime is shutting down, or the thread panicked and its hook has reported that.
                Err(_) => return,
            }
        }
    }
}

impl Tls {
    fn now(&self) -> LoadedTls {
        self.now.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reloads the certificate files if they have changed, and returns whether they had.
    fn reload(&self) -> Result<bool, TlsError> {
        if self.now().is_current(&self.files) {
            return Ok(false);
        }
        let new = LoadedTls::read(&self.files)?;
        *self.now.write().unwrap_or_else(PoisonError::into_inner) = new;
        Ok(true)
    }

    async fn accept<IO>(&self, mut io: IO) -> io::Result<server::TlsStream<PrefixedStream<IO>>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let first = io.read_u8().await?;
        if first != TLS_HANDSHAKE_BYTE {
            reject_plaintext(&mut io).await?;
            return Err(errors::no_tls());
        }
        TlsAcceptor::from(self.now().server).accept(PrefixedStream::new(vec![first].into(), io)).await
    }

    async fn dial(&self, uri: &Uri) -> io::Result<client::TlsStream<TcpStream>> {
        let mut stream = handshake(self.now().client, uri).await?;
        await_admission(&mut stream).await?;
        Ok(stream)
    }
}

async fn handshake(config: Arc<ClientConfig>, uri: &Uri) -> io::Result<TlsClient> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let stream = TcpStream::connect((host, uri.port_u16().unwrap_or_default())).await?;
    stream.set_nodelay(true)?;
    TlsConnector::from(config).connect(name, stream).await
}

/// Waits until the server has verified our certificate: it then sends a session ticket, or otherwise an alert.
async fn await_admission(stream: &mut client::TlsStream<TcpStream>) -> io::Result<()> {
    let (tcp, tls) = stream.get_mut();
    while tls.tls13_tickets_received() == 0 && tls.wants_read() {
        tcp.readable().await?;
        match tls.read_tls(&mut NonBlockingReader(tcp)) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => {
                tls.process_new_packets().map_err(io::Error::other)?;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads only the bytes that have already arrived.
struct NonBlockingReader<'a>(&'a TcpStream);

impl Read for NonBlockingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

/// Informs a peer that connected without TLS that TLS is required.
async fn reject_plaintext(io: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    let length = u8::try_from(8 + TLS_REQUIRED_MESSAGE.len()).unwrap_or(u8::MAX);
    let head = [0, 0, length, GO_AWAY, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, INADEQUATE_SECURITY];
    io.write_all(&[&SETTINGS_FRAME, &head[..], TLS_REQUIRED_MESSAGE].concat()).await?;
    io.shutdown().await?;
    // Drain what the peer has sent; otherwise it would only see a connection reset.
    let mut rest = [0; 1024];
    while io.read(&mut rest).await? > 0 {}
    Ok(())
}

/// A connector without TLS. It applies the connect timeout itself, divided among the addresses of a name. The endpoint's own timeout
/// is disabled, because it does not yield a [`tonic::ConnectError`], which tells callers that nothing was sent.
fn plain_connector(endpoint: &Endpoint) -> (Endpoint, HttpConnector) {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(endpoint.get_connect_timeout());
    (endpoint.clone().connect_timeout(Duration::MAX), connector)
}

type TlsClient = client::TlsStream<TcpStream>;

/// Connects over TLS. `logs_errors` is for rejected connections that no caller reports.
fn tls_connector(tls: Arc<Tls>, logs_errors: bool) -> ServiceFn<impl Fn(Uri) -> Connecting<TlsClient>> {
    service_fn(move |uri: Uri| -> Connecting<_> {
        let tls = Arc::clone(&tls);
        Box::pin(async move {
            let error = match tls.dial(&uri).await {
                Ok(stream) => return Ok(TokioIo::new(stream)),
                Err(error) => error,
            };
            let Some(reason) = errors::why(&error) else { return Err(error) };
            if logs_errors && tls.log_throttle.is_due(reason) {
                let peer = uri.authority().map_or_default(ToString::to_string);
                tracing::warn!(peer, reason, "cannot establish a connection");
            }
            Err(errors::refusal(reason))
        })
    })
}

fn is_uncertified<IO>(stream: &server::TlsStream<IO>) -> bool {
    stream.get_ref().1.peer_certificates().is_none()
}

/// An accepted connection, plain or over TLS.
pub enum AcceptedStream<IO> {
    /// Without encryption.
    Plain(IO),
    /// With TLS.
    Tls(Box<server::TlsStream<PrefixedStream<IO>>>),
}

impl<IO: Connected> Connected for AcceptedStream<IO> {
    type ConnectInfo = IO::ConnectInfo;

    fn connect_info(&self) -> IO::ConnectInfo {
        match self {
            AcceptedStream::Plain(io) => io.connect_info(),
            AcceptedStream::Tls(stream) => {
                let mut info = stream.get_ref().0.connect_info();
                if let Some(info) = <dyn Any>::downcast_mut::<ConnectionInfo>(&mut info) {
                    info.is_uncertified = is_uncertified(stream);
                }
                info
            }
        }
    }
}

macro_rules! either {
    ($secured:expr, $io:ident => $call:expr) => {
        match $secured {
            AcceptedStream::Plain($io) => $call,
            AcceptedStream::Tls($io) => $call,
        }
    };
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncRead for AcceptedStream<IO> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), io => Pin::new(io).poll_read(cx, buffer))
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncWrite for AcceptedStream<IO> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), io => Pin::new(io).poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), io => Pin::new(io).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), io => Pin::new(io).poll_shutdown(cx))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), io => Pin::new(io).poll_write_vectored(cx, bytes))
    }

    fn is_write_vectored(&self) -> bool {
        either!(self, io => io.is_write_vectored())
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error;

    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_connect_timeout_is_known_to_have_sent_nothing() {
        // A listener that never accepts drops connection attempts once its backlog is full, like a dead host.
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let listener = socket.listen(0).expect("it listens");
        let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().expect("its address")));
        let endpoint = endpoint.expect("an endpoint").connect_timeout(Duration::from_millis(50));
        let mut queued = Vec::new();
        let error = loop {
            match Transport::default().connect(&endpoint).await {
                Ok(channel) => queued.push(channel),
                Err(error) => break error,
            }
        };
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        assert!(causes.any(<dyn Error>::is::<tonic::ConnectError>), "{error:?}");
    }
}
