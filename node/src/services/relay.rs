//! Forwards calls that only the leader can answer.
//!
//! A client can use any node of the majority. A follower forwards such a call and its response unchanged, including the
//! deadline, secret and request id.
//!
//! Invariants
//! * a call is forwarded at most once;
//! * the leader only checks whether it leads, so relaying costs nothing for clients that reach it directly;
//! * a call that a node can answer from its own state is not forwarded.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Either};
use http_body_util::{BodyExt, Full, Limited};
use prost::Message;
use rekindle_net::relaying::{is_marked, mark};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::server::NamedService;
use tonic::transport::server::TcpConnectInfo;
use tonic::transport::{Channel, Endpoint};
use tonic::{ConnectError, Status};

use crate::net::connector::Connector;
use crate::raft::consensus::Leadership;

/// Metadata of a relayed response: where the client can reach the leader directly.
const LEADER_HEADER: &str = "rekindle-leader";
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of connections to the leader. Each carries a limited number of concurrent calls, and agents' calls are
/// long-lived.
const CONNECTIONS: usize = 4;
/// Size limit of a request that is decoded to decide which node serves it.
const MAX_INSPECTED_BYTES: usize = 64 << 10;
/// The compression flag and length that precede every gRPC message.
const GRPC_PREFIX_BYTES: usize = 5;

/// The connections to the leader. Clones share them.
#[derive(Clone)]
pub(crate) struct Relay {
    leadership: watch::Receiver<Leadership>,
    connector: Arc<dyn Connector>,
    connect_timeout: Duration,
    pool: Arc<Mutex<Option<LeaderChannels>>>,
    round_robin: Arc<AtomicUsize>,
}

struct Leader {
    channel: Channel,
    endpoint: HeaderValue,
}

struct LeaderChannels {
    endpoint: String,
    channels: Vec<Channel>,
}

/// Wraps a service, and forwards to the leader the calls that this node cannot answer.
#[derive(Clone)]
pub(crate) struct Relayed<S> {
    inner: S,
    relay: Relay,
}

/// The node that can serve a call.
#[derive(Clone, Copy)]
enum ServedBy {
    AnyNode,
    Leader,
    /// Any node, if the function finds that the encoded request accepts a stale response.
    AnyNodeIf(fn(&[u8]) -> bool),
}

impl ServedBy {
    fn of(path: &str) -> Self {
        fn stale<T: Message + Default>(question: &[u8], stale: fn(T) -> bool) -> bool {
            T::decode(question).is_ok_and(stale)
        }
        match path.rsplit('/').next().unwrap_or_default() {
            "GetMetrics" => ServedBy::AnyNode,
            "WatchSessions" => {
                ServedBy::AnyNodeIf(|question| stale(question, |asked: v1::WatchSessionsRequest| asked.after.is_some()))
            }
            "GetStatus" => ServedBy::AnyNodeIf(|question| stale(question, |asked: v1::GetStatusRequest| asked.stale)),
            "GetAgent" => ServedBy::AnyNodeIf(|question| stale(question, |asked: v1::GetAgentRequest| asked.stale)),
            "FindSession" => {
                ServedBy::AnyNodeIf(|question| stale(question, |asked: v1::FindSessionRequest| asked.stale))
            }
            "ListSessions" => {
                ServedBy::AnyNodeIf(|question| stale(question, |asked: v1::ListSessionsRequest| asked.stale))
            }
            _ => ServedBy::Leader,
        }
    }
}

impl Relay {
    pub(crate) fn new(
        leadership: watch::Receiver<Leadership>,
        connector: Arc<dyn Connector>,
        connect_timeout: Duration,
    ) -> Self {
        Relay { leadership, connector, connect_timeout, pool: Arc::default(), round_robin: Arc::default() }
    }

    /// Wraps `inner` in the relay.
    pub(crate) fn around<S>(&self, inner: S) -> Relayed<S> {
        Relayed { inner, relay: self.clone() }
    }

    /// A connection to the leader, if that is another node.
    fn leader(&self) -> Option<Leader> {
        let Leadership::Following(leader) = &*self.leadership.borrow() else { return None };
        let mut pool = self.pool.lock().unwrap_or_else(PoisonError::into_inner);
        if pool.as_ref().is_none_or(|pool| pool.endpoint != leader.endpoint) {
            let endpoint = Endpoint::from_shared(format!("http://{}", leader.endpoint)).ok()?;
            let endpoint = endpoint
                .connect_timeout(self.connect_timeout)
                .tcp_nodelay(true)
                .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
                .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
                .keep_alive_while_idle(true);
            let channels = (0..CONNECTIONS).map(|_| self.connector.connect(endpoint.clone())).collect();
            *pool = Some(LeaderChannels { endpoint: leader.endpoint.clone(), channels });
        }
        let round_robin = self.round_robin.fetch_add(1, Ordering::Relaxed);
        let channel = pool.as_ref()?.channels.get(round_robin % CONNECTIONS)?.clone();
        Some(Leader { channel, endpoint: HeaderValue::try_from(&leader.endpoint).ok()? })
    }
}

/// Forwards a request, and returns the leader's response or an error status.
async fn forward(Leader { channel: mut leader, endpoint }: Leader, mut request: Request<Body>) -> Response<Body> {
    let from = request.extensions().get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
    mark(request.headers_mut(), from);
    if std::future::poll_fn(|cx| leader.poll_ready(cx)).await.is_err() {
        return Status::from(RequestError::NotLeader { leader: None }).into_http();
    }
    match leader.call(request).await {
        Ok(mut answer) => {
            answer.headers_mut().insert(LEADER_HEADER, endpoint);
            answer
        }
        Err(error) if was_never_sent(&error) => Status::from(RequestError::NotLeader { leader: None }).into_http(),
        // The call may have arrived, so the client must retry with the same request id.
        Err(error) => Status::unavailable(format!("the leader did not answer a forwarded call: {error}")).into_http(),
    }
}

fn was_never_sent(error: &(dyn std::error::Error + 'static)) -> bool {
    error.is::<ConnectError>() || error.source().is_some_and(was_never_sent)
}

impl<S> Service<Request<Body>> for Relayed<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let leader = if is_marked(request.headers()) { None } else { self.relay.leader() };
        let Some(leader) = leader else { return Either::Left(self.inner.call(request)) };
        match ServedBy::of(request.uri().path()) {
            ServedBy::AnyNode => Either::Left(self.inner.call(request)),
            ServedBy::Leader => Either::Right(Box::pin(async move { Ok(forward(leader, request).await) })),
            ServedBy::AnyNodeIf(allows_stale) => {
                let mut inner = self.inner.clone();
                Either::Right(Box::pin(async move {
                    let (head, body) = request.into_parts();
                    let question = match Limited::new(body, MAX_INSPECTED_BYTES).collect().await {
                        Ok(question) => question.to_bytes(),
                        Err(error) => return Ok(Status::invalid_argument(error.to_string()).into_http()),
                    };
                    let asked = question.get(GRPC_PREFIX_BYTES..).is_some_and(allows_stale);
                    let request = Request::from_parts(head, body_of(question));
                    if asked { inner.call(request).await } else { Ok(forward(leader, request).await) }
                }))
            }
        }
    }
}

fn body_of(bytes: Bytes) -> Body {
    Body::new(Full::new(bytes))
}

impl<S: NamedService> NamedService for Relayed<S> {
    const NAME: &'static str = S::NAME;
}
