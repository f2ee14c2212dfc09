//! Calls that only the leader can answer, passed on to it.
//!
//! Whoever reaches any node of a majority is served. A node that does not lead sends such a call to the leader as it came,
//! and the answer back, byte by byte: deadline, secret and request id are in it.
//!
//! Invariants
//! * a call is passed on once at most;
//! * the leader looks at nothing but whether it leads: a relay costs nothing for those who reach it;
//! * what a node can answer from its own state is not passed on.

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
const LEADER: &str = "rekindle-leader";
const KEEP_ALIVE: Duration = Duration::from_millis(500);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection carries so many calls at once and no more, and agents hold theirs for long.
const CONNECTIONS: usize = 4;
/// Of a question that is read to see whom it is for.
const QUESTION: usize = 64 << 10;
/// Flag and length come before every message.
const PREFIX: usize = 5;

/// The way to the leader. Clones share it.
#[derive(Clone)]
pub(crate) struct Relay {
    leadership: watch::Receiver<Leadership>,
    connector: Arc<dyn Connector>,
    /// How long a connection may take.
    patience: Duration,
    way: Arc<Mutex<Option<Way>>>,
    turn: Arc<AtomicUsize>,
}

struct Leader {
    channel: Channel,
    endpoint: HeaderValue,
}

struct Way {
    endpoint: String,
    channels: Vec<Channel>,
}

/// A service of which the leader answers what others cannot.
#[derive(Clone)]
pub(crate) struct Relayed<S> {
    inner: S,
    relay: Relay,
}

/// Who can answer a call.
#[derive(Clone, Copy)]
enum For {
    Anybody,
    Leader,
    /// Whoever is asked, if the question says that it takes an answer as it is.
    Asked(fn(&[u8]) -> bool),
}

impl For {
    fn of(path: &str) -> Self {
        fn stale<T: Message + Default>(question: &[u8], stale: fn(T) -> bool) -> bool {
            T::decode(question).is_ok_and(stale)
        }
        match path.rsplit('/').next().unwrap_or_default() {
            "WatchSession" | "GetMetrics" => For::Anybody,
            "WatchSessions" => {
                For::Asked(|question| stale(question, |asked: v1::WatchSessionsRequest| asked.after.is_some()))
            }
            "GetStatus" => For::Asked(|question| stale(question, |asked: v1::GetStatusRequest| asked.stale)),
            "GetAgent" => For::Asked(|question| stale(question, |asked: v1::GetAgentRequest| asked.stale)),
            "GetSession" => For::Asked(|question| stale(question, |asked: v1::GetSessionRequest| asked.stale)),
            "ListSessions" => For::Asked(|question| stale(question, |asked: v1::ListSessionsRequest| asked.stale)),
            "ListProtocols" => For::Asked(|question| stale(question, |asked: v1::ListProtocolsRequest| asked.stale)),
            _ => For::Leader,
        }
    }
}

impl Relay {
    pub(crate) fn new(
        leadership: watch::Receiver<Leadership>,
        connector: Arc<dyn Connector>,
        patience: Duration,
    ) -> Self {
        Relay { leadership, connector, patience, way: Arc::default(), turn: Arc::default() }
    }

    /// Lets the leader answer what `inner` cannot.
    pub(crate) fn around<S>(&self, inner: S) -> Relayed<S> {
        Relayed { inner, relay: self.clone() }
    }

    /// A connection to the leader, if that is another node.
    fn leader(&self) -> Option<Leader> {
        let Leadership::Following(leader) = &*self.leadership.borrow() else { return None };
        let mut way = self.way.lock().unwrap_or_else(PoisonError::into_inner);
        if way.as_ref().is_none_or(|way| way.endpoint != leader.endpoint) {
            let endpoint = Endpoint::from_shared(format!("http://{}", leader.endpoint)).ok()?;
            let endpoint = endpoint
                .connect_timeout(self.patience)
                .tcp_nodelay(true)
                .http2_keep_alive_interval(KEEP_ALIVE)
                .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
                .keep_alive_while_idle(true);
            let channels = (0..CONNECTIONS).map(|_| self.connector.connect(endpoint.clone())).collect();
            *way = Some(Way { endpoint: leader.endpoint.clone(), channels });
        }
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let channel = way.as_ref()?.channels.get(turn % CONNECTIONS)?.clone();
        Some(Leader { channel, endpoint: HeaderValue::try_from(&leader.endpoint).ok()? })
    }
}

/// The answer of the leader, or why there is none.
async fn pass_on(Leader { channel: mut leader, endpoint }: Leader, mut request: Request<Body>) -> Response<Body> {
    let from = request.extensions().get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
    mark(request.headers_mut(), from);
    if std::future::poll_fn(|cx| leader.poll_ready(cx)).await.is_err() {
        return Status::from(RequestError::NotLeader { leader: None }).into_http();
    }
    match leader.call(request).await {
        Ok(mut answer) => {
            answer.headers_mut().insert(LEADER, endpoint);
            answer
        }
        Err(error) if was_never_sent(&error) => Status::from(RequestError::NotLeader { leader: None }).into_http(),
        // It may have arrived: whoever asked has to ask again with the same request id.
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
        match For::of(request.uri().path()) {
            For::Anybody => Either::Left(self.inner.call(request)),
            For::Leader => Either::Right(Box::pin(async move { Ok(pass_on(leader, request).await) })),
            For::Asked(as_it_is) => {
                let mut inner = self.inner.clone();
                Either::Right(Box::pin(async move {
                    let (head, body) = request.into_parts();
                    let question = match Limited::new(body, QUESTION).collect().await {
                        Ok(question) => question.to_bytes(),
                        Err(error) => return Ok(Status::invalid_argument(error.to_string()).into_http()),
                    };
                    let asked = question.get(PREFIX..).is_some_and(as_it_is);
                    let request = Request::from_parts(head, body_of(question));
                    if asked { inner.call(request).await } else { Ok(pass_on(leader, request).await) }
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
