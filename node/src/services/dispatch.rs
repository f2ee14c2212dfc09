//! The `Cluster` gRPC service: admits each request, and passes it to its handler.

mod lookup;

use futures::StreamExt;
use futures::stream::BoxStream;
use rekindle_model::cluster::leases::Duty;
use rekindle_model::ids::{AgentId, NodeId, SessionId};
use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::convert::request;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::entry::EntryCommand;
use tonic::{Request, Response, Status};

use super::cluster::agents::exit::before_uncordon;
use super::cluster::{ClusterService, backup, keys, status, tokens};
use super::sessions::checkpoints;
use super::sessions::relocation::NamedRole;
use super::{Answer, changes};
use crate::leader::erasure;
use crate::leader::handle::{Prepared, stopping};
use crate::membership::peer_info::level_from_wire;

impl v1::cluster_server::Cluster for ClusterService {
    type WatchSessionsStream = BoxStream<'static, Result<v1::Changes, Status>>;
    type SaveClusterStream = BoxStream<'static, Result<v1::SavedPiece, Status>>;

    async fn lose_agent(&self, request: Request<v1::LoseAgentRequest>) -> Answer<v1::LoseAgentReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.handle.change(&caller, loss_command(&request)).await?;
        Ok(Response::new(v1::LoseAgentReply {}))
    }

    async fn cordon_agent(&self, request: Request<v1::CordonAgentRequest>) -> Answer<v1::CordonAgentReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        let command = cordon_command(&request);
        if let Ok(EntryCommand::CordonAgent { agent, duty: Duty::Open }) = &command {
            before_uncordon((&self.handle.consensus, &self.handle.replica), (&self.handle.leases, &self.hub), agent)
                .await?;
        }
        self.handle.change(&caller, command.map(|command| (id, command))).await?;
        Ok(Response::new(v1::CordonAgentReply {}))
    }

    async fn restart_role(&self, request: Request<v1::RestartRoleRequest>) -> Answer<v1::RestartRoleReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        self.handle.before_reading(false).await?;
        let role = NamedRole { id: SessionId(request.session), generation: request.generation, role: &request.role };
        let command = role.restart(&self.handle);
        self.handle.change(&caller, command.map(|command| (id, command))).await?;
        Ok(Response::new(v1::RestartRoleReply {}))
    }

    async fn move_role(&self, request: Request<v1::MoveRoleRequest>) -> Answer<v1::MoveRoleReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        self.handle.before_reading(false).await?;
        let role = NamedRole { id: SessionId(request.session), generation: request.generation, role: &request.role };
        let command = role.move_to(&self.handle, &request.agent);
        self.handle.change(&caller, command.map(|command| (id, command))).await?;
        Ok(Response::new(v1::MoveRoleReply {}))
    }

    async fn save_session(&self, request: Request<v1::SaveSessionRequest>) -> Answer<v1::SaveSessionReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        self.handle.before_reading(false).await?;
        if !request.poll {
            self.handle
                .change(&caller, checkpoints::command(&self.handle, &request).map(|command| (id, command)))
                .await?;
        }
        Ok(Response::new(checkpoints::progress(&self.handle, &request).await?))
    }

    async fn list_sessions(&self, request: Request<v1::ListSessionsRequest>) -> Answer<v1::ListSessionsReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.handle.before_reading(request.stale).await?;
        let reply = lookup::list(&self.handle, caller.access()?, request.apps).await?;
        Ok(Response::new(v1::ListSessionsReply { cluster: self.handle.identity(), ..reply }))
    }

    async fn find_session(&self, request: Request<v1::FindSessionRequest>) -> Answer<v1::FoundSession> {
        let (caller, request) = self.admission.admit(request).await?;
        self.handle.before_reading(request.stale).await?;
        Ok(Response::new(lookup::find(&self.handle, &caller.access()?, &SessionId(request.session))?))
    }

    async fn get_agent(&self, request: Request<v1::GetAgentRequest>) -> Answer<v1::AgentDetails> {
        let (caller, request) = self.admission.admit(request).await?;
        self.handle.before_reading(request.stale).await?;
        let access = caller.access()?;
        let details = status::agent(self, &AgentId(request.agent), |session| access.covers(&session.0));
        let details = details.map_err(RequestError::from)?;
        Ok(Response::new(details))
    }

    async fn get_status(&self, request: Request<v1::GetStatusRequest>) -> Answer<v1::Status> {
        let (caller, request) = self.admission.admit(request).await?;
        self.handle.before_reading(request.stale).await?;
        let access = caller.access()?;
        let service = self.clone();
        let look = move || status::status(&service, access, request.digest);
        // A digest covers the whole state, so compute it in the pool.
        let status = if request.digest { self.handle.limiter.work(look).await.ok_or_else(stopping)? } else { look() };
        Ok(Response::new(status))
    }

    async fn watch_sessions(&self, request: Request<v1::WatchSessionsRequest>) -> Answer<Self::WatchSessionsStream> {
        let (caller, request) = self.admission.admit(request).await?;
        let changes = changes::watch(&self.handle, caller, request).await?;
        Ok(Response::new(changes.take_until(self.handle.stop.clone().cancelled_owned()).boxed()))
    }

    async fn get_metrics(&self, request: Request<v1::GetMetricsRequest>) -> Answer<v1::GetMetricsReply> {
        self.admission.admit(request).await?;
        Ok(Response::new(v1::GetMetricsReply { text: self.observer.metrics() }))
    }

    async fn create_token(&self, request: Request<v1::CreateTokenRequest>) -> Answer<v1::CreateTokenReply> {
        tokens::create(self, request).await
    }

    async fn revoke_token(&self, request: Request<v1::RevokeTokenRequest>) -> Answer<v1::RevokeTokenReply> {
        tokens::revoke(self, request).await
    }

    async fn list_tokens(&self, request: Request<v1::ListTokensRequest>) -> Answer<v1::ListTokensReply> {
        tokens::list(self, request).await
    }

    /// Adding a node decides where the log and the cluster secret are sent, so it needs the highest permission.
    async fn add_node(&self, request: Request<v1::AddNodeRequest>) -> Answer<v1::AddNodeReply> {
        let (_, request) = self.admission.admit(request).await?;
        let node = self.handle.members.add(&request.endpoint).await?;
        Ok(Response::new(v1::AddNodeReply { node: node.0 }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Answer<v1::JoinReply> {
        let (_, request) = self.admission.admit(request).await?;
        keys::admit_node(&request.endpoint, &request.key)?;
        let node = self
            .handle
            .members
            .join(&request.endpoint, NodeId(request.node), level_from_wire(request.highest_level))
            .await?;
        Ok(Response::new(v1::JoinReply {
            node: node.0,
            cluster: self.handle.cluster.clone(),
            identity: self.handle.identity(),
        }))
    }

    async fn promote_node(&self, request: Request<v1::PromoteNodeRequest>) -> Answer<v1::PromoteNodeReply> {
        let (_, request) = self.admission.admit(request).await?;
        self.handle.members.promote(NodeId(request.node)).await?;
        Ok(Response::new(v1::PromoteNodeReply {}))
    }

    async fn remove_node(&self, request: Request<v1::RemoveNodeRequest>) -> Answer<v1::RemoveNodeReply> {
        let (_, request) = self.admission.admit(request).await?;
        self.handle.members.remove(NodeId(request.node)).await?;
        Ok(Response::new(v1::RemoveNodeReply {}))
    }

    async fn replace_node(&self, request: Request<v1::ReplaceNodeRequest>) -> Answer<v1::AddNodeReply> {
        let (_, request) = self.admission.admit(request).await?;
        let node = self.handle.members.replace(NodeId(request.node), &request.endpoint).await?;
        Ok(Response::new(v1::AddNodeReply { node: node.0 }))
    }

    async fn move_node(&self, request: Request<v1::MoveNodeRequest>) -> Answer<v1::MoveNodeReply> {
        let (_, request) = self.admission.admit(request).await?;
        self.handle.members.relocate(NodeId(request.node), &request.endpoint).await?;
        Ok(Response::new(v1::MoveNodeReply {}))
    }

    async fn transfer_leader(&self, request: Request<v1::TransferLeaderRequest>) -> Answer<v1::TransferLeaderReply> {
        let (_, request) = self.admission.admit(request).await?;
        let node = self.handle.members.transfer(Some(NodeId(request.node)).filter(|node| node.0 != 0)).await?;
        Ok(Response::new(v1::TransferLeaderReply { node: node.0 }))
    }

    async fn raise_level(&self, request: Request<v1::RaiseLevelRequest>) -> Answer<v1::RaiseLevelReply> {
        self.admission.admit(request).await?;
        Ok(Response::new(v1::RaiseLevelReply { level: self.levels.raise_now().await?.0 }))
    }

    async fn save_cluster(&self, request: Request<v1::SaveClusterRequest>) -> Answer<Self::SaveClusterStream> {
        backup::save(self, request).await
    }

    async fn erase_sessions(&self, request: Request<v1::EraseSessionsRequest>) -> Answer<v1::EraseSessionsReply> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(erasure::erase(&self.handle, request).await?))
    }

    async fn confirm_erasure(&self, request: Request<v1::ConfirmErasureRequest>) -> Answer<v1::ConfirmErasureReply> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(erasure::confirm(&self.handle, request).await?))
    }
}

/// Sets whether an agent is open, cordoned or draining.
fn cordon_command(request: &v1::CordonAgentRequest) -> Result<EntryCommand, RequestError> {
    let duty = Duty::from_wire(request.duty).map_err(|error| RequestError::invalid(error.to_string()))?;
    Ok(EntryCommand::CordonAgent { agent: AgentId(request.agent.clone()), duty })
}

/// Declares an agent permanently lost.
fn loss_command(request: &v1::LoseAgentRequest) -> Prepared {
    Ok((request::request_id(&request.request_id)?, EntryCommand::LoseAgent { agent: AgentId(request.agent.clone()) }))
}
