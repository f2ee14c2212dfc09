//! The endpoints of the other nodes, and the connections to them.
//!
//! A node keeps its id when it moves. Clients look up its endpoint and connection here on every call.
//!
//! Invariant: a removed node has no connection and is not called again.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tonic::transport::{Channel, Endpoint};

use crate::net::connector::Connector;
use crate::net::listener::NODE_HEADER_LIST_SIZE;
use crate::raft::types::Raft;
use crate::runtime::lock;

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    Log,
    Heartbeat,
    Snapshot,
}

/// Endpoints and cached connections by node id. Clones share them.
#[derive(Clone)]
pub(crate) struct Directory {
    connector: Arc<dyn Connector>,
    /// Packets to a machine that is down go unanswered, so connecting needs a timeout.
    connect_timeout: Duration,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    endpoints: BTreeMap<u64, String>,
    /// Each channel is stored with the endpoint that it connects to.
    channels: HashMap<(u64, Purpose), (String, Channel)>,
}

impl Directory {
    pub(crate) fn new(connector: Arc<dyn Connector>, connect_timeout: Duration) -> Self {
        Directory { connector, connect_timeout, state: Arc::default() }
    }

    /// Records a node's endpoint as openraft reports it.
    pub(crate) fn enter(&self, id: u64, endpoint: &str) {
        lock(&self.state).endpoints.insert(id, endpoint.to_owned());
    }

    pub(crate) fn members(&self) -> Vec<u64> {
        lock(&self.state).endpoints.keys().copied().collect()
    }

    /// The connection for `purpose` to the node's current endpoint.
    pub(crate) fn channel(&self, id: u64, purpose: Purpose) -> Result<Channel, String> {
        let mut state = lock(&self.state);
        let State { endpoints, channels } = &mut *state;
        let endpoint = endpoints.get(&id).ok_or_else(|| format!("node {id} is no longer a member"))?;
        if let Some((_, channel)) = channels.get(&(id, purpose)).filter(|(to, _)| to == endpoint) {
            return Ok(channel.clone());
        }
        let channel = self.connect(endpoint)?;
        channels.insert((id, purpose), (endpoint.clone(), channel.clone()));
        Ok(channel)
    }

    fn connect(&self, endpoint: &str) -> Result<Channel, String> {
        let endpoint = Endpoint::from_shared(format!("http://{endpoint}"))
            .map_err(|error| format!("`{endpoint}` is not a valid endpoint: {error}"))?
            .connect_timeout(self.connect_timeout)
            .http2_max_header_list_size(NODE_HEADER_LIST_SIZE)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        Ok(self.connector.connect(endpoint))
    }

    /// Follows the membership in the log. Returns when Raft stops.
    pub(crate) async fn follow(self, raft: Raft) {
        let mut metrics = raft.server_metrics();
        loop {
            let members = metrics.borrow_watched().membership_config.clone();
            if members.log_id().is_some() {
                let mut state = lock(&self.state);
                state.endpoints = members.nodes().map(|(id, node)| (*id, node.addr.clone())).collect();
                let State { endpoints, channels } = &mut *state;
                channels.retain(|(id, _), _| endpoints.contains_key(id));
            }
            // The metrics also change with every message from the leader.
            if metrics.wait_until(|now| now.membership_config.log_id() != members.log_id()).await.is_err() {
                return;
            }
        }
    }
}
