//! Connections to nodes, and the search for the one that leads.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rekindle_net::secret::Credential;
use rekindle_net::transport::{Approach, is_refusal};
use rekindle_statemachine::backoff::Exponential;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::error::ClientError;
use super::{Client, retry};
use crate::status::{FOREIGN_REFUSAL, Verdict, verdict};
use crate::v1;
use crate::v1::cluster_client::ClusterClient;

/// A dead node costs at most this in the first round; each round doubles it, for networks that are merely slow.
const FIRST_DIAL: Duration = Duration::from_millis(90);
const LONGEST_DIAL: Duration = Duration::from_secs(2);
/// After so many rounds, a leader that others hear and that does not answer counts as out of reach. An election takes more
/// than one.
const ROUNDS_IN_VAIN: u32 = 3;
/// How long after the first node that says it leads the others are heard: a deposed one may not know it yet.
const SECOND_OPINION: Duration = Duration::from_millis(20);
const KEEP_ALIVE: Duration = Duration::from_millis(500);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Of one message, either way.
pub(super) const MESSAGE_LIMIT: usize = 16 << 20;

/// A node that led when it was asked.
#[derive(Clone, Debug)]
pub struct Leader {
    /// `host:port`.
    pub endpoint: String,
    /// A connection to it.
    pub channel: Channel,
    /// Its id.
    pub node_id: u64,
    /// The term it leads.
    pub term: u64,
    /// The endpoints of the cluster's members, as it reported them.
    pub members: Vec<String>,
}

/// Whom a client can speak to.
#[derive(Clone, Debug)]
pub(super) enum Found {
    /// The leader.
    Leader(Leader),
    /// A node that follows a leader which cannot be reached from here.
    Relay(Leader),
}

/// Whether a node that does not lead will do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relays {
    Will,
    WillNot,
}

/// Why there is nobody to speak to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Unfound {
    /// No leader; what each endpoint said last.
    NoLeader(String),
    /// The cluster does not speak to who asks.
    Refused(ClientError),
}

impl Unfound {
    /// Nobody takes a connection of who asks; what each endpoint said.
    pub(super) fn shut_out(complaints: &[String]) -> Self {
        let (code, reason) = (Code::Unauthenticated, FOREIGN_REFUSAL.to_owned());
        Unfound::Refused(ClientError::Refused { code, reason, message: complaints.join("\n") })
    }
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(super) struct Unconnected {
    text: String,
    /// One side has refused the other, and will do so again.
    pub(super) shut: bool,
}

/// What nodes are asked through: whoever asks is shown with each call.
pub(super) type Asked = ClusterClient<InterceptedService<Channel, Credential>>;

/// Checks an endpoint `host:port`; a leading `http://` is taken off.
pub fn normalise(endpoint: &str) -> Result<String, ClientError> {
    let bare = endpoint.trim().trim_start_matches("http://").trim_end_matches('/');
    let bad = || ClientError::BadEndpoint { endpoint: endpoint.to_owned() };
    let (host, port) = bare.rsplit_once(':').ok_or_else(bad)?;
    if host.is_empty() || port.parse::<u16>().is_err() || dialled(bare, FIRST_DIAL).is_err() {
        return Err(bad());
    }
    Ok(bare.to_owned())
}

/// How every client of the project talks to a node: small timeouts, and pings that notice a silent peer.
fn dialled(endpoint: &str, patience: Duration) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("http://{endpoint}"))?
        .connect_timeout(patience)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

/// Transport errors say what happened only at the end of their chain of sources.
fn innermost(error: &dyn std::error::Error) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

/// What a node says, or what its connection died of.
fn words(status: &Status) -> String {
    if status.source().is_some() { innermost(status) } else { status.message().to_owned() }
}

/// Connecting to nodes, and finding the leader, with a transport and a credential.
pub(super) trait Dial {
    /// A connection that stands: an error means that nothing was sent.
    async fn connect(&self, endpoint: &str, patience: Duration) -> Result<Channel, Unconnected>;
    fn cluster(&self, channel: Channel) -> Asked;
    /// Asks until the leader is found. If it is named again and again and cannot be reached, a node that names it has to do.
    async fn search(&self, known: BTreeSet<String>, deadline: Instant, relays: Relays) -> Result<Found, Unfound>;
    async fn ask_all(&self, endpoints: &BTreeSet<String>, patience: Duration) -> Round;
    async fn ask(&self, endpoint: &str, patience: Duration) -> Result<(Leader, v1::Status), Complaint>;
}

impl Dial for Approach {
    async fn connect(&self, endpoint: &str, patience: Duration) -> Result<Channel, Unconnected> {
        let broken = |text: String| Unconnected { text, shut: false };
        let endpoint = dialled(endpoint, patience).map_err(|error| broken(error.to_string()))?;
        timeout(patience, self.transport.connect(&endpoint))
            .await
            .map_err(|_| broken("no connection in time".to_owned()))?
            .map_err(|error| Unconnected { text: innermost(&error), shut: is_refusal(&error) })
    }

    fn cluster(&self, channel: Channel) -> Asked {
        ClusterClient::with_interceptor(channel, self.credential.clone())
            .max_decoding_message_size(MESSAGE_LIMIT)
            .max_encoding_message_size(MESSAGE_LIMIT)
    }

    async fn search(&self, mut known: BTreeSet<String>, deadline: Instant, relays: Relays) -> Result<Found, Unfound> {
        // Rounds in which the leader was asked and did not answer.
        let mut in_vain = 0;
        let mut backoff = retry::backoff();
        let mut patience = Exponential::new(FIRST_DIAL, LONGEST_DIAL);
        let mut last = String::new();
        loop {
            let round = timeout_at(deadline, self.ask_all(&known, patience.current())).await;
            let Ok(round) = round else {
                let asked: Vec<_> = known.iter().map(String::as_str).collect();
                let unanswered = format!("no answer in time from {}", asked.join(", "));
                return Err(Unfound::NoLeader(if last.is_empty() { unanswered } else { last }));
            };
            if let Some(leader) = round.leader {
                return Ok(Found::Leader(leader));
            }
            if let Some(refusal) = round.refusal.filter(|_| round.follower.is_none()) {
                return Err(Unfound::Refused(refusal));
            }
            if round.shut == known.len() {
                return Err(Unfound::shut_out(&round.complaints));
            }
            let news = round.named.difference(&known).count() > 0;
            in_vain = if news || round.follower.is_none() { 0 } else { in_vain + 1 };
            if let Some(follower) = round.follower.filter(|_| relays == Relays::Will && in_vain >= ROUNDS_IN_VAIN) {
                return Ok(Found::Relay(follower));
            }
            known.extend(round.named);
            let wait = if news { Duration::ZERO } else { backoff.next_wait() };
            last = round.complaints.join("; ");
            if Instant::now() + wait >= deadline {
                return Err(Unfound::NoLeader(last));
            }
            tokio::time::sleep(wait).await;
            patience.advance();
        }
    }

    async fn ask_all(&self, endpoints: &BTreeSet<String>, patience: Duration) -> Round {
        let mut answers: FuturesUnordered<_> = endpoints.iter().map(|endpoint| self.ask(endpoint, patience)).collect();
        let mut round = Round::default();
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
                    closing.get_or_insert_with(|| Instant::now() + SECOND_OPINION);
                }
                Ok((asked, status)) => {
                    let named = status.nodes.iter().find(|node| node.id == status.leader_id);
                    round.named.extend(named.and_then(|node| normalise(&node.endpoint).ok()));
                    round.complaints.push(format!("{}: does not lead", asked.endpoint));
                    round.follower = round.follower.or(Some(asked).filter(|_| named.is_some()));
                }
                Err(Complaint { text, refusal, shut }) => {
                    round.complaints.push(text);
                    round.shut += usize::from(shut);
                    round.refusal = round.refusal.or(refusal);
                }
            }
        }
    }

    async fn ask(&self, endpoint: &str, patience: Duration) -> Result<(Leader, v1::Status), Complaint> {
        let complain = |error: String| Complaint { text: format!("{endpoint}: {error}"), refusal: None, shut: false };
        let channel = self.connect(endpoint, patience).await;
        let channel = channel.map_err(|error| Complaint { shut: error.shut, ..complain(error.text) })?;
        let mut client = self.cluster(channel.clone());
        let status = timeout(patience, client.get_status(v1::GetStatusRequest { stale: true, ..Default::default() }))
            .await
            .map_err(|_| complain("no answer in time".to_owned()))?
            .map_err(|status| Complaint {
                refusal: refusal(&status),
                shut: status.code() == Code::PermissionDenied,
                ..complain(words(&status))
            })?
            .into_inner();
        let members = status.nodes.iter().map(|node| node.endpoint.clone()).collect();
        let leader =
            Leader { endpoint: endpoint.to_owned(), channel, node_id: status.node_id, term: status.term, members };
        Ok((leader, status))
    }
}

/// Asks all endpoints at once, again and again, until one of them, or one that they name, leads.
///
/// A node that is down costs nothing as long as another one answers.
pub async fn find_leader(endpoints: &[String], within: Duration) -> Result<Leader, ClientError> {
    Client::connect(endpoints)?.with_timeout(within).find_leader().await
}

#[derive(Default)]
pub(super) struct Round {
    leader: Option<Leader>,
    /// One that follows a leader.
    follower: Option<Leader>,
    /// Endpoints of leaders that others named.
    named: BTreeSet<String>,
    complaints: Vec<String>,
    /// Somebody said that whoever asks has no right to an answer.
    refusal: Option<ClientError>,
    /// How many endpoints do not even take a connection of whoever asks.
    shut: usize,
}

/// Why a node did not say how it is.
pub(super) struct Complaint {
    text: String,
    refusal: Option<ClientError>,
    shut: bool,
}

/// A final refusal by a node of ours. Somebody else who answers at an endpoint says nothing of the cluster.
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
        for bad in ["", "node", "node:", ":80", "node:99999", "a b:80"] {
            assert_eq!(normalise(bad), Err(ClientError::BadEndpoint { endpoint: bad.to_owned() }), "{bad}");
        }
    }

    #[tokio::test]
    async fn nobody_there_is_said_with_the_endpoint() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port").local_addr().expect("its address");
        // Whether there is time for one answer, for many, or for none is up to the machine.
        for within in [Duration::ZERO, Duration::from_millis(50)] {
            let error = find_leader(&[free.to_string()], within).await.expect_err("nobody listens");
            let ClientError::NoLeader { last, .. } = error else { panic!("{error}") };
            assert!(last.contains(&free.to_string()), "{last}");
        }
    }
}
