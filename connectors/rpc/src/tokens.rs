//! Implements the client's calls that create, revoke and list client tokens.

use super::{Client, ClientError, fill};
use rekindle_proto::v1;

impl Client {
    /// Registers a token. An empty request id is filled in.
    pub async fn create_token(&self, mut request: v1::CreateTokenRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(create_token)).await.map(|v1::CreateTokenReply {}| ())
    }

    /// Revokes a token. An empty request id is filled in.
    pub async fn revoke_token(&self, mut request: v1::RevokeTokenRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(revoke_token)).await.map(|v1::RevokeTokenReply {}| ())
    }

    /// All tokens.
    pub async fn list_tokens(&self) -> Result<Vec<v1::Token>, ClientError> {
        let request = v1::ListTokensRequest {};
        Ok(self.read(false, request, rpc!(list_tokens)).await?.tokens)
    }
}
