//! Finds the leader: tries every endpoint in turn, quickly, until one of them grants the lease.
//!
//! A follower may relay the stream, which adds a hop to every commit. So the search for a direct one continues beside it.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use rekindle_net::backoff::Backoff;
use rekindle_net::backoff::Exponential;
use rekindle_net::relaying::disable_relay;
use rekindle_net::transport::Dialer;
use rekindle_os::load::Load;
use rekindle_proto::status::{FOREIGN_REFUSAL, Verdict, verdict};
use rekindle_proto::v1;
use rekindle_proto::v1::agent_message::Kind;
use rekindle_proto::v1::agents_client::AgentsClient;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

use super::lease::Moment;
use crate::shell::Route;

const SEND_QUEUE_CAPACITY: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum message size. Directives carry a compiled protocol, histories and checkpoints; larger ones are split.
const MAX_ORDER_BYTES: usize = 64 << 20;
/// The initial timeout per endpoint. It grows while no node responds, since the leader may just be slow.
const MIN_ATTACH_TIMEOUT: Duration = Duration::from_millis(300);
const MAX_ATTACH_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after a round in which no node granted the lease: an election takes a few hundred milliseconds.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(100);
/// Delay after the cluster has rejected this agent or revoked its lease.
const INITIAL_REJECTION_BACKOFF: Duration = Duration::from_millis(20);
const MAX_REJECTION_BACKOFF: Duration = Duration::from_secs(5);

/// Longer than an election takes.
const SLOW_SEARCH_THRESHOLD: Duration = Duration::from_secs(5);

/// The number of rounds in which only a direct connection to the leader is accepted; about as long as an election.
const DIRECT_ROUNDS: u32 = 3;
/// Delay between the rounds in which an agent whose stream may be relayed looks for the leader.
const INITIAL_SHORTCUT_BACKOFF: Duration = Duration::from_millis(100);
const MAX_SHORTCUT_BACKOFF: Duration = Duration::from_secs(60);

/// The fallback endpoints are tried once in this many rounds even if a preferred one responds, since that node may have
/// been removed.
const FALLBACK_ROUNDS: u32 = 8;

/// Whether the agent may attach through a node that forwards everything to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RelayPolicy {
    Allow,
    Deny,
}

/// The nodes of the cluster.
#[derive(Debug)]
pub(crate) struct Endpoints {
    /// The endpoints that the agent was started with.
    seeds: Vec<String>,
    /// Tried in every round: the members if their addresses are known to work from here, otherwise the seeds.
    known: Vec<String>,
    /// The remaining members and seeds, tried when no node of `known` responds.
    fallback: Vec<String>,
    dialer: Dialer,
    channels: HashMap<String, Channel>,
    /// The endpoint that a node named as the leader, to be tried next.
    hint: Option<String>,
    turn: usize,
    current: Option<String>,
    /// The backoff after failed rounds. Like `rejection_backoff`, it is reset by a successful renewal.
    rounds: Backoff,
    rejection_backoff: Backoff,
    /// The rejection that was logged last.
    logged: Option<String>,
}

/// A stream to the leader.
pub(crate) struct Attached {
    pub(crate) sender: mpsc::Sender<v1::AgentMessage>,
    pub(crate) receiver: Streaming<v1::NodeMessage>,
    /// The leader's first message.
    pub(crate) first: v1::NodeMessage,
    /// When `hello` was sent.
    pub(crate) hello_at: Moment,
    /// For further streams to the same node.
    pub(crate) route: Route,
    endpoint: String,
    relays: RelayPolicy,
}

impl Attached {
    pub(crate) fn may_be_relayed(&self) -> bool {
        self.relays == RelayPolicy::Allow
    }
}

/// A search for the leader. A slow one is logged once, and so is its end.
struct LeaderSearch {
    started_at: Instant,
    logged: bool,
    /// The last error of each endpoint.
    failures: BTreeMap<String, String>,
}

impl LeaderSearch {
    fn begin() -> Self {
        LeaderSearch { started_at: Instant::now(), logged: false, failures: BTreeMap::new() }
    }

    fn failed_at(&mut self, endpoint: String, why: &str) {
        self.failures.insert(endpoint, why.to_owned());
    }

    fn warn_if_slow(&mut self) {
        if self.logged || self.started_at.elapsed() < SLOW_SEARCH_THRESHOLD {
            return;
        }
        self.logged = true;
        let failures: Vec<String> = self.failures.iter().map(|(endpoint, why)| format!("{endpoint}: {why}")).collect();
        let failures = failures.join("; ");
        tracing::warn!(failures, "cannot find the cluster's leader; retrying");
    }

    fn end(&self) {
        if self.logged {
            tracing::warn!("found the cluster's leader after {} s", self.started_at.elapsed().as_secs());
        }
    }
}

impl Endpoints {
    /// `known` lists `host:port` endpoints, with or without `http://`.
    pub(crate) fn new(known: &[String], dialer: Dialer) -> Self {
        let seeds: Vec<String> = known.iter().map(|endpoint| strip_scheme(endpoint)).collect();
        Endpoints {
            known: seeds.clone(),
            seeds,
            fallback: Vec::new(),
            dialer,
            channels: HashMap::new(),
            hint: None,
            turn: 0,
            current: None,
            rounds: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            rejection_backoff: Backoff::new(INITIAL_REJECTION_BACKOFF, MAX_REJECTION_BACKOFF),
            logged: None,
        }
    }

    /// Adopts the cluster's current members.
    ///
    /// Behind address translation the agent cannot reach the members at their own addresses, and waiting for them would
    /// cost its lease. So they come before the seeds only while the agent is attached at one of them.
    pub(crate) fn set_members(&mut self, members: &[String]) {
        let reachable = self.current.as_ref().is_some_and(|current| members.contains(current));
        let (known, others) = if reachable { (members, &self.seeds[..]) } else { (&self.seeds[..], members) };
        self.fallback = others.iter().filter(|endpoint| !known.contains(endpoint)).cloned().collect();
        self.known = known.to_vec();
        let (seeds, current) = (&self.seeds, self.current.as_ref());
        self.channels
            .retain(|endpoint, _| Some(endpoint) == current || members.contains(endpoint) || seeds.contains(endpoint));
    }

    /// Attaches to the leader, however long it takes to find one.
    pub(crate) async fn attach(&mut self, hello: &v1::Hello) -> Attached {
        let mut attempt_timeout =
            Exponential::new(MIN_ATTACH_TIMEOUT * Load(hello.load).slowdown(), MAX_ATTACH_TIMEOUT);
        let mut rounds = 0;
        let mut search = LeaderSearch::begin();
        loop {
            // If the leader is unreachable from here, other nodes can relay. That is slower, so it is allowed only
            // after the direct rounds.
            let relays = if rounds < DIRECT_ROUNDS { RelayPolicy::Deny } else { RelayPolicy::Allow };
            rounds += 1;
            let (mut timed_out, mut refused, mut answered) = (false, false, false);
            let tries_all = rounds % FALLBACK_ROUNDS == 0 && !self.fallback.is_empty();
            // One extra attempt, for a hint.
            let preferred = std::iter::repeat_n(None, self.known.len() + 1);
            for fallback in preferred.chain(self.fallback.clone().into_iter().map(Some)) {
                if fallback.is_some() && answered && !tries_all {
                    break;
                }
                let endpoint = fallback.unwrap_or_else(|| self.next());
                match tokio::time::timeout(attempt_timeout.current(), self.try_one(&endpoint, hello, relays)).await {
                    Ok(Ok(attached)) => {
                        self.adopt(&attached);
                        search.end();
                        return attached;
                    }
                    Ok(Err(status)) => {
                        tracing::trace!(endpoint, status = status.message(), "not attached");
                        answered |= matches!(verdict(&status), Verdict::NotLeader { .. });
                        refused |= self.learn(&status);
                        search.failed_at(endpoint, status.message());
                        if refused && !tries_all {
                            break;
                        }
                    }
                    Err(_) => {
                        timed_out = true;
                        self.channels.remove(&endpoint);
                        search.failed_at(endpoint, "no answer in time");
                    }
                }
            }
            if timed_out {
                attempt_timeout.advance();
            }
            if refused {
                self.back_off().await;
            } else {
                search.warn_if_slow();
                self.pause().await;
            }
        }
    }

    /// Makes the node of this stream the current one.
    pub(crate) fn adopt(&mut self, attached: &Attached) {
        self.current = Some(attached.endpoint.clone());
    }

    /// Attaches to the leader directly, once it is reachable at another endpoint than the current one. That replaces the current stream.
    pub(crate) fn shortcut(&mut self, hello: v1::Hello) -> BoxFuture<'static, Attached> {
        let mut others = self.known.clone();
        let current = self.current.clone();
        others.retain(|endpoint| Some(endpoint) != current.as_ref());
        let routes: Vec<_> = others.into_iter().filter_map(|it| Some((self.route(&it).ok()?, it))).collect();
        let search = async move {
            let mut backoff = Backoff::new(INITIAL_SHORTCUT_BACKOFF, MAX_SHORTCUT_BACKOFF);
            loop {
                tokio::time::sleep(backoff.next_wait()).await;
                for (route, endpoint) in &routes {
                    let attempt = open(endpoint, route.clone(), &hello, RelayPolicy::Deny);
                    match tokio::time::timeout(MAX_ATTACH_TIMEOUT, attempt).await {
                        Ok(Ok(attached)) => return attached,
                        // The current stream is direct already.
                        Ok(Err(status)) if named_leader(&status) == current => return std::future::pending().await,
                        Ok(Err(_)) | Err(_) => {}
                    }
                }
            }
        };
        search.boxed()
    }

    /// Handles a node's rejection, which may name the leader. Returns whether the cluster refuses this agent; each new
    /// reason is logged once.
    pub(crate) fn learn(&mut self, status: &Status) -> bool {
        match verdict(status) {
            Verdict::NotLeader { endpoint, .. } => {
                self.hint = endpoint.map(|endpoint| strip_scheme(&endpoint)).or(self.hint.take());
                false
            }
            Verdict::Refused { reason, message, .. } => {
                if self.logged.as_ref() != Some(&message) {
                    tracing::warn!(reason = message, "the cluster rejected this agent; retrying");
                    self.logged = Some(message);
                }
                // A rejection by some other service at that endpoint does not come from the cluster.
                reason != FOREIGN_REFUSAL
            }
            Verdict::Overloaded { .. } | Verdict::Unknown { .. } => false,
        }
    }

    /// Backs off before the next round, after no node granted the lease or the stream ended.
    pub(crate) async fn pause(&mut self) {
        tokio::time::sleep(self.rounds.next_wait()).await;
    }

    /// Backs off after the cluster rejected this agent or ended its lease.
    pub(crate) async fn back_off(&mut self) {
        tokio::time::sleep(self.rejection_backoff.next_wait()).await;
    }

    /// Called when the cluster has renewed the lease.
    pub(crate) fn reset_backoff(&mut self) {
        self.rounds.reset();
        self.rejection_backoff.reset();
        self.logged = None;
    }

    /// Marks the current node as unresponsive: it is tried last, over a new connection.
    pub(crate) fn avoid_current(&mut self) {
        if let Some(endpoint) = self.current.take() {
            self.channels.remove(&endpoint);
            if let Some(at) = self.known.iter().position(|known| *known == endpoint) {
                self.turn = at + 1;
            }
        }
    }

    /// The next endpoint to try: the last attached node unless it is avoided, then the hint, then the others in turn.
    fn next(&mut self) -> String {
        if let Some(next) = self.current.take().or_else(|| self.hint.take()) {
            return next;
        }
        let next = self.known.get(self.turn % self.known.len().max(1)).cloned().unwrap_or_default();
        self.turn = self.turn.wrapping_add(1);
        next
    }

    async fn try_one(&mut self, endpoint: &str, hello: &v1::Hello, relays: RelayPolicy) -> Result<Attached, Status> {
        open(endpoint, self.route(endpoint)?, hello, relays).await
    }

    fn route(&mut self, endpoint: &str) -> Result<Route, Status> {
        Ok(Route { channel: self.channel(endpoint)?, credential: self.dialer.credential.clone() })
    }

    fn channel(&mut self, endpoint: &str) -> Result<Channel, Status> {
        if let Some(channel) = self.channels.get(endpoint) {
            return Ok(channel.clone());
        }
        let dialled = Endpoint::from_shared(format!("http://{endpoint}"))
            .map_err(|error| Status::invalid_argument(error.to_string()))?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        let channel = self.dialer.transport.connect_lazy(&dialled);
        self.channels.insert(endpoint.to_owned(), channel.clone());
        Ok(channel)
    }
}

async fn open(endpoint: &str, route: Route, hello: &v1::Hello, relays: RelayPolicy) -> Result<Attached, Status> {
    let (sender, outgoing) = mpsc::channel(SEND_QUEUE_CAPACITY);
    let hello_at = Moment::now();
    let greeting = v1::AgentMessage { kind: Some(Kind::Hello(hello.clone())) };
    sender.try_send(greeting).map_err(|error| Status::internal(error.to_string()))?;
    let mut client = AgentsClient::with_interceptor(route.channel.clone(), route.credential.clone())
        .max_decoding_message_size(MAX_ORDER_BYTES);
    let mut request = Request::new(ReceiverStream::new(outgoing));
    if relays == RelayPolicy::Deny {
        disable_relay(&mut request);
    }
    let mut receiver = client.attach(request).await?.into_inner();
    let first = receiver.message().await?.ok_or_else(|| Status::unavailable("the stream closed immediately"))?;
    Ok(Attached { sender, receiver, first, hello_at, route, endpoint: endpoint.to_owned(), relays })
}

fn named_leader(status: &Status) -> Option<String> {
    let Verdict::NotLeader { endpoint, .. } = verdict(status) else { return None };
    endpoint.as_deref().map(strip_scheme)
}

fn strip_scheme(endpoint: &str) -> String {
    endpoint.trim().trim_start_matches("http://").trim_end_matches('/').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_come_before_the_seeds_only_if_their_addresses_work() {
        let list = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let mut endpoints = Endpoints::new(&list("proxy:1 a:1"), Dialer::default());
        endpoints.current = Some("proxy:1".to_owned());
        endpoints.set_members(&list("a:1 b:1"));
        assert_eq!((&endpoints.known, &endpoints.fallback), (&list("proxy:1 a:1"), &list("b:1")));
        endpoints.current = Some("b:1".to_owned());
        endpoints.set_members(&list("b:1 c:1"));
        assert_eq!((&endpoints.known, &endpoints.fallback), (&list("b:1 c:1"), &list("proxy:1 a:1")));
    }

    #[test]
    fn the_last_leader_and_the_hint_are_tried_before_the_other_endpoints() {
        let mut endpoints =
            Endpoints::new(&["http://a:1/".to_owned(), "b:2".to_owned(), "c:3".to_owned()], Dialer::default());
        assert_eq!([endpoints.next(), endpoints.next()], ["a:1", "b:2"]);
        endpoints.hint = Some("d:4".to_owned());
        endpoints.current = Some("b:2".to_owned());
        assert_eq!([endpoints.next(), endpoints.next(), endpoints.next()], ["b:2", "d:4", "c:3"]);
        endpoints.current = Some("a:1".to_owned());
        endpoints.avoid_current();
        assert_eq!([endpoints.next(), endpoints.next(), endpoints.next()], ["b:2", "c:3", "a:1"]);
    }
}
