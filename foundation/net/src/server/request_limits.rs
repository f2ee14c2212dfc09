//! Checks each call's credential on arrival, and bounds the memory of partly received messages.
//!
//! A server allocates a message's buffer as soon as it knows the length, so many callers that send only a length could
//! exhaust memory. The length is therefore charged to a budget before the server sees it.
//!
//! Invariants
//! * unauthenticated callers take neither memory nor slots that others need; this includes callers of open services, such as health, and
//!   callers whose token is well-formed but invalid;
//! * the messages in flight stay within the budgets; when a budget is exhausted, the call waits and is not read from;
//! * a message holds its share for a limited time, after which its call ends;
//! * a message for which the process lacks the memory ends its call;
//! * large messages never block small ones, and clients' messages never block those of nodes or agents.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use http_body::{Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, Request};
use tower::Layer;

use super::incoming::ConnectionInfo;
use super::slots::PeerKind;
use crate::secret::{mark_foreign, mark_uncertified};

/// The compression flag and length that precede every gRPC message.
const PREFIX_BYTES: usize = 5;
/// Messages up to this size have a separate budget.
const SMALL_MESSAGE_BYTES: usize = 64 << 10;
/// A message's deadline grows by one timeout for each this many bytes, so that large uploads need only about 1 MiB/s.
const BYTES_PER_EXTENSION: usize = 32 << 20;
/// Only the calls that carry a blob have larger messages.
const HUGE_MESSAGE_BYTES: usize = 32 << 20;
/// Calls between nodes have separate budgets.
const NODE_SERVICE: &str = "/rekindle.v1.Raft/";
/// The streams of agents have separate budgets too.
const AGENT_SERVICES: [&str; 2] = ["/rekindle.v1.Agents/", "/rekindle.v1.AppHosts/"];

/// Limits on the memory and time that messages in flight may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The total budget for small messages, in bytes.
    pub small: usize,
    /// Total bytes of large messages. A message that exceeds this takes the whole budget.
    pub large: usize,
    /// Time allowed from the first byte of a message to its last.
    pub timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { small: 16 << 20, large: 64 << 20, timeout: Duration::from_secs(30) }
    }
}

/// The budget that all unauthenticated calls share.
const UNAUTHENTICATED_BYTES: usize = 1 << 20;

/// Whether a call with these headers is authenticated.
pub type AuthCheck = Arc<dyn Fn(&HeaderMap) -> bool + Send + Sync>;

/// Charges the partly received messages of every call to a memory budget.
#[derive(Clone)]
pub struct RequestLimitLayer {
    peer_kind: PeerKind,
    is_authenticated: AuthCheck,
    unauthenticated: Budget,
    clients: Budget,
    agents: Budget,
    nodes: Budget,
}

/// Resolves when a message may be read.
type Share = BoxFuture<'static, Result<Option<OwnedSemaphorePermit>, Status>>;

#[derive(Clone, Debug)]
struct Budget {
    limits: Limits,
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

impl RequestLimitLayer {
    /// Applies these limits separately to clients, agents and nodes. All unauthenticated callers share one small
    /// budget.
    pub fn new(limits: Limits, peer_kind: PeerKind, is_authenticated: AuthCheck) -> Self {
        let little = Limits {
            small: limits.small.min(UNAUTHENTICATED_BYTES),
            large: limits.large.min(UNAUTHENTICATED_BYTES),
            ..limits
        };
        let [clients, agents, nodes] = [(); 3].map(|()| Budget::new(limits));
        RequestLimitLayer { peer_kind, is_authenticated, unauthenticated: Budget::new(little), clients, agents, nodes }
    }

    /// The same budgets, for a server with another kind of peer.
    #[must_use]
    pub fn for_peers(&self, peer_kind: PeerKind, is_authenticated: AuthCheck) -> Self {
        RequestLimitLayer { peer_kind, is_authenticated, ..self.clone() }
    }

    /// The budget for a call's messages. Checked per call, because an authenticated connection may also carry other
    /// callers.
    fn admit<B>(&self, request: &mut Request<B>) -> Budget {
        if request.extensions().get::<ConnectionInfo>().is_some_and(|connection| connection.is_uncertified) {
            mark_uncertified(request.headers_mut());
        }
        if request.extensions().get::<ConnectionInfo>().is_some_and(|connection| connection.is_foreign) {
            mark_foreign(request.headers_mut());
        }
        let is_known = (self.is_authenticated)(request.headers());
        if let Some(ConnectionInfo { tcp, slot_handle, .. }) = request.extensions_mut().remove::<ConnectionInfo>() {
            request.extensions_mut().insert(tcp);
            if is_known {
                // If no slot is left for this kind of peer, the connection is closed, which ends the call.
                slot_handle.mark_authenticated(self.peer_kind);
            }
        }
        let budget = match request.uri().path() {
            _ if !is_known => &self.unauthenticated,
            path if path.starts_with(NODE_SERVICE) => &self.nodes,
            path if AGENT_SERVICES.iter().any(|service| path.starts_with(service)) => &self.agents,
            _ => &self.clients,
        };
        budget.clone()
    }
}

impl Budget {
    fn new(limits: Limits) -> Self {
        let small = Arc::new(Semaphore::new(limits.small));
        Budget { limits, small, large: Arc::new(Semaphore::new(limits.large)) }
    }

    fn take(&self, length: usize) -> Share {
        let (pool, most) = if length <= SMALL_MESSAGE_BYTES {
            (Arc::clone(&self.small), self.limits.small)
        } else {
            (Arc::clone(&self.large), self.limits.large)
        };
        let share = u32::try_from(length.min(most)).unwrap_or(u32::MAX);
        Box::pin(async move {
            // The pools are never closed.
            let permit = pool.acquire_many_owned(share).await.ok();
            // Decoding copies the message's strings.
            if length > HUGE_MESSAGE_BYTES && !rekindle_os::heap::can_allocate(length.saturating_mul(2)) {
                return Err(Status::out_of_range(format!("the server has no memory for a message of {length} bytes")));
            }
            Ok(permit)
        })
    }
}

impl<S> Layer<S> for RequestLimitLayer {
    type Service = Budgeted<S>;

    fn layer(&self, inner: S) -> Budgeted<S> {
        Budgeted { inner, budgets: self.clone() }
    }
}

/// A service whose requests are charged to budgets.
#[derive(Clone)]
pub struct Budgeted<S> {
    inner: S,
    budgets: RequestLimitLayer,
}

impl<S: Service<Request<Body>>> Service<Request<Body>> for Budgeted<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> S::Future {
        let budget = self.budgets.admit(&mut request);
        self.inner.call(request.map(|body| Body::new(BudgetedBody::new(body, budget))))
    }
}

/// The messages of one call.
struct BudgetedBody {
    inner: Body,
    budget: Budget,
    framing: Framing,
    share: Option<OwnedSemaphorePermit>,
    deadline: Option<Pin<Box<Sleep>>>,
    /// A frame that is held back until its message's share of the budget is granted.
    waiting: Option<(Frame<Bytes>, Share)>,
}

impl BudgetedBody {
    fn new(inner: Body, budget: Budget) -> Self {
        BudgetedBody { inner, budget, framing: Framing::default(), share: None, deadline: None, waiting: None }
    }

    /// Inspects a frame, and holds it back if it starts a message that needs a share of the budget.
    fn note(&mut self, frame: Frame<Bytes>) -> Option<Frame<Bytes>> {
        let Some(data) = frame.data_ref() else { return Some(frame) };
        let FramingProgress { ended, left_open } = self.framing.pass(data);
        if ended {
            self.share = None;
            self.deadline = None;
        }
        match left_open {
            Some(length) => {
                let periods = 1 + u32::try_from(length / BYTES_PER_EXTENSION).unwrap_or_default();
                self.deadline = Some(Box::pin(sleep(self.budget.limits.timeout * periods)));
                self.waiting = Some((frame, self.budget.take(length)));
                None
            }
            None => Some(frame),
        }
    }
}

impl http_body::Body for BudgetedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(deadline) = &mut self.deadline
                && deadline.as_mut().poll(cx).is_ready()
            {
                self.deadline = None;
                self.waiting = None;
                self.share = None;
                return Poll::Ready(Some(Err(Status::deadline_exceeded("a message did not arrive in time"))));
            }
            if let Some((_, share)) = &mut self.waiting {
                let share = ready!(share.as_mut().poll(cx));
                let frame = self.waiting.take().map(|(frame, _)| Ok(frame));
                self.share = share?;
                return Poll::Ready(frame);
            }
            match ready!(Pin::new(&mut self.inner).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Some(frame) = self.note(frame) {
                        return Poll::Ready(Some(Ok(frame)));
                    }
                }
                other => return Poll::Ready(other),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.waiting.is_none() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Where messages begin and end in a stream of bytes.
#[derive(Debug, Default)]
struct Framing {
    prefix: Vec<u8>,
    left: usize,
}

/// The message boundaries in one chunk of the stream.
#[derive(Debug, PartialEq, Eq)]
struct FramingProgress {
    /// The message in progress has ended.
    ended: bool,
    /// The length of a message that began in this chunk and continues after it.
    left_open: Option<usize>,
}

impl Framing {
    fn pass(&mut self, mut data: &[u8]) -> FramingProgress {
        let mut passed = FramingProgress { ended: false, left_open: None };
        loop {
            let now = self.left.min(data.len());
            data.advance(now);
            self.left -= now;
            if self.left > 0 {
                return passed;
            }
            passed = FramingProgress { ended: true, left_open: None };
            let now = (PREFIX_BYTES - self.prefix.len()).min(data.len());
            self.prefix.extend_from_slice(&data[..now]);
            data.advance(now);
            if self.prefix.len() < PREFIX_BYTES {
                return passed;
            }
            let mut length = [0; 4];
            length.copy_from_slice(&self.prefix[1..]);
            self.prefix.clear();
            self.left = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
            if self.left > data.len() {
                passed.left_open = Some(self.left);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt, stream};
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    fn message(length: u32, sent: usize) -> Vec<u8> {
        let mut bytes = vec![0];
        bytes.extend_from_slice(&length.to_be_bytes());
        bytes.resize(PREFIX_BYTES + sent, 7);
        bytes
    }

    #[test]
    fn messages_are_delimited_however_the_stream_is_split() {
        let open = |length| FramingProgress { ended: true, left_open: Some(length) };
        let (whole, nothing) =
            (FramingProgress { ended: true, left_open: None }, FramingProgress { ended: false, left_open: None });
        let mut framing = Framing::default();
        assert_eq!(framing.pass(&message(3, 3)), whole);
        assert_eq!(framing.pass(&[message(3, 3), message(9, 2)].concat()), open(9));
        assert_eq!(framing.pass(&[7; 6]), nothing);
        assert_eq!(framing.pass(&[7, 0, 0]), whole, "the end of one and half of a prefix");
        assert_eq!(framing.pass(&[0, 0, 2]), open(2));
        assert_eq!(framing.pass(&[[7; 2].to_vec(), message(0, 0)].concat()), whole);
    }

    fn body(pieces: Vec<Vec<u8>>) -> Body {
        let frames = pieces.into_iter().map(|piece| Ok::<_, Status>(Frame::data(Bytes::from(piece))));
        Body::new(StreamBody::new(stream::iter(frames).chain(stream::pending())))
    }

    #[tokio::test]
    async fn messages_in_flight_stay_within_the_budget() {
        let limits = Limits { small: 1000, large: 1 << 20, timeout: Duration::from_secs(600) };
        let budget = Budget::new(limits);
        let mut first = BudgetedBody::new(body(vec![message(800, 10), vec![7; 790]]), budget.clone());
        let mut second = BudgetedBody::new(body(vec![message(800, 10)]), budget.clone());
        let mut large = BudgetedBody::new(body(vec![message(1 << 30, 10)]), budget);
        first.frame().now_or_never().expect("its share is there");
        assert!(second.frame().now_or_never().is_none(), "there is no share left");
        large.frame().now_or_never().expect("great ones have a budget of their own");
        first.frame().now_or_never().expect("the rest of the message");
        second.frame().now_or_never().expect("the share came free");
    }

    #[tokio::test]
    async fn unauthenticated_callers_take_nothing_that_others_need() {
        let limits = Limits { small: 1000, large: 1 << 20, timeout: Duration::from_secs(600) };
        let is_authenticated: AuthCheck = Arc::new(|headers| headers.contains_key("known"));
        let arriving = RequestLimitLayer::new(limits, PeerKind::Client, is_authenticated);
        let begin = |path: &str, known: bool| {
            let mut request = Request::post(format!("http://node{path}"));
            if known {
                request = request.header("known", "1");
            }
            let mut request = request.body(()).expect("a request");
            BudgetedBody::new(body(vec![message(1 << 20, 10)]), arriving.admit(&mut request))
        };
        let (health, register) = ("/grpc.health.v1.Health/Check", "/rekindle.v1.Cluster/RegisterProtocol");
        let mut first = begin(health, false);
        first.frame().now_or_never().expect("all that strangers have");
        assert!(begin(register, false).frame().now_or_never().is_none(), "whatever they call");
        let mut friend = begin(register, true);
        friend.frame().now_or_never().expect("nobody who is known waits for them");
    }

    #[tokio::test]
    async fn an_unfinished_message_times_out_its_call() {
        let limits = Limits { small: 1000, large: 1000, timeout: Duration::from_millis(20) };
        let mut slow = BudgetedBody::new(body(vec![message(800, 10)]), Budget::new(limits));
        slow.frame().await.expect("a frame").expect("its beginning");
        let error = slow.frame().await.expect("a frame").expect_err("it never ends");
        assert_eq!(error.code(), tonic::Code::DeadlineExceeded);
    }
}
