//! Defines and fetches what a node reports about itself outside Raft, such as its cluster, members and feature level. Nodes exchange this
//! even before they participate in Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rekindle_model::cluster::features::Level;
use rekindle_model::ids::NodeId;
use rekindle_net::secret::Credential;
use rekindle_proto::v1;
use rekindle_proto::v1::identity_client::IdentityClient;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use crate::config::NodeConfig;
use crate::membership::participation::ClusterIdentity;
use crate::net::connector::Connector;

/// The information that a node reports about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerInfo {
    pub(crate) cluster: String,
    pub(crate) node: NodeId,
    pub(crate) identity: Option<ClusterIdentity>,
    pub(crate) history: bool,
    pub(crate) peers: BTreeMap<NodeId, String>,
    /// Index of the entry that lists these peers; `None` if they are the ones that the node was started with.
    pub(crate) peers_at: Option<u64>,
    pub(crate) last_node: NodeId,
    pub(crate) takes_work: bool,
    /// `None` if the node runs an earlier release that does not report its term.
    pub(crate) term: Option<u64>,
    /// The last index that each node has acknowledged, if this node leads.
    pub(crate) acknowledged: BTreeMap<NodeId, u64>,
    /// The cluster's feature level, according to the entries that the node has applied.
    pub(crate) level: Level,
    /// The highest level that the node supports.
    pub(crate) highest_level: Level,
    /// Empty if the node did not report it.
    pub(crate) release: String,
    /// Unix time; `None` if the node did not report it.
    pub(crate) wall_clock_ms: Option<u64>,
    /// The index of the last erasure whose values the node has removed from its files.
    pub(crate) scrubbed: u64,
    /// The fingerprint of its encryption key; empty if the node did not report it.
    pub(crate) key: String,
}

impl From<v1::Introduction> for PeerInfo {
    fn from(wire: v1::Introduction) -> Self {
        PeerInfo {
            cluster: wire.cluster,
            node: NodeId(wire.node),
            identity: ClusterIdentity::from_wire(&wire.identity),
            history: wire.history,
            peers: peers_from_wire(wire.peers),
            peers_at: wire.peers_at,
            last_node: NodeId(wire.last_node),
            takes_work: wire.takes_work,
            term: wire.term,
            acknowledged: wire.acknowledged.into_iter().map(|said| (NodeId(said.node), said.index)).collect(),
            level: level_from_wire(wire.level),
            highest_level: level_from_wire(wire.highest_level),
            release: wire.release,
            wall_clock_ms: wire.wall_clock_ms,
            scrubbed: wire.scrubbed,
            key: wire.key,
        }
    }
}

impl PeerInfo {
    /// Whether `node` was once a member and has been removed.
    pub(crate) fn has_removed(&self, node: NodeId) -> bool {
        self.peers_at.is_some() && node <= self.last_node && !self.peers.contains_key(&node)
    }
}

/// Decodes a level from the wire, where a missing value means the first level.
pub(crate) fn level_from_wire(level: u32) -> Level {
    Level(level).max(Level::FIRST)
}

pub(crate) fn peers_from_wire(peers: Vec<v1::Peer>) -> BTreeMap<NodeId, String> {
    peers.into_iter().map(|peer| (NodeId(peer.id), peer.endpoint)).collect()
}

pub(crate) fn peers_to_wire(peers: &BTreeMap<NodeId, String>) -> Vec<v1::Peer> {
    peers.iter().map(|(id, endpoint)| v1::Peer { id: id.0, endpoint: endpoint.clone() }).collect()
}

/// A channel to a node that does not depend on Raft. An endpoint that cannot be parsed counts as one that does not
/// respond.
pub(crate) fn peer_channel(connector: &dyn Connector, endpoint: &str, time_limit: Duration) -> Option<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{endpoint}")).ok()?;
    Some(connector.connect(endpoint.connect_timeout(time_limit).tcp_nodelay(true)))
}

/// Requests [`PeerInfo`] from other nodes.
#[derive(Clone)]
pub(crate) struct PeerInfoClient {
    connector: Arc<dyn Connector>,
    credential: Credential,
    /// The timeout for one query.
    time_limit: Duration,
}

impl PeerInfoClient {
    pub(crate) fn new(config: &NodeConfig, connector: Arc<dyn Connector>) -> Self {
        let (credential, time_limit) = (Credential::new(config.secret.as_ref()), config.timings.connect_timeout());
        PeerInfoClient { connector, credential, time_limit }
    }

    /// Queries the node at `endpoint`; `None` if it does not respond in time.
    pub(crate) async fn ask(&self, endpoint: &str) -> Option<PeerInfo> {
        ask(peer_channel(self.connector.as_ref(), endpoint, self.time_limit)?, self.credential.clone(), self.time_limit)
            .await
    }

    /// Queries all endpoints concurrently, and returns the responses that arrived.
    pub(crate) async fn ask_all(&self, endpoints: BTreeSet<String>) -> Vec<PeerInfo> {
        join_all(endpoints.iter().map(|endpoint| self.ask(endpoint))).await.into_iter().flatten().collect()
    }
}

pub(crate) async fn ask(channel: Channel, credential: Credential, time_limit: Duration) -> Option<PeerInfo> {
    let mut node = IdentityClient::with_interceptor(channel, credential);
    let answer = timeout(time_limit, node.introduce(v1::IntroduceRequest {})).await.ok()?.ok()?;
    Some(PeerInfo::from(answer.into_inner()))
}
