//! Implements the client's calls that add, promote, move or remove nodes, transfer leadership, and raise the feature level. They are
//! idempotent, so they need no request id.

use super::{Client, ClientError};
use rekindle_proto::v1;

impl Client {
    /// Registers a new node that will run at `endpoint`, and returns its node id.
    pub async fn add_node(&self, endpoint: &str) -> Result<u64, ClientError> {
        let request = v1::AddNodeRequest { endpoint: endpoint.to_owned() };
        Ok(self.read(false, request, rpc!(add_node)).await?.node)
    }

    /// Requests to join the cluster. The joining node makes this call itself.
    pub async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinReply, ClientError> {
        self.read(false, request, rpc!(join)).await
    }

    /// Makes a node a voter as soon as it has caught up, without the usual waiting period.
    pub async fn promote_node(&self, node: u64) -> Result<(), ClientError> {
        let request = v1::PromoteNodeRequest { node };
        self.read(false, request, rpc!(promote_node)).await.map(|v1::PromoteNodeReply {}| ())
    }

    /// Removes a node from the cluster.
    pub async fn remove_node(&self, node: u64) -> Result<(), ClientError> {
        let request = v1::RemoveNodeRequest { node };
        self.read(false, request, rpc!(remove_node)).await.map(|v1::RemoveNodeReply {}| ())
    }

    /// Removes a permanently failed node, and registers a replacement at `endpoint`. Returns the new node's id.
    pub async fn replace_node(&self, node: u64, endpoint: &str) -> Result<u64, ClientError> {
        let request = v1::ReplaceNodeRequest { node, endpoint: endpoint.to_owned() };
        Ok(self.read(false, request, rpc!(replace_node)).await?.node)
    }

    /// Updates a node's endpoint. The node that has moved makes this call itself.
    pub async fn move_node(&self, node: u64, endpoint: &str) -> Result<(), ClientError> {
        let request = v1::MoveNodeRequest { node, endpoint: endpoint.to_owned() };
        self.read(false, request, rpc!(move_node)).await.map(|v1::MoveNodeReply {}| ())
    }

    /// Transfers leadership to node `to`, or to any eligible node if it is `None`. Returns the new leader's id.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, ClientError> {
        let request = v1::TransferLeaderRequest { node: to.unwrap_or(0) };
        Ok(self.read(false, request, rpc!(transfer_leader)).await?.node)
    }

    /// Raises the feature level now, without the delay of an automatic raise. Returns the resulting level.
    pub async fn raise_level(&self) -> Result<u32, ClientError> {
        let request = v1::RaiseLevelRequest {};
        Ok(self.read(false, request, rpc!(raise_level)).await?.level)
    }
}
