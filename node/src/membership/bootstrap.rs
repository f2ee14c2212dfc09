//! Bootstraps a cluster, and lets a node with an empty data directory detect that the cluster already exists.
//!
//! A node without a log queries all its peers. If one of them has a log, the cluster exists, and this node either was
//! never a member or has lost entries that it acknowledged: it exits without storing anything. The cluster is created
//! only when every peer has responded and none has a log. The node with the lowest id, the founder, then sends the
//! cluster's identity to every node. Once all have persisted it, the founder writes the first log entry.
//!
//! Invariants
//! * the first entry is written only after every node has persisted the identity, so a directory without the identity
//!   has lost its data or never belonged to a cluster;
//! * a node that crashes during bootstrap is queried again and gives the same response; an assigned identity is kept.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rekindle_model::ids::NodeId;
use rekindle_net::backoff::Backoff;
use rekindle_net::encryption::{self, NO_KEY};
use rekindle_net::secret::Credential;
use rekindle_proto::v1;
use rekindle_proto::v1::identity_client::IdentityClient;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use crate::config::NodeConfig;
use crate::error::Refusal;
use crate::membership::participation::{Affiliation, ClusterIdentity, Participation};
use crate::membership::peer_info::{self, PeerInfo, peer_channel, peers_to_wire};
use crate::net::connector::Connector;
use crate::raft::consensus::Consensus;

const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_millis(300);
/// Nothing is logged for this long: the nodes of a new cluster rarely start at the same moment.
const LOG_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// After that, the same obstacles are logged at most this often.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// The conclusion from the peers' responses.
#[derive(Clone, Debug, PartialEq, Eq)]
enum BootstrapDecision {
    /// The cluster was created without this data directory.
    Refused(Refusal),
    /// The cluster exists, and this data directory belongs to it.
    Begun,
    /// Every peer responded and has no log. An interrupted bootstrap resumes with its identity.
    New(Option<ClusterIdentity>),
    /// Bootstrap cannot proceed yet.
    Wait(Vec<Obstacle>),
}

/// Why a new cluster cannot be bootstrapped yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
enum Obstacle {
    #[error("node {node} at {endpoint} does not answer")]
    Silent { node: NodeId, endpoint: String },
    #[error("node {answers_as} of cluster `{cluster}` answers at {endpoint}, where node {node} should be")]
    WrongNode { node: NodeId, endpoint: String, cluster: String, answers_as: NodeId },
    #[error("node {node} was started with other --peers: {peers}")]
    OtherPeers { node: NodeId, peers: String },
    #[error(
        "the nodes belong to different clusters that never finished bootstrapping ({identities}): empty their directories"
    )]
    Identities { identities: String },
    #[error("node {node} has no encryption key, unlike others: start it with the same --key-file or --key-command")]
    NoKey { node: NodeId },
    #[error("waiting for node {node} to bootstrap the cluster")]
    Founder { node: NodeId },
    #[error("node {node} does not join: {reason}")]
    JoinFailed { node: NodeId, reason: String },
}

/// Formats peers in the syntax of `--peers`.
pub(crate) fn list(peers: &BTreeMap<NodeId, String>) -> String {
    let peers: Vec<String> = peers.iter().map(|(id, endpoint)| format!("{id}={endpoint}")).collect();
    peers.join(",")
}

/// Decides from the peers' responses, which have an entry for every other node: `None` if it did not respond.
fn decide(config: &NodeConfig, own: Affiliation, said: &BTreeMap<NodeId, Option<PeerInfo>>) -> BootstrapDecision {
    let mut obstacles = Vec::new();
    let mut identities: BTreeSet<ClusterIdentity> = own.identity().into_iter().collect();
    for (&node, peer_info) in said {
        let endpoint = config.peers.get(&node).cloned().unwrap_or_default();
        let Some(peer_info) = peer_info else {
            obstacles.push(Obstacle::Silent { node, endpoint });
            continue;
        };
        if peer_info.cluster != config.cluster || peer_info.node != node {
            let (cluster, answers_as) = (peer_info.cluster.clone(), peer_info.node);
            obstacles.push(Obstacle::WrongNode { node, endpoint, cluster, answers_as });
        } else if peer_info.history {
            return begun(config, own, node, peer_info);
        } else if peer_info.peers != config.peers {
            obstacles.push(Obstacle::OtherPeers { node, peers: list(&peer_info.peers) });
        } else {
            identities.extend(peer_info.identity);
        }
    }
    let answers = said.values().flatten().map(|peer| (peer.node, peer.key.clone()));
    let keys: BTreeMap<NodeId, String> = answers.chain([(config.id, encryption::fingerprint())]).collect();
    if keys.values().any(|key| !key.is_empty() && key != NO_KEY) {
        obstacles.extend(keys.iter().filter(|(_, key)| *key == NO_KEY).map(|(&node, _)| Obstacle::NoKey { node }));
    }
    if identities.len() > 1 {
        let identities: Vec<String> = identities.iter().map(ToString::to_string).collect();
        obstacles.push(Obstacle::Identities { identities: identities.join(", ") });
    }
    if obstacles.is_empty() {
        BootstrapDecision::New(identities.pop_first())
    } else {
        BootstrapDecision::Wait(obstacles)
    }
}

/// Decides for the case that the peer `node` has a log.
fn begun(config: &NodeConfig, own: Affiliation, node: NodeId, peer_info: &PeerInfo) -> BootstrapDecision {
    let endpoint = config.peers.get(&node).cloned().unwrap_or_default();
    if own.identity().is_some() && own.identity() == peer_info.identity {
        return BootstrapDecision::Begun;
    }
    let (id, folder) = (config.id, config.data_dir.clone());
    BootstrapDecision::Refused(if own != Affiliation::None {
        Refusal::OtherCluster { id, folder, node, endpoint }
    } else if peer_info.peers.contains_key(&config.id) {
        Refusal::Forgotten { id, folder, node, endpoint }
    } else {
        Refusal::NoMember { id, node, endpoint, members: list(&peer_info.peers) }
    })
}

/// Channels to the other nodes, for use before Raft runs.
struct Peers(BTreeMap<NodeId, Channel>);

impl Peers {
    fn new(config: &NodeConfig, connector: &dyn Connector) -> Self {
        let others = config.peers.iter().filter(|(id, _)| **id != config.id);
        let channel = |(id, endpoint): (&NodeId, &String)| {
            Some((*id, peer_channel(connector, endpoint, config.timings.connect_timeout())?))
        };
        Peers(others.filter_map(channel).collect())
    }

    /// Queries all peers concurrently.
    async fn ask(&self, config: &NodeConfig) -> BTreeMap<NodeId, Option<PeerInfo>> {
        let credential = Credential::new(config.secret.as_ref());
        let time_limit = config.timings.connect_timeout();
        let ask = async |id: NodeId| peer_info::ask(self.0.get(&id)?.clone(), credential.clone(), time_limit).await;
        let others = config.peers.keys().copied().filter(|id| *id != config.id);
        join_all(others.map(async |id| (id, ask(id).await))).await.into_iter().collect()
    }

    /// Sends the identity to all peers. Returns an obstacle for each that did not accept it.
    async fn found(&self, config: &NodeConfig, identity: ClusterIdentity) -> Vec<Obstacle> {
        let request = v1::FoundRequest {
            cluster: config.cluster.clone(),
            identity: identity.to_wire(),
            peers: peers_to_wire(&config.peers),
        };
        let credential = Credential::new(config.secret.as_ref());
        let ask = async |id: NodeId, channel: Channel| {
            let mut node = IdentityClient::with_interceptor(channel, credential.clone());
            let reason = match timeout(config.timings.connect_timeout(), node.found(request.clone())).await {
                Ok(Ok(answer)) if answer.get_ref().identity == request.identity => return None,
                Ok(Ok(_)) => "it has another identity".to_owned(),
                Ok(Err(status)) => status.message().to_owned(),
                Err(_) => "no answer in time".to_owned(),
            };
            Some(Obstacle::JoinFailed { node: id, reason })
        };
        let asked = self.0.iter().map(|(id, channel)| ask(*id, channel.clone()));
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Waits until this node may participate, and bootstraps the cluster if it is the founder. Returns at once if the node
/// has a log.
pub(crate) async fn settle(
    config: NodeConfig,
    connector: Arc<dyn Connector>,
    participation: Arc<Participation>,
    consensus: Consensus,
) -> Result<(), Refusal> {
    let founder = config.peers.keys().next() == Some(&config.id);
    let peers = Peers::new(&config, connector.as_ref());
    let mut changes = participation.changes();
    let mut obstacle_log = ObstacleLog::default();
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        let own = *changes.borrow_and_update();
        // A node with an identity but no log only has to wait for replication, unless it is the founder.
        if consensus.has_history() || (own != Affiliation::None && !founder) {
            return Ok(());
        }
        let said = peers.ask(&config).await;
        if *changes.borrow() != own {
            // This node received its identity during the query, so the responses may describe its own cluster. Query again.
            continue;
        }
        let obstacles = match decide(&config, own, &said) {
            BootstrapDecision::Refused(refusal) => return Err(refusal),
            BootstrapDecision::Begun => return Ok(()),
            BootstrapDecision::New(known) if founder => {
                let identity = known.unwrap_or_else(ClusterIdentity::random);
                let obstacles = found(&config, &peers, &participation, &consensus, identity).await;
                if obstacles.is_empty() {
                    return Ok(());
                }
                obstacles
            }
            BootstrapDecision::New(_) => {
                config.peers.keys().take(1).map(|node| Obstacle::Founder { node: *node }).collect()
            }
            BootstrapDecision::Wait(obstacles) => obstacles,
        };
        obstacle_log.report(&config, obstacles);
        tokio::select! {
            () = sleep(backoff.next_wait()) => {}
            _ = changes.changed() => {}
        }
    }
}

/// Runs the founder's side of the bootstrap. Returns the remaining obstacles, if any.
async fn found(
    config: &NodeConfig,
    peers: &Peers,
    participation: &Participation,
    consensus: &Consensus,
    identity: ClusterIdentity,
) -> Vec<Obstacle> {
    let join_failed = |reason: String| vec![Obstacle::JoinFailed { node: config.id, reason }];
    if let Err(error) = participation.join(identity).await {
        return join_failed(error.to_string());
    }
    let obstacles = peers.found(config, identity).await;
    if !obstacles.is_empty() {
        return obstacles;
    }
    match consensus.initialize(&config.peers).await {
        Ok(()) => {
            tracing::info!(cluster = config.cluster, %identity, "bootstrapping the cluster");
            Vec::new()
        }
        Err(error) => join_failed(error.to_string()),
    }
}

/// Logs what the bootstrap is waiting for: once, on a change, and then rarely.
#[derive(Default)]
struct ObstacleLog {
    since: Option<Instant>,
    said: Option<(Instant, Vec<Obstacle>)>,
}

impl ObstacleLog {
    fn report(&mut self, config: &NodeConfig, obstacles: Vec<Obstacle>) {
        let now = Instant::now();
        let since = *self.since.get_or_insert(now);
        let quiet = match &self.said {
            None => now.duration_since(since) < LOG_GRACE_PERIOD,
            Some((at, said)) => {
                now.duration_since(*at) < if *said == obstacles { LOG_REPEAT_INTERVAL } else { LOG_GRACE_PERIOD }
            }
        };
        if quiet {
            return;
        }
        let what: Vec<String> = obstacles.iter().map(ToString::to_string).collect();
        tracing::warn!(
            id = %config.id,
            waited_ms = u64::try_from(now.duration_since(since).as_millis()).unwrap_or(u64::MAX),
            "the directory is empty, and it is not known yet whether cluster `{}` exists: a new cluster bootstraps \
             when all its nodes are running; {}",
            config.cluster,
            what.join("; ")
        );
        self.said = Some((now, obstacles));
    }
}

#[cfg(test)]
mod tests;
