//! Calls that manage client tokens.

use super::{Client, ClientError, fill};
use rekindle_proto::v1;

impl Client {
    /// Registers a token. An empty request id is filled in.
    pub async fn create_token(&self, mut request: v1::CreateTokenRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        let reply = self.change(id, request, |mut node, request| async move { node.create_token(request).await });
        reply.await.map(|v1::CreateTokenReply {}| ())
    }

    /// Revokes a token. An empty request id is filled in.
    pub async fn revoke_token(&self, mut request: v1::RevokeTokenRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        let reply = self.change(id, request, |mut node, request| async move { node.revoke_token(request).await });
        reply.await.map(|v1::RevokeTokenReply {}| ())
    }

    /// All tokens.
    pub async fn list_tokens(&self) -> Result<Vec<v1::Token>, ClientError> {
        let request = v1::ListTokensRequest {};
        let reply = self.read(false, request, |mut node, request| async move { node.list_tokens(request).await });
        Ok(reply.await?.tokens)
    }
}
