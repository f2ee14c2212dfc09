//! Implements the client's read-only calls, such as those for the cluster's status, an agent, metrics and a backup.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tonic::{Code, Response, Streaming};

use super::dial::Dial;
use super::{CONNECT_TIMEOUT, Client, ClientError};
use rekindle_proto::v1;

/// Timeout for one node's status: a caller that queries all nodes waits for the slowest.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// The deployment sessions that releases up to 0.8.0 stored, with the identity and the revision of the cluster.
    pub async fn list_all_sessions(&self, stale: bool) -> Result<v1::ListSessionsReply, ClientError> {
        let request = v1::ListSessionsRequest { stale, apps: None };
        self.read(stale, request, rpc!(list_sessions)).await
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
        let credential = self.dialer.credential.clone();
        let mut agent = v1::remote_workers_client::RemoteWorkersClient::with_interceptor(channel, credential);
        let answer = timeout(STATUS_TIMEOUT, agent.run(futures::stream::empty())).await;
        match answer.map_err(|_| "no answer in time".to_owned())? {
            // The agent rejects the empty stream only after it has accepted the credential.
            Err(status) if status.code() != Code::InvalidArgument => Err(status.message().to_owned()),
            _ => Ok(()),
        }
    }

    /// The metrics of one reachable node, in the Prometheus text format.
    pub async fn get_metrics(&self) -> Result<String, ClientError> {
        let request = v1::GetMetricsRequest {};
        Ok(self.read(true, request, rpc!(get_metrics)).await?.text)
    }
}
