//! The cluster client: it finds the leader, follows redirects, and retries with the same request id.
//!
//! Invariants
//! * a call returns within its deadline, with a reply or a [`ClientError`];
//! * `NoLeader` means that nothing was changed; once any attempt may have been applied, the error is `OutcomeUnknown`;
//! * a mutating call uses the same request id for all attempts.

/// One attempt of a call: invokes this method of a gRPC stub.
macro_rules! rpc {
    ($method:ident) => {
        |mut stub, request| async move { stub.$method(request).await }
    };
}

mod apps;
mod attempts;
mod changes;
mod dial;
mod discovery;
mod error;
mod lookup;
mod members;
mod proxies;
mod reads;
mod retry;
mod tokens;
mod watch;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use futures::Stream;
use rekindle_model::ids::RequestId;
use rekindle_net::backoff::Backoff;
use rekindle_net::relaying::disable_relay;
use rekindle_net::secret::{ClusterSecret, Credential};
use rekindle_net::transport::{ByteStream, Dialer, Transport};
use rekindle_proto::status::{Verdict, verdict};
use rekindle_proto::v1;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

pub use self::apps::Feed;
use self::attempts::Attempts;
use self::dial::{ClusterStub, Dial, RelayPolicy, Route, SearchError};
pub use self::dial::{Leader, find_leader, normalise};
pub use self::error::ClientError;

/// The default timeout of a call.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one attempt, after which another node is tried: a hung leader must not use up the whole deadline.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for connecting to one node.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long calls go through a relay before the client tries to reach the leader directly again.
const RELAY_LIFETIME: Duration = Duration::from_secs(10);

/// A client for one cluster. Cheap to clone; clones share the cached leader.
#[derive(Clone, Debug)]
pub struct Client {
    seeds: Arc<BTreeSet<String>>,
    members: Arc<Mutex<discovery::Members>>,
    leader: Arc<Mutex<Option<Node>>>,
    /// Held by the one call that searches for the leader, while other calls wait for its result. Otherwise thousands of concurrent searches
    /// could overload the nodes. It guards no data.
    search: Arc<SearchLock>,
    timeout: Duration,
    dialer: Dialer,
}

type SearchLock = tokio::sync::Mutex<()>;

/// A node with a connection to it.
#[derive(Clone, Debug)]
struct Node {
    endpoint: String,
    channel: Channel,
    /// Set if this node is a follower that relays calls to an unreachable leader: the time at which the client chose it.
    relays: Option<Instant>,
}

impl Node {
    /// A node that handles calls itself, without relaying them.
    fn new(endpoint: String, channel: Channel) -> Self {
        Node { endpoint, channel, relays: None }
    }

    fn request<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        if self.relays.is_none() {
            // Make a follower reply with a redirect to the leader instead of forwarding the call.
            disable_relay(&mut request);
        }
        request
    }
}

/// Whether the failed attempts of a call may have taken effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SideEffect {
    /// No attempt has changed anything, or the call is read-only.
    None,
    /// An attempt may have been applied.
    MayHaveHappened,
}

/// A new request id: 32 bits of the time in milliseconds, then 96 random bits. The time prefix only improves cache locality: ids created
/// together are adjacent in the cluster's deduplication table.
pub fn new_request_id() -> RequestId {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    RequestId((now << 96 | rand::random::<u128>() >> 32).to_be_bytes())
}

impl Client {
    /// A client for the cluster that these nodes (`host:port`) belong to. Connects when it is first used.
    pub fn connect<S: AsRef<str>>(endpoints: impl IntoIterator<Item = S>) -> Result<Self, ClientError> {
        let seeds = endpoints
            .into_iter()
            .map(|endpoint| dial::normalise(endpoint.as_ref()))
            .collect::<Result<BTreeSet<_>, _>>()?;
        if seeds.is_empty() {
            return Err(ClientError::NoEndpoint);
        }
        let (seeds, dialer) = (Arc::new(seeds), Dialer::default());
        Ok(Client {
            seeds,
            members: Arc::default(),
            leader: Arc::default(),
            search: Arc::default(),
            timeout: DEFAULT_TIMEOUT,
            dialer,
        })
    }

    /// Sets the timeout of each call.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Authenticates each call with the cluster secret.
    #[must_use]
    pub fn with_secret(self, secret: Option<&ClusterSecret>) -> Self {
        self.with_credential(Credential::new(secret))
    }

    /// Sets the transport for connections.
    #[must_use]
    pub fn with_transport(mut self, transport: Transport) -> Self {
        self.dialer.transport = transport;
        self
    }

    /// Sets the transport and the credential.
    #[must_use]
    pub fn with_dialer(self, dialer: Dialer) -> Self {
        Client { dialer, ..self }
    }

    /// Authenticates each call with this credential.
    #[must_use]
    pub fn with_credential(mut self, credential: Credential) -> Self {
        self.dialer.credential = credential;
        self
    }

    /// A client for other nodes, with the same timeout, transport and credential.
    pub fn for_endpoints<S: AsRef<str>>(&self, endpoints: impl IntoIterator<Item = S>) -> Result<Self, ClientError> {
        Ok(Client::connect(endpoints)?.with_timeout(self.timeout).with_dialer(self.dialer.clone()))
    }

    /// The seed endpoints that the client was created with.
    pub fn endpoints(&self) -> impl Iterator<Item = &str> {
        self.seeds.iter().map(String::as_str)
    }

    /// The credential that each call presents.
    pub fn credential(&self) -> &Credential {
        &self.dialer.credential
    }

    /// Connects to a node or an agent at `host:port` with the client's transport, for a protocol other than gRPC.
    pub async fn open(&self, address: &str) -> std::io::Result<Box<dyn ByteStream>> {
        timeout(ATTEMPT_TIMEOUT, self.dialer.transport.open(address)).await?
    }

    /// Probes all endpoints concurrently, in rounds, until it finds the leader among them or among the nodes that they name.
    pub async fn find_leader(&self) -> Result<Leader, ClientError> {
        let found = self.dialer.search(self.candidate_set(), Instant::now() + self.timeout, RelayPolicy::Deny);
        match found.await {
            Ok(Route::Leader(node) | Route::Relay(node)) => Ok(node),
            Err(failure) => Err(self.search_error(None, SideEffect::None, failure)),
        }
    }

    /// Events of the sessions whose names begin with `prefix`, after the revision `after` or else from now on. The first item
    /// reports the starting revision.
    ///
    /// If a node fails, the watch resumes on another node, so each event is delivered exactly once. The stream ends with an
    /// error if no node is reachable for the client's timeout, and with [`COMPACTED`](rekindle_proto::status::COMPACTED) if events
    /// were garbage-collected before it delivered them.
    pub fn watch_all_sessions(
        &self,
        prefix: &str,
        after: Option<u64>,
    ) -> impl Stream<Item = Result<v1::Changes, ClientError>> + Send + use<> {
        watch::follow(self.clone(), v1::WatchSessionsRequest { prefix: prefix.to_owned(), after, apps: true })
    }

    async fn change<Q, R, F, A>(&self, id: RequestId, request: Q, attempt: F) -> Result<R, ClientError>
    where
        Q: Clone,
        F: Fn(ClusterStub, Request<Q>) -> A,
        A: Future<Output = Result<Response<R>, Status>>,
    {
        let attempt = move |channel, request| attempt(self.dialer.cluster(channel), request);
        self.call_node(Some(id), false, ATTEMPT_TIMEOUT, request, attempt).await
    }

    async fn read<Q, R, F, A>(&self, stale: bool, request: Q, attempt: F) -> Result<R, ClientError>
    where
        Q: Clone,
        F: Fn(ClusterStub, Request<Q>) -> A,
        A: Future<Output = Result<Response<R>, Status>>,
    {
        let attempt = move |channel, request| attempt(self.dialer.cluster(channel), request);
        self.call_node(None, stale, ATTEMPT_TIMEOUT, request, attempt).await
    }

    /// Retries a call of any service. `attempt_timeout` bounds each attempt.
    async fn call_node<Q, R, F, A>(
        &self,
        id: Option<RequestId>,
        any: bool,
        attempt_timeout: Duration,
        request: Q,
        attempt: F,
    ) -> Result<R, ClientError>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> A,
        A: Future<Output = Result<Response<R>, Status>>,
    {
        let mut attempts = Attempts::new(self, id, any);
        loop {
            let node = attempts.node().await?;
            let span = attempt_timeout.min(attempts.remaining());
            let mut wire = node.request(request.clone());
            wire.set_timeout(span);
            let status = match timeout(span, attempt(node.channel.clone(), wire)).await {
                Ok(Ok(reply)) => {
                    attempts.succeeded(&node);
                    return Ok(reply.into_inner());
                }
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("no answer in time"),
            };
            attempts.failed(node, status).await?;
        }
    }

    /// Classifies a failed attempt: returns the final error, or the delay before the next attempt.
    async fn handle_failure(
        &self,
        node: &Node,
        status: &Status,
        side_effect: &mut SideEffect,
        backoff: &mut Backoff,
    ) -> Result<Duration, ClientError> {
        match verdict(status) {
            Verdict::Refused { code, reason, message } => Err(ClientError::Refused { code, reason, message }),
            Verdict::Overloaded { retry_after, .. } => Ok(backoff.next_at_least(retry_after)),
            Verdict::Unknown { retry_after } => {
                *side_effect = SideEffect::MayHaveHappened;
                self.forget(node);
                Ok(backoff.next_at_least(retry_after))
            }
            Verdict::NotLeader { endpoint, retry_after } => {
                self.forget(node);
                if self.follow(node, endpoint).await {
                    Ok(Duration::ZERO)
                } else {
                    Ok(backoff.next_at_least(retry_after))
                }
            }
        }
    }

    /// Follows a redirect from `from` to `endpoint`. Returns whether the call can be retried immediately.
    async fn follow(&self, from: &Node, endpoint: Option<String>) -> bool {
        let Some(endpoint) = endpoint.filter(|endpoint| *endpoint != from.endpoint) else { return false };
        // Another call is already connecting or searching, and its result will be shared.
        let Ok(_alone) = self.search.try_lock() else { return true };
        if self.known().is_some_and(|known| known.endpoint == endpoint) {
            return true;
        }
        let Ok(channel) = self.dialer.connect(&endpoint, CONNECT_TIMEOUT).await else { return false };
        self.remember(Node::new(endpoint, channel));
        self.expire_members();
        true
    }

    /// The cached leader; searches for it if none is cached.
    async fn leader_node(&self, deadline: Instant) -> Result<Node, SearchError> {
        if let Some(node) = self.known() {
            return Ok(node);
        }
        let _alone = if let Ok(alone) = self.search.try_lock() {
            alone
        } else {
            let waited = timeout_at(deadline, self.search.lock()).await.ok().filter(|_| Instant::now() < deadline);
            let found_none = || "a concurrent call of this client found no leader".to_owned();
            waited.ok_or_else(|| SearchError::NoLeader(found_none()))?
        };
        if let Some(node) = self.known() {
            return Ok(node);
        }
        let found = self.dialer.search(self.candidate_set(), deadline, RelayPolicy::Allow).await?;
        let (Route::Leader(answered) | Route::Relay(answered)) = &found;
        self.learn_members(&answered.members);
        let node = match found {
            Route::Leader(leader) => Node::new(leader.endpoint, leader.channel),
            Route::Relay(relay) => {
                Node { endpoint: relay.endpoint, channel: relay.channel, relays: Some(Instant::now()) }
            }
        };
        self.remember(node.clone());
        Ok(node)
    }

    /// The cached leader, or else the first node that accepts a connection.
    async fn anyone(&self, deadline: Instant) -> Result<Node, SearchError> {
        if let Some(node) = self.known() {
            return Ok(node);
        }
        let mut backoff = retry::backoff();
        loop {
            let (mut errors, mut rejected) = (Vec::new(), true);
            for endpoint in &self.candidates() {
                match self.dialer.connect(endpoint, CONNECT_TIMEOUT).await {
                    Ok(channel) => return Ok(Node::new(endpoint.clone(), channel)),
                    Err(error) => {
                        rejected &= error.rejected;
                        errors.push(format!("{endpoint}: {error}"));
                    }
                }
            }
            if rejected {
                return Err(SearchError::rejected_by_all(&errors));
            }
            let wait = backoff.next_wait();
            if Instant::now() + wait >= deadline {
                return Err(SearchError::NoLeader(errors.join("; ")));
            }
            tokio::time::sleep(wait).await;
        }
    }

    fn known(&self) -> Option<Node> {
        let known = self.leader.lock().unwrap_or_else(PoisonError::into_inner).clone();
        known.filter(|node| node.relays.is_none_or(|since| since.elapsed() < RELAY_LIFETIME))
    }

    fn remember(&self, node: Node) {
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner) = Some(node);
    }

    /// Clears the cached leader, unless another call has replaced it with a different node in the meantime.
    fn forget(&self, node: &Node) {
        let mut leader = self.leader.lock().unwrap_or_else(PoisonError::into_inner);
        if leader.as_ref().is_some_and(|known| known.endpoint == node.endpoint) {
            *leader = None;
        }
    }

    fn deadline_error(&self, id: Option<RequestId>, side_effect: SideEffect, last: String) -> ClientError {
        match (id, side_effect) {
            (Some(request), SideEffect::MayHaveHappened) => ClientError::OutcomeUnknown { request, last },
            _ => self.no_leader(last),
        }
    }

    fn search_error(&self, id: Option<RequestId>, side_effect: SideEffect, failure: SearchError) -> ClientError {
        match failure {
            SearchError::NoLeader(last) => self.deadline_error(id, side_effect, last),
            SearchError::Refused(refusal) => self.refused(id, side_effect, refusal),
        }
    }

    /// An authentication or permission error does not reveal whether an earlier attempt was applied, so the outcome stays unknown.
    fn refused(&self, id: Option<RequestId>, side_effect: SideEffect, refusal: ClientError) -> ClientError {
        match &refusal {
            ClientError::Refused { code: Code::Unauthenticated | Code::PermissionDenied, message, .. }
                if side_effect == SideEffect::MayHaveHappened =>
            {
                self.deadline_error(id, side_effect, message.clone())
            }
            _ => refusal,
        }
    }

    fn no_leader(&self, last: String) -> ClientError {
        ClientError::NoLeader { within_ms: u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX), last }
    }
}

/// Generates a request id if `id` is empty. An id of the wrong length is left for the server to reject.
fn fill(id: &mut Vec<u8>) -> RequestId {
    if id.is_empty() {
        *id = new_request_id().0.to_vec();
    }
    RequestId(id.as_slice().try_into().unwrap_or([0; 16]))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn concurrent_calls_share_one_leader_search() {
        const CALLS: usize = 200;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let endpoint = listener.local_addr().expect("its address").to_string();
        let visits = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&visits);
        // A server that accepts connections and never responds, so no call finds a leader.
        tokio::spawn(async move {
            let mut held = Vec::new();
            while let Ok((stream, _)) = listener.accept().await {
                counter.fetch_add(1, Ordering::Relaxed);
                held.push(stream);
            }
        });
        let client = Client::connect([endpoint]).expect("an endpoint").with_timeout(Duration::from_millis(200));
        let answers = join_all((0..CALLS).map(|_| client.list_apps())).await;
        assert!(answers.iter().all(|answer| matches!(answer, Err(ClientError::NoLeader { .. }))), "{answers:?}");
        let visits = visits.load(Ordering::Relaxed);
        assert!(visits < CALLS / 4, "{visits} connections for {CALLS} calls");
    }
}
