//! Implements the client's calls that change agents and the roles of sessions, such as cordoning an agent or restarting a role.

use super::{Client, ClientError, fill};
use rekindle_proto::v1;

impl Client {
    /// Declares an agent permanently lost. An empty request id is filled in.
    pub async fn lose_agent(&self, mut request: v1::LoseAgentRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(lose_agent)).await.map(|v1::LoseAgentReply {}| ())
    }

    /// Cordons, drains or uncordons an agent. An empty request id is filled in.
    pub async fn cordon_agent(&self, mut request: v1::CordonAgentRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(cordon_agent)).await.map(|v1::CordonAgentReply {}| ())
    }

    /// Asks the roles of a session for checkpoints, or polls such a request. An empty request id is filled in.
    pub async fn save_session(&self, mut request: v1::SaveSessionRequest) -> Result<v1::SaveSessionReply, ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(save_session)).await
    }

    /// Restarts a role. An empty request id is filled in.
    pub async fn restart_role(&self, mut request: v1::RestartRoleRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(restart_role)).await.map(|v1::RestartRoleReply {}| ())
    }

    /// Moves a role to another agent. An empty request id is filled in.
    pub async fn move_role(&self, mut request: v1::MoveRoleRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(move_role)).await.map(|v1::MoveRoleReply {}| ())
    }
}
