//! Read-only calls.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tonic::{Response, Streaming};

use super::dial::Dial;
use super::{CONNECT_TIMEOUT, Client, ClientError};
use rekindle_proto::v1;

/// Timeout for one node's status: a caller that queries all nodes waits for the slowest.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// All protocols.
    pub async fn list_protocols(&self, stale: bool) -> Result<Vec<v1::Protocol>, ClientError> {
        let request = v1::ListProtocolsRequest { stale };
        Ok(self.read(stale, request, rpc!(list_protocols)).await?.protocols)
    }

    /// All sessions of deployment files.
    pub async fn list_sessions(&self, stale: bool) -> Result<Vec<v1::SessionSummary>, ClientError> {
        Ok(self.list_all_sessions(stale).await?.sessions)
    }

    /// Like [`Client::list_sessions`], but the reply also identifies the cluster.
    pub async fn list_all_sessions(&self, stale: bool) -> Result<v1::ListSessionsReply, ClientError> {
        let request = v1::ListSessionsRequest { stale, apps: None };
        self.read(stale, request, rpc!(list_sessions)).await
    }

    /// One session with its roles and recoveries.
    pub async fn get_session(&self, session: &str, stale: bool) -> Result<v1::Session, ClientError> {
        self.get_session_with(v1::GetSessionRequest { session: session.to_owned(), stale, events: 0 }).await
    }

    /// Like [`Client::get_session`], with as many recent events of the roles as the request specifies.
    pub async fn get_session_with(&self, request: v1::GetSessionRequest) -> Result<v1::Session, ClientError> {
        self.read(request.stale, request, rpc!(get_session)).await
    }

    /// A session's state at its stable line.
    pub async fn get_saved_session(&self, session: &str) -> Result<v1::SavedSession, ClientError> {
        let request = v1::GetSavedSessionRequest { session: session.to_owned() };
        self.read(false, request, rpc!(get_saved_session)).await
    }

    /// The signals that were submitted for an external role to send.
    pub async fn list_sayings(&self, request: v1::ListSayingsRequest) -> Result<v1::ListSayingsReply, ClientError> {
        self.read(false, request, rpc!(list_sayings)).await
    }

    /// The released outputs of a session's roles.
    pub async fn read_outputs(&self, request: v1::ReadOutputsRequest) -> Result<v1::ReadOutputsReply, ClientError> {
        self.read(false, request, rpc!(read_outputs)).await
    }

    /// The value that a role published most recently.
    pub async fn query_role(&self, request: v1::QueryRoleRequest) -> Result<Option<v1::Published>, ClientError> {
        Ok(self.read(false, request, rpc!(query_role)).await?.published)
    }

    /// Lists a session's worker logs, and the agents that store them.
    pub async fn list_logs(&self, request: v1::ListLogsRequest) -> Result<v1::ListLogsReply, ClientError> {
        self.read(false, request, rpc!(list_logs)).await
    }

    /// Reads a page of worker logs from the agent that stores them.
    pub async fn read_logs(&self, request: v1::ReadLogsRequest) -> Result<v1::AgentLogs, ClientError> {
        self.read(false, request, rpc!(read_logs)).await
    }

    /// The cluster, as its leader sees it.
    pub async fn get_status(&self, request: v1::GetStatusRequest) -> Result<v1::Status, ClientError> {
        self.read(request.stale, request, rpc!(get_status)).await
    }

    /// An agent with the roles that it runs.
    pub async fn get_agent(&self, agent: &str, stale: bool) -> Result<v1::AgentDetails, ClientError> {
        let request = v1::GetAgentRequest { agent: agent.to_owned(), stale };
        self.read(stale, request, rpc!(get_agent)).await
    }

    /// Streams a backup of the whole cluster state, as consecutive chunks of a file.
    pub async fn save_cluster(&self) -> Result<Streaming<v1::SavedPiece>, ClientError> {
        let request = v1::SaveClusterRequest { streamed: true, encrypts: rekindle_net::encryption::is_enabled() };
        self.read(false, request, rpc!(save_cluster)).await
    }

    /// Queries each seed endpoint for its own status. An unreachable endpoint is listed with its error.
    pub async fn statuses(&self, digest: bool) -> Vec<(String, Result<v1::Status, String>)> {
        let ask = async |endpoint: &String| {
            let channel = self.dialer.connect(endpoint, CONNECT_TIMEOUT).await.map_err(|error| error.to_string())?;
            let request = v1::GetStatusRequest { stale: true, digest };
            let answer = timeout(STATUS_TIMEOUT, self.dialer.cluster(channel).get_status(request)).await;
            let answer = answer.map_err(|_| "no answer in time".to_owned())?;
            answer.map(Response::into_inner).map_err(|status| status.message().to_owned())
        };
        join_all(self.seeds.iter().map(async |endpoint| (endpoint.clone(), ask(endpoint).await))).await
    }

    /// Whether the agent at this address accepts this client's credential; the error says why not.
    pub async fn reach_agent(&self, address: &str) -> Result<(), String> {
        let channel = self.dialer.connect(address, CONNECT_TIMEOUT).await.map_err(|error| error.to_string())?;
        let mut agent = v1::channels_client::ChannelsClient::with_interceptor(channel, self.dialer.credential.clone());
        let answer = timeout(STATUS_TIMEOUT, agent.carry(futures::stream::empty())).await;
        answer.map_err(|_| "no answer in time".to_owned())?.map(drop).map_err(|status| status.message().to_owned())
    }

    /// The metrics of one reachable node, in the Prometheus text format.
    pub async fn get_metrics(&self) -> Result<String, ClientError> {
        let request = v1::GetMetricsRequest {};
        Ok(self.read(true, request, rpc!(get_metrics)).await?.text)
    }
}
