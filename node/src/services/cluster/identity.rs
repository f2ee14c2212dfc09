//! Implements the `Identity` gRPC service, which describes this node and its cluster to peers that do not know yet whether they may
//! participate in Raft. It also accepts the identity of a new cluster from the peer that founds it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::cluster::features::Level;
use rekindle_model::ids::NodeId;
use rekindle_proto::v1;
use tonic::{Request, Response, Status};

use crate::membership::bootstrap::list;
use crate::membership::participation::{ClusterIdentity, JoinError, Participation};
use crate::membership::peer_info::{peers_from_wire, peers_to_wire};
use crate::raft::consensus::{Consensus, Member};
use crate::state::replica::Replica;

/// The maximum message size; a message lists the cluster's nodes and their endpoints.
pub(crate) const MESSAGE_LIMIT: usize = 64 << 10;

/// The `Identity` gRPC service for other nodes.
#[derive(Clone)]
pub(crate) struct IdentityService {
    pub(crate) cluster: String,
    pub(crate) peers: BTreeMap<NodeId, String>,
    pub(crate) participation: Arc<Participation>,
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) highest_level: Level,
}

impl v1::identity_server::Identity for IdentityService {
    async fn introduce(&self, _: Request<v1::IntroduceRequest>) -> Result<Response<v1::Introduction>, Status> {
        Ok(Response::new(self.introduction().await?))
    }

    async fn found(&self, request: Request<v1::FoundRequest>) -> Result<Response<v1::Introduction>, Status> {
        let v1::FoundRequest { cluster, identity, peers } = request.into_inner();
        let identity = ClusterIdentity::from_wire(&identity)
            .ok_or_else(|| Status::invalid_argument("an identity has 16 bytes"))?;
        if cluster != self.cluster || peers_from_wire(peers) != self.peers {
            return Err(Status::failed_precondition(format!(
                "it was started for cluster `{}` with --peers {}",
                self.cluster,
                list(&self.peers)
            )));
        }
        self.participation.join(identity).await.map_err(|error| match error {
            JoinError::Elsewhere(_) | JoinError::Unnamed => Status::failed_precondition(error.to_string()),
            JoinError::Disk(error) => Status::unavailable(error.to_string()),
        })?;
        Ok(Response::new(self.introduction().await?))
    }
}

impl IdentityService {
    /// The last index that each node has acknowledged, if this node leads.
    fn acknowledged(&self) -> Vec<v1::Acknowledged> {
        if self.consensus.leading().is_err() {
            return Vec::new();
        }
        let said = |member: Member| Some(v1::Acknowledged { node: member.id.0, index: member.matched? });
        self.consensus.progress().members.into_iter().filter_map(said).collect()
    }

    async fn introduction(&self) -> Result<v1::Introduction, Status> {
        // Read before the identity, which is written first, so that a log is never reported without its identity.
        let history = self.consensus.has_history();
        let identity = self.participation.affiliation().identity();
        let named = self.replica.nodes();
        let logged = self.consensus.members().await?;
        let peers = match &named {
            Some(nodes) => &nodes.endpoints,
            None if logged.is_empty() => &self.peers,
            None => &logged,
        };
        Ok(v1::Introduction {
            cluster: self.cluster.clone(),
            node: self.consensus.id().0,
            identity: identity.map_or_default(ClusterIdentity::to_wire),
            history,
            peers: peers_to_wire(peers),
            takes_work: self.consensus.takes_work().is_ok(),
            peers_at: named.as_ref().map(|nodes| nodes.at),
            last_node: named.as_ref().map_or(0, |nodes| nodes.last.0),
            term: Some(self.consensus.term()),
            acknowledged: self.acknowledged(),
            level: self.replica.machine().state().level().0,
            highest_level: self.highest_level.0,
            wall_clock_ms: Some(self.replica.clock().now().0),
            scrubbed: self.consensus.scrubbed(),
            key: rekindle_net::encryption::fingerprint(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
        })
    }
}
