//! Changing who the nodes of the cluster are. Each of these calls may be repeated, so none has a request id.

use super::{Client, ClientError};
use rekindle_proto::v1;

impl Client {
    /// Makes a place for a node at an endpoint; returns its number.
    pub async fn add_node(&self, endpoint: &str) -> Result<u64, ClientError> {
        let request = v1::AddNodeRequest { endpoint: endpoint.to_owned() };
        Ok(self.read(false, request, |mut node, request| async move { node.add_node(request).await }).await?.node)
    }

    /// Asks for a part in the cluster, as the node itself.
    pub async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinReply, ClientError> {
        self.read(false, request, |mut node, request| async move { node.join(request).await }).await
    }

    /// Gives a node its vote.
    pub async fn promote_node(&self, node: u64) -> Result<(), ClientError> {
        let request = v1::PromoteNodeRequest { node };
        let reply = self.read(false, request, |mut node, request| async move { node.promote_node(request).await });
        reply.await.map(|v1::PromoteNodeReply {}| ())
    }

    /// Takes a node out.
    pub async fn remove_node(&self, node: u64) -> Result<(), ClientError> {
        let request = v1::RemoveNodeRequest { node };
        let reply = self.read(false, request, |mut node, request| async move { node.remove_node(request).await });
        reply.await.map(|v1::RemoveNodeReply {}| ())
    }

    /// Takes a node out that does not come back, and makes a place for another one; returns the number of that.
    pub async fn replace_node(&self, node: u64, endpoint: &str) -> Result<u64, ClientError> {
        let request = v1::ReplaceNodeRequest { node, endpoint: endpoint.to_owned() };
        Ok(self.read(false, request, |mut node, request| async move { node.replace_node(request).await }).await?.node)
    }

    /// Says where a node is now, as the node itself.
    pub async fn move_node(&self, node: u64, endpoint: &str) -> Result<(), ClientError> {
        let request = v1::MoveNodeRequest { node, endpoint: endpoint.to_owned() };
        let reply = self.read(false, request, |mut node, request| async move { node.move_node(request).await });
        reply.await.map(|v1::MoveNodeReply {}| ())
    }

    /// Lets another node lead, any one that is fit without a number; returns the node that leads then.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, ClientError> {
        let request = v1::TransferLeaderRequest { node: to.unwrap_or(0) };
        Ok(self
            .read(false, request, |mut node, request| async move { node.transfer_leader(request).await })
            .await?
            .node)
    }

    /// Raises the feature level without waiting for a time of calm; returns the one that is in force then.
    pub async fn raise_level(&self) -> Result<u32, ClientError> {
        let request = v1::RaiseLevelRequest {};
        Ok(self.read(false, request, |mut node, request| async move { node.raise_level(request).await }).await?.level)
    }
}
