//! Calls that change protocols, sessions and agents.

use super::{Client, ClientError, fill};
use rekindle_proto::v1;

impl Client {
    /// Registers a protocol; returns its id. An empty request id is filled in.
    pub async fn register_protocol(&self, mut request: v1::RegisterProtocolRequest) -> Result<String, ClientError> {
        let id = fill(&mut request.request_id);
        Ok(self.change(id, request, rpc!(register_protocol)).await?.protocol_id)
    }

    /// Starts a session. An empty request id is filled in.
    pub async fn start_session(
        &self,
        mut request: v1::StartSessionRequest,
    ) -> Result<v1::StartSessionReply, ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(start_session)).await
    }

    /// Cancels a session. An empty request id is filled in.
    pub async fn cancel_session(&self, mut request: v1::CancelSessionRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(cancel_session)).await.map(|v1::CancelSessionReply {}| ())
    }

    /// Deletes a session that has ended. An empty request id is filled in.
    pub async fn delete_session(&self, mut request: v1::DeleteSessionRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(delete_session)).await.map(|v1::DeleteSessionReply {}| ())
    }

    /// Deletes a protocol that no session uses. An empty request id is filled in.
    pub async fn delete_protocol(&self, mut request: v1::DeleteProtocolRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(delete_protocol)).await.map(|v1::DeleteProtocolReply {}| ())
    }

    /// Declares an agent and the data on its disk permanently lost. An empty request id is filled in.
    pub async fn lose_agent(&self, mut request: v1::LoseAgentRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(lose_agent)).await.map(|v1::LoseAgentReply {}| ())
    }

    /// Cordons, drains or uncordons an agent. An empty request id is filled in.
    pub async fn cordon_agent(&self, mut request: v1::CordonAgentRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(cordon_agent)).await.map(|v1::CordonAgentReply {}| ())
    }

    /// Resumes a paused session. An empty request id is filled in.
    pub async fn resume_session(&self, mut request: v1::ResumeSessionRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(resume_session)).await.map(|v1::ResumeSessionReply {}| ())
    }

    /// Requests that all roles of a session checkpoint at the same border. An empty request id is filled in.
    pub async fn save_session(&self, mut request: v1::SaveSessionRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(save_session)).await.map(|v1::SaveSessionReply {}| ())
    }

    /// Submits the next message for an external role to send. An empty request id is filled in.
    pub async fn say(&self, mut request: v1::SayRequest) -> Result<(), ClientError> {
        let id = fill(&mut request.request_id);
        self.change(id, request, rpc!(say)).await.map(|v1::SayReply {}| ())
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
