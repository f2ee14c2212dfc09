//! Joins a node to a running cluster.
//!
//! The cluster first assigns a node id, for which the data directory is created, and then sends its identity, which
//! lets the node participate. The leader replicates the log to the node, and promotes it to voter once it has kept up
//! for a while.
//!
//! Invariants
//! * an empty directory always gets an id that was never used, so it inherits no votes or acknowledgements;
//! * a directory that has an id and nothing else has never voted or acknowledged, and keeps that id.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use rekindle_model::cluster::features::Level;
use rekindle_model::ids::NodeId;
use rekindle_net::backoff::Backoff;
use rekindle_net::encryption;
use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Transport;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError, normalise};
use tokio::time::sleep;

use crate::config::NodeConfig;
use crate::error::{Refusal, StartError};
use crate::membership::participation::{Affiliation, ClusterIdentity, Participation};
use crate::membership::peer_info::{PeerInfo, PeerInfoClient};
use crate::raft::consensus::Consensus;
use crate::storage::data_dir;

const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The configuration of a node that joins a cluster, or has joined one, with the defaults for everything else.
///
/// Others reach the node at `endpoint`; `through` are any nodes of the cluster. They are contacted only if the data
/// directory is empty.
pub async fn join(
    data_dir: impl Into<PathBuf>,
    endpoint: &str,
    through: Vec<String>,
    secret: Option<ClusterSecret>,
    transport: Transport,
) -> Result<NodeConfig, StartError> {
    let (data_dir, refused) = (data_dir.into(), |source| StartError::Join { source });
    let endpoint = normalise(endpoint).map_err(refused)?;
    let (cluster, id) = if let Some(known) = data_dir::known(&data_dir)? {
        known
    } else {
        let client = Client::connect(&through).map_err(refused)?.with_secret(secret.as_ref());
        let client = client.with_transport(transport.clone());
        let (highest_level, key) = (Level::HIGHEST.0, encryption::fingerprint());
        let request = v1::JoinRequest { endpoint: endpoint.clone(), node: 0, highest_level, key };
        let place = client.join(request).await.map_err(refused)?;
        (place.cluster, NodeId(place.node))
    };
    let config = NodeConfig::new(id, cluster, data_dir, BTreeMap::from([(id, endpoint)]));
    Ok(NodeConfig { join: through, secret, transport, ..config })
}

/// Waits until a joining node has the cluster's identity. If it already has one, checks that it matches that cluster.
pub(crate) async fn settle(
    config: &NodeConfig,
    peer_client: &PeerInfoClient,
    participation: &Participation,
    consensus: &Consensus,
) -> Result<(), Refusal> {
    if let Some(own) = participation.affiliation().identity() {
        let said = peer_client.ask_all(config.join.iter().cloned().collect()).await;
        return check_other_cluster(config, own, &said).map_or(Ok(()), Err);
    }
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    while participation.affiliation() == Affiliation::None {
        match request_join(config, peer_client, participation, consensus).await {
            Ok(()) => return Ok(()),
            Err(ClientError::Refused { message, .. }) => {
                return Err(Refusal::NoPlace { id: config.id, folder: config.data_dir.clone(), message });
            }
            Err(error) => {
                tracing::warn!(id = %config.id, %error, "cannot reach the cluster to join");
            }
        }
        sleep(backoff.next_wait()).await;
    }
    Ok(())
}

/// A refusal if all nodes that respond at the join addresses belong to another cluster.
fn check_other_cluster(config: &NodeConfig, own: ClusterIdentity, said: &[PeerInfo]) -> Option<Refusal> {
    let responder = said.first()?;
    let other = |said: &PeerInfo| said.identity.is_some_and(|identity| identity != own);
    let endpoint = responder.peers.get(&responder.node).cloned().unwrap_or_default();
    let (id, folder, node) = (config.id, config.data_dir.clone(), responder.node);
    said.iter().all(other).then_some(Refusal::OtherCluster { id, folder, node, endpoint })
}

async fn request_join(
    config: &NodeConfig,
    peer_client: &PeerInfoClient,
    participation: &Participation,
    consensus: &Consensus,
) -> Result<(), ClientError> {
    let client = config.client(&config.join)?;
    let (endpoint, highest_level) = (config.endpoint().to_owned(), config.highest_level.0);
    let request = v1::JoinRequest { endpoint, node: config.id.0, highest_level, key: encryption::fingerprint() };
    let place = client.join(request).await?;
    let wrong = |message: String| ClientError::Refused { code: tonic::Code::DataLoss, reason: String::new(), message };
    let identity = ClusterIdentity::from_wire(&place.identity).ok_or_else(|| {
        wrong("the cluster has no identity: an earlier release created it, and it accepts no new nodes".to_owned())
    })?;
    // Learn the members before serving Raft calls; otherwise the leader would at first be rejected as an unknown peer.
    for said in peer_client.ask_all(config.join.iter().cloned().collect()).await {
        if let Some(at) = said.peers_at.filter(|_| said.identity == Some(identity)) {
            consensus.learn_members(at, said.peers.into_keys());
        }
    }
    participation.join(identity).await.map_err(|error| wrong(error.to_string()))
}
