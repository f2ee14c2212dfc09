//! Opens a client's gRPC connections to nodes, and probes the nodes to find the leader.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rekindle_net::backoff::Exponential;
use rekindle_net::secret::Credential;
use rekindle_net::transport::{Dialer, is_refusal};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::error::ClientError;
use super::proxies::Proxied;
use super::{Client, retry};
use rekindle_proto::status::{FOREIGN_REFUSAL, Verdict, verdict};
use rekindle_proto::v1;
use rekindle_proto::v1::cluster_client::ClusterClient;

/// The probe timeout in the first round, which bounds the delay that a dead node causes. It doubles each round, for slow networks.
const INITIAL_PROBE_TIMEOUT: Duration = Duration::from_millis(90);
const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// After this many rounds, a leader that followers name but that does not answer counts as unreachable. An election
/// takes more than one round.
const ROUNDS_BEFORE_RELAY: u32 = 3;
/// How long to wait for other replies after the first node claims to lead: a deposed leader may not know it yet.
const LEADER_GRACE_PERIOD: Duration = Duration::from_millis(20);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The gRPC message size limit, for both requests and replies.
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// A node that was the leader when it was probed.
#[derive(Clone, Debug)]
pub struct Leader {
    /// `host:port`.
    pub endpoint: String,
    /// A connection to it.
    pub channel: Channel,
    /// The node's id.
    pub node_id: u64,
    /// The Raft term in which it is the leader.
    pub term: u64,
    /// The endpoints of the cluster's members, as it reported them.
    pub members: Vec<String>,
}

/// The node to which a client sends its calls.
#[derive(Clone, Debug)]
pub(crate) enum Route {
    /// The leader.
    Leader(Leader),
    /// A follower that relays calls to a leader which this client cannot reach.
    Relay(Leader),
}

/// Whether a search may settle for a follower that relays calls to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelayPolicy {
    Allow,
    Deny,
}

/// Why a search found no node to call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SearchError {
    /// No leader was found. Holds the last error from each endpoint.
    NoLeader(String),
    /// The cluster rejected this client, for example because of its credential or certificate.
    Refused(ClientError),
}

impl SearchError {
    /// Every endpoint rejected the connection; `errors` has the reason from each.
    pub(crate) fn rejected_by_all(errors: &[String]) -> Self {
        let (code, reason) = (Code::Unauthenticated, FOREIGN_REFUSAL.to_owned());
        SearchError::Refused(ClientError::Refused { code, reason, message: errors.join("\n") })
    }
}

/// Why a connection attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(crate) struct ConnectError {
    text: String,
    /// One side rejected the other, so a retry will fail too.
    pub(crate) rejected: bool,
}

/// The gRPC client of the `Cluster` service, which adds the credential to each call.
pub(crate) type ClusterStub = ClusterClient<InterceptedService<Proxied, Credential>>;

/// Validates a `host:port` endpoint, and strips a leading `http://`.
pub fn normalise(endpoint: &str) -> Result<String, ClientError> {
    let bare = endpoint.trim().trim_start_matches("http://").trim_end_matches('/');
    let bad = || ClientError::BadEndpoint { endpoint: endpoint.to_owned() };
    let (host, port) = bare.rsplit_once(':').ok_or_else(bad)?;
    let is_host = !host.is_empty() && !host.contains('/');
    if !is_host || port.parse::<u16>().is_err() || configure_endpoint(bare, INITIAL_PROBE_TIMEOUT).is_err() {
        return Err(bad());
    }
    Ok(bare.to_owned())
}

/// The connection settings of every client: short timeouts, and pings that detect an unresponsive peer.
fn configure_endpoint(endpoint: &str, time_limit: Duration) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("http://{endpoint}"))?
        .connect_timeout(time_limit)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

/// The message of an error's innermost source. Transport errors name the actual cause only there.
fn innermost(error: &dyn std::error::Error) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

/// The node's error message, or the root cause of a transport failure.
fn status_text(status: &Status) -> String {
    if status.source().is_some() { innermost(status) } else { status.message().to_owned() }
}

/// Connecting to nodes, and finding the leader, with a transport and a credential.
pub(crate) trait Dial {
    /// Connects eagerly, so an error means that no request was sent.
    async fn connect(&self, endpoint: &str, time_limit: Duration) -> Result<Channel, ConnectError>;
    fn cluster(&self, channel: Channel) -> ClusterStub;
    /// Probes the nodes until the leader is found. If followers keep naming a leader that is unreachable, and `relays` allows it, returns
    /// one of those followers as a relay.
    async fn search(
        &self,
        known: BTreeSet<String>,
        deadline: Instant,
        relays: RelayPolicy,
    ) -> Result<Route, SearchError>;
    async fn ask_all(&self, endpoints: &BTreeSet<String>, time_limit: Duration) -> ProbeRound;
    async fn ask(&self, endpoint: &str, time_limit: Duration) -> Result<(Leader, v1::Status), ProbeError>;
}

impl Dial for Dialer {
    async fn connect(&self, endpoint: &str, time_limit: Duration) -> Result<Channel, ConnectError> {
        let broken = |text: String| ConnectError { text, rejected: false };
        let endpoint = configure_endpoint(endpoint, time_limit).map_err(|error| broken(error.to_string()))?;
        timeout(time_limit, self.transport.connect(&endpoint))
            .await
            .map_err(|_| broken("no connection in time".to_owned()))?
            .map_err(|error| ConnectError { text: innermost(&error), rejected: is_refusal(&error) })
    }

    fn cluster(&self, channel: Channel) -> ClusterStub {
        ClusterClient::with_interceptor(Proxied(channel), self.credential.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    async fn search(
        &self,
        mut known: BTreeSet<String>,
        deadline: Instant,
        relays: RelayPolicy,
    ) -> Result<Route, SearchError> {
        // The number of consecutive rounds in which the named leader was probed and did not respond.
        let mut failed_rounds = 0;
        let mut backoff = retry::backoff();
        let mut time_limit = Exponential::new(INITIAL_PROBE_TIMEOUT, MAX_PROBE_TIMEOUT);
        let mut last = String::new();
        loop {
            let round = timeout_at(deadline, self.ask_all(&known, time_limit.current())).await;
            let Ok(round) = round else {
                let asked: Vec<_> = known.iter().map(String::as_str).collect();
                let unanswered = format!("no answer in time from {}", asked.join(", "));
                return Err(SearchError::NoLeader(if last.is_empty() { unanswered } else { last }));
            };
            if let Some(leader) = round.leader {
                return Ok(Route::Leader(leader));
            }
            if let Some(refusal) = round.refusal.filter(|_| round.follower.is_none()) {
                return Err(SearchError::Refused(refusal));
            }
            if round.rejected == known.len() {
                return Err(SearchError::rejected_by_all(&round.errors));
            }
            let news = round.named.difference(&known).count() > 0;
            failed_rounds = if news || round.follower.is_none() { 0 } else { failed_rounds + 1 };
            if let Some(follower) =
                round.follower.filter(|_| relays == RelayPolicy::Allow && failed_rounds >= ROUNDS_BEFORE_RELAY)
            {
                return Ok(Route::Relay(follower));
            }
            known.extend(round.named);
            let wait = if news { Duration::ZERO } else { backoff.next_wait() };
            last = round.errors.join("; ");
            if Instant::now() + wait >= deadline {
                return Err(SearchError::NoLeader(last));
            }
            tokio::time::sleep(wait).await;
            time_limit.advance();
        }
    }

    async fn ask_all(&self, endpoints: &BTreeSet<String>, time_limit: Duration) -> ProbeRound {
        let mut answers: FuturesUnordered<_> =
            endpoints.iter().map(|endpoint| self.ask(endpoint, time_limit)).collect();
        let mut round = ProbeRound::default();
        let mut closing = None;
        loop {
            let answer = match closing {
                Some(at) => timeout_at(at, answers.next()).await.unwrap_or(None),
                None => answers.next().await,
            };
            let Some(answer) = answer else { return round };
            match answer {
                Ok((leader, status)) if status.leader_id == status.node_id && status.node_id != 0 => {
                    if round.leader.as_ref().is_none_or(|best| best.term < leader.term) {
                        round.leader = Some(leader);
                    }
                    closing.get_or_insert_with(|| Instant::now() + LEADER_GRACE_PERIOD);
                }
                Ok((asked, status)) => {
                    let named = status.nodes.iter().find(|node| node.id == status.leader_id);
                    round.named.extend(named.and_then(|node| normalise(&node.endpoint).ok()));
                    round.errors.push(format!("{}: does not lead", asked.endpoint));
                    round.follower = round.follower.or(named.is_some().then_some(asked));
                }
                Err(ProbeError { text, refusal, rejected }) => {
                    round.errors.push(text);
                    round.rejected += usize::from(rejected);
                    round.refusal = round.refusal.or(refusal);
                }
            }
        }
    }

    async fn ask(&self, endpoint: &str, time_limit: Duration) -> Result<(Leader, v1::Status), ProbeError> {
        let probe_error =
            |error: String| ProbeError { text: format!("{endpoint}: {error}"), refusal: None, rejected: false };
        let channel = self.connect(endpoint, time_limit).await;
        let channel = channel.map_err(|error| ProbeError { rejected: error.rejected, ..probe_error(error.text) })?;
        let mut client = self.cluster(channel.clone());
        let status = timeout(time_limit, client.get_status(v1::GetStatusRequest { stale: true, ..Default::default() }))
            .await
            .map_err(|_| probe_error("no answer in time".to_owned()))?
            .map_err(|status| ProbeError {
                refusal: refusal(&status),
                rejected: status.code() == Code::PermissionDenied,
                ..probe_error(status_text(&status))
            })?
            .into_inner();
        let members = status.nodes.iter().map(|node| node.endpoint.clone()).collect();
        let leader =
            Leader { endpoint: endpoint.to_owned(), channel, node_id: status.node_id, term: status.term, members };
        Ok((leader, status))
    }
}

/// Probes all endpoints concurrently, in rounds, until it finds the leader among them or among the nodes that they name.
///
/// A node that is down does not delay the search once the leader has responded.
pub async fn find_leader(endpoints: &[String], within: Duration) -> Result<Leader, ClientError> {
    Client::connect(endpoints)?.with_timeout(within).find_leader().await
}

#[derive(Default)]
pub(crate) struct ProbeRound {
    leader: Option<Leader>,
    /// A follower that knows the current leader.
    follower: Option<Leader>,
    /// The leader endpoints that followers reported.
    named: BTreeSet<String>,
    errors: Vec<String>,
    /// A node's final rejection of this client, such as an authentication failure.
    refusal: Option<ClientError>,
    /// The number of endpoints that rejected this client's connection.
    rejected: usize,
}

/// Why a node did not return its status.
pub(crate) struct ProbeError {
    text: String,
    refusal: Option<ClientError>,
    rejected: bool,
}

/// The error for a final rejection by a Rekindle node. A rejection by some other server at the endpoint is ignored, because it does not
/// come from the cluster.
fn refusal(status: &Status) -> Option<ClientError> {
    match verdict(status) {
        Verdict::Refused { code, reason, message } if reason != FOREIGN_REFUSAL => {
            Some(ClientError::Refused { code, reason, message })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_host_and_port() {
        assert_eq!(normalise("http://127.0.0.1:7001/"), Ok("127.0.0.1:7001".to_owned()));
        assert_eq!(normalise(" node-1:80 "), Ok("node-1:80".to_owned()));
        for bad in ["https://node-1:80", "", "node", "node:", ":80", "node:99999", "a b:80"] {
            assert_eq!(normalise(bad), Err(ClientError::BadEndpoint { endpoint: bad.to_owned() }), "{bad}");
        }
    }

    #[tokio::test]
    async fn the_no_leader_error_names_the_endpoint() {
        let free = rekindle_testkit::reserve_address();
        // The error must name the endpoint however many probe rounds fit in the timeout, including none.
        for within in [Duration::ZERO, Duration::from_millis(50)] {
            let error = find_leader(&[free.to_string()], within).await.expect_err("nobody listens");
            let ClientError::NoLeader { last, .. } = error else { panic!("{error}") };
            assert!(last.contains(&free.to_string()), "{last}");
        }
    }
}
