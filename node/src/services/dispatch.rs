//! The `Cluster` gRPC service: admits each request, and passes it to the handler of the cluster or of an engine.

mod lookup;

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use rekindle_proto::convert::{outputs, request, view};
use rekindle_proto::status::{REVISION, RequestError};
use rekindle_proto::v1;
use rekindle_statemachine::command::{Command, Duty, Reply};
use rekindle_statemachine::ids::{AgentId, Generation, NodeId, SessionId};
use rekindle_statemachine::session::Session;
use tonic::{Request, Response, Status, Streaming};

use super::apps::erasure;
use super::apps::sessions::relocation::NamedRole;
use super::cluster::agents::exit::before_uncordon;
use super::cluster::{ClusterService, accepted, backup, keys, status, stopping, tokens};
use super::deployment::commands::{self, registered, started};
use super::deployment::{logs, sessions, watch};
use super::{Answer, changes};
use crate::membership::peer_info::level_from_wire;
use crate::raft::consensus::submission::Committed;

/// The most commands of one stream that are submitted together.
const BATCH: usize = 64;
/// Maximum number of batches in flight per stream.
const MAX_BATCHES_IN_FLIGHT: usize = 16;

impl v1::cluster_server::Cluster for ClusterService {
    type ExecuteStream = BoxStream<'static, Result<v1::CommandReply, Status>>;
    type WatchSessionStream = BoxStream<'static, Result<v1::SessionEvent, Status>>;
    type WatchSessionsStream = BoxStream<'static, Result<v1::Changes, Status>>;
    type SaveClusterStream = BoxStream<'static, Result<v1::SavedPiece, Status>>;

    async fn execute(&self, request: Request<Streaming<v1::CommandRequest>>) -> Answer<Self::ExecuteStream> {
        let caller = self.admission.look(&request)?;
        let caller = caller.known().await?;
        caller.require_values()?;
        self.consensus.leading()?;
        let service = Arc::new(self.clone());
        // A disconnect ends the stream in the same way as a normal close.
        let requests = request.into_inner().take_while(|message| std::future::ready(message.is_ok()));
        let replies = requests
            .filter_map(|message| std::future::ready(message.ok()))
            .ready_chunks(BATCH)
            .map(move |batch| {
                let (service, caller) = (Arc::clone(&service), caller.clone());
                // Spawned, so that a client that does not read its replies cannot hold on to its admission permit.
                tokio::spawn(async move { commands::execute(&service, &caller, batch).await })
            })
            .buffer_unordered(MAX_BATCHES_IN_FLIGHT)
            // Fails only on a panic or at shutdown; the client retries unanswered requests.
            .flat_map(|replies| stream::iter(replies.unwrap_or_default().into_iter().map(Ok)));
        Ok(Response::new(replies.take_until(self.stop.clone().cancelled_owned()).boxed()))
    }

    async fn register_protocol(
        &self,
        request: Request<v1::RegisterProtocolRequest>,
    ) -> Answer<v1::RegisterProtocolReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.consensus.leading()?;
        let prepared = self.register_protocol(request).await;
        let reply = self.change(&caller, prepared).await?;
        Ok(Response::new(registered(reply)?))
    }

    async fn start_session(&self, request: Request<v1::StartSessionRequest>) -> Answer<v1::StartSessionReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.consensus.leading()?;
        let prepared = self.start_session(&request).await;
        with_revision(self.commit(&caller, prepared).await?, started)
    }

    async fn cancel_session(&self, request: Request<v1::CancelSessionRequest>) -> Answer<v1::CancelSessionReply> {
        let (caller, request) = self.admission.admit(request).await?;
        with_revision(self.commit(&caller, request::cancel_session(&request)).await?, |_| v1::CancelSessionReply {})
    }

    async fn delete_session(&self, request: Request<v1::DeleteSessionRequest>) -> Answer<v1::DeleteSessionReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.change(&caller, request::delete_session(&request)).await?;
        Ok(Response::new(v1::DeleteSessionReply {}))
    }

    async fn delete_protocol(&self, request: Request<v1::DeleteProtocolRequest>) -> Answer<v1::DeleteProtocolReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.change(&caller, request::delete_protocol(&request)).await?;
        Ok(Response::new(v1::DeleteProtocolReply {}))
    }

    async fn lose_agent(&self, request: Request<v1::LoseAgentRequest>) -> Answer<v1::LoseAgentReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.change(&caller, request::lose_agent(&request)).await?;
        Ok(Response::new(v1::LoseAgentReply {}))
    }

    async fn cordon_agent(&self, request: Request<v1::CordonAgentRequest>) -> Answer<v1::CordonAgentReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        let command = request::cordon_agent(&request);
        if let Ok(Command::CordonAgent { agent, duty: Duty::Open }) = &command {
            before_uncordon((&self.consensus, &self.replica), (&self.leases, &self.hub), agent).await?;
        }
        self.change(&caller, command.map(|command| (id, command))).await?;
        Ok(Response::new(v1::CordonAgentReply {}))
    }

    async fn resume_session(&self, request: Request<v1::ResumeSessionRequest>) -> Answer<v1::ResumeSessionReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        self.before_reading(false).await?;
        let state = self.replica.view();
        let (_, image) =
            state.session_with_protocol(&SessionId(request.session.clone())).map_err(RequestError::from)?;
        let command = request::resume_session(&request, image);
        self.change(&caller, command.map(|command| (id, command))).await?;
        Ok(Response::new(v1::ResumeSessionReply {}))
    }

    async fn restart_role(&self, request: Request<v1::RestartRoleRequest>) -> Answer<v1::RestartRoleReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        self.before_reading(false).await?;
        let session = SessionId(request.session.clone());
        let command = if lookup::is_of_app(self, &session) {
            NamedRole { id: session, generation: request.generation, role: &request.role }.restart(self)
        } else {
            let state = self.replica.view();
            request::restart_role(&request, state.session_with_protocol(&session).map_err(RequestError::from)?.1)
        };
        self.change(&caller, command.map(|command| (id, command))).await?;
        Ok(Response::new(v1::RestartRoleReply {}))
    }

    async fn move_role(&self, request: Request<v1::MoveRoleRequest>) -> Answer<v1::MoveRoleReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        self.before_reading(false).await?;
        let session = SessionId(request.session.clone());
        let command = if lookup::is_of_app(self, &session) {
            NamedRole { id: session, generation: request.generation, role: &request.role }.move_to(self, &request.agent)
        } else {
            let state = self.replica.view();
            request::move_role(&request, state.session_with_protocol(&session).map_err(RequestError::from)?.1)
        };
        self.change(&caller, command.map(|command| (id, command))).await?;
        Ok(Response::new(v1::MoveRoleReply {}))
    }

    async fn save_session(&self, request: Request<v1::SaveSessionRequest>) -> Answer<v1::SaveSessionReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        self.before_reading(false).await?;
        let state = self.replica.view();
        let (_, image) =
            state.session_with_protocol(&SessionId(request.session.clone())).map_err(RequestError::from)?;
        let command = request::save_session(&request, image);
        self.change(&caller, command.map(|command| (id, command))).await?;
        Ok(Response::new(v1::SaveSessionReply {}))
    }

    async fn say(&self, request: Request<v1::SayRequest>) -> Answer<v1::SayReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let id = request::request_id(&request.request_id)?;
        self.before_reading(false).await?;
        let state = self.replica.view();
        let (session, image) =
            state.session_with_protocol(&SessionId(request.session.clone())).map_err(RequestError::from)?;
        let command = request::say(&request, image, &session.spec);
        self.change(&caller, command.map(|command| (id, command))).await?;
        Ok(Response::new(v1::SayReply {}))
    }

    async fn list_sayings(&self, request: Request<v1::ListSayingsRequest>) -> Answer<v1::ListSayingsReply> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(sessions::signals(self, request).await?))
    }

    async fn list_protocols(&self, request: Request<v1::ListProtocolsRequest>) -> Answer<v1::ListProtocolsReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.before_reading(request.stale).await?;
        let (access, state) = (caller.access()?, self.replica.view());
        // A token that is limited to some sessions sees only their protocols.
        let own: Option<std::collections::BTreeSet<_>> = access.is_limited().then(|| {
            state.sessions().filter(|session| access.covers(&session.id.0)).map(|session| &session.protocol).collect()
        });
        let visible = state.protocols().filter(|(id, _)| own.as_ref().is_none_or(|own| own.contains(id)));
        let protocols = visible.map(|(id, image)| view::protocol(id, image)).collect();
        Ok(Response::new(v1::ListProtocolsReply { protocols }))
    }

    async fn list_sessions(&self, request: Request<v1::ListSessionsRequest>) -> Answer<v1::ListSessionsReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.before_reading(request.stale).await?;
        let reply = lookup::list(self, caller.access()?, request.apps).await?;
        Ok(Response::new(v1::ListSessionsReply { cluster: self.identity(), ..reply }))
    }

    async fn find_session(&self, request: Request<v1::FindSessionRequest>) -> Answer<v1::FoundSession> {
        let (_, request) = self.admission.admit(request).await?;
        self.before_reading(request.stale).await?;
        Ok(Response::new(lookup::find(self, &SessionId(request.session))?))
    }

    async fn get_session(&self, request: Request<v1::GetSessionRequest>) -> Answer<v1::Session> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(sessions::get(self, request).await?))
    }

    async fn get_saved_session(&self, request: Request<v1::GetSavedSessionRequest>) -> Answer<v1::SavedSession> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(sessions::saved(self, request).await?))
    }

    async fn read_outputs(&self, request: Request<v1::ReadOutputsRequest>) -> Answer<v1::ReadOutputsReply> {
        let (_, request) = self.admission.admit(request).await?;
        self.before_reading(false).await?;
        let state = sessions::view_with(self, &request.session)?;
        let (session, image) =
            state.session_with_protocol(&SessionId(request.session.clone())).map_err(RequestError::from)?;
        Ok(Response::new(outputs::outputs(session, image, &request)?))
    }

    async fn query_role(&self, request: Request<v1::QueryRoleRequest>) -> Answer<v1::QueryRoleReply> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(sessions::query(self, request).await?))
    }

    async fn get_agent(&self, request: Request<v1::GetAgentRequest>) -> Answer<v1::AgentDetails> {
        let (caller, request) = self.admission.admit(request).await?;
        self.before_reading(request.stale).await?;
        let access = caller.access()?;
        let details = status::agent(self, &AgentId(request.agent), |session| access.covers(&session.0));
        let details = details.map_err(RequestError::from)?;
        Ok(Response::new(details))
    }

    async fn get_status(&self, request: Request<v1::GetStatusRequest>) -> Answer<v1::Status> {
        let (caller, request) = self.admission.admit(request).await?;
        self.before_reading(request.stale).await?;
        let access = caller.access()?;
        let service = self.clone();
        let look = move || status::status(&service, access, request.digest);
        // A digest covers the whole state, so compute it in the pool.
        let status = if request.digest { self.limiter.work(look).await.ok_or_else(stopping)? } else { look() };
        Ok(Response::new(status))
    }

    async fn watch_session(&self, request: Request<v1::WatchSessionRequest>) -> Answer<Self::WatchSessionStream> {
        let (caller, request) = self.admission.admit(request).await?;
        let session = SessionId(request.session);
        let generation = Some(Generation(request.generation)).filter(|named| *named != Generation::UNNAMED);
        let meant = |known: &Session| generation.is_none_or(|named| named == known.generation);
        // Only the leader can tell that a session does not exist; a follower may be lagging.
        if !self.replica.state().session(&session).is_some_and(meant) {
            self.consensus.read_barrier().await?;
        }
        let events = watch::events(self.clone(), caller, session, generation, request.from);
        let events = events.take_until(self.stop.clone().cancelled_owned());
        Ok(Response::new(events.boxed()))
    }

    async fn watch_sessions(&self, request: Request<v1::WatchSessionsRequest>) -> Answer<Self::WatchSessionsStream> {
        let (caller, request) = self.admission.admit(request).await?;
        let changes = changes::watch(self, caller, request).await?;
        Ok(Response::new(changes.take_until(self.stop.clone().cancelled_owned()).boxed()))
    }

    async fn get_metrics(&self, request: Request<v1::GetMetricsRequest>) -> Answer<v1::GetMetricsReply> {
        self.admission.admit(request).await?;
        Ok(Response::new(v1::GetMetricsReply { text: self.observer.metrics() }))
    }

    async fn list_logs(&self, request: Request<v1::ListLogsRequest>) -> Answer<v1::ListLogsReply> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(logs::list(self, request).await?))
    }

    async fn read_logs(&self, request: Request<v1::ReadLogsRequest>) -> Answer<v1::AgentLogs> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(logs::read(self, request).await?))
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
        let node = self.members.add(&request.endpoint).await?;
        Ok(Response::new(v1::AddNodeReply { node: node.0 }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Answer<v1::JoinReply> {
        let (_, request) = self.admission.admit(request).await?;
        keys::admit_node(&request.endpoint, &request.key)?;
        let node =
            self.members.join(&request.endpoint, NodeId(request.node), level_from_wire(request.highest_level)).await?;
        Ok(Response::new(v1::JoinReply { node: node.0, cluster: self.cluster.clone(), identity: self.identity() }))
    }

    async fn promote_node(&self, request: Request<v1::PromoteNodeRequest>) -> Answer<v1::PromoteNodeReply> {
        let (_, request) = self.admission.admit(request).await?;
        self.members.promote(NodeId(request.node)).await?;
        Ok(Response::new(v1::PromoteNodeReply {}))
    }

    async fn remove_node(&self, request: Request<v1::RemoveNodeRequest>) -> Answer<v1::RemoveNodeReply> {
        let (_, request) = self.admission.admit(request).await?;
        self.members.remove(NodeId(request.node)).await?;
        Ok(Response::new(v1::RemoveNodeReply {}))
    }

    async fn replace_node(&self, request: Request<v1::ReplaceNodeRequest>) -> Answer<v1::AddNodeReply> {
        let (_, request) = self.admission.admit(request).await?;
        let node = self.members.replace(NodeId(request.node), &request.endpoint).await?;
        Ok(Response::new(v1::AddNodeReply { node: node.0 }))
    }

    async fn move_node(&self, request: Request<v1::MoveNodeRequest>) -> Answer<v1::MoveNodeReply> {
        let (_, request) = self.admission.admit(request).await?;
        self.members.relocate(NodeId(request.node), &request.endpoint).await?;
        Ok(Response::new(v1::MoveNodeReply {}))
    }

    async fn transfer_leader(&self, request: Request<v1::TransferLeaderRequest>) -> Answer<v1::TransferLeaderReply> {
        let (_, request) = self.admission.admit(request).await?;
        let node = self.members.transfer(Some(NodeId(request.node)).filter(|node| node.0 != 0)).await?;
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
        Ok(Response::new(erasure::erase(self, request).await?))
    }

    async fn confirm_erasure(&self, request: Request<v1::ConfirmErasureRequest>) -> Answer<v1::ConfirmErasureReply> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(erasure::confirm(self, request).await?))
    }
}

/// Builds a response whose metadata carries the index of the entry that produced it.
fn with_revision<T>(committed: Committed, answer: impl FnOnce(&Reply) -> T) -> Answer<T> {
    let mut answer = accepted(committed.reply).map(|reply| Response::new(answer(&reply))).map_err(Status::from);
    answer.as_mut().map_or_else(Status::metadata_mut, Response::metadata_mut).insert(REVISION, committed.index.into());
    answer
}
