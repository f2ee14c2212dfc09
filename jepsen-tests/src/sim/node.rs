//! A simulated node and its disk.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Transport;
use rekindle_node::clock::SystemClock;
use rekindle_node::{Environment, FailureCause, NodeConfig, NodeId, Observer, Refusal, WriterMode};
use tokio::sync::OnceCell;

use super::disk::Disk;
use super::invariants::NodeObservations;
use super::network::{Listener, Net, endpoint};
use super::operator::RETRY_DELAY;
use super::setting::Scenario;

/// Short enough that a new node becomes a voter while faults are still being injected.
const VOTE_AFTER: Duration = Duration::from_millis(250);

pub(super) struct Node {
    pub(super) disk: Disk,
    /// How often it has been started.
    pub(super) run: u32,
    /// The state of the current process.
    life: Arc<Mutex<NodeState>>,
    /// Observations of the current process.
    pub(super) seen: NodeObservations,
    /// The operator is removing or replacing it.
    pub(super) may_leave: bool,
    /// For a joining node, the configuration that its data directory was created with.
    joined: Option<Arc<OnceCell<NodeConfig>>>,
}

/// The state of one run of a node.
#[derive(Clone)]
pub(super) enum NodeState {
    Begins,
    Runs(Observer),
    /// It has stopped with this error.
    Ended(String),
    /// It has stopped because it is no longer a member of the cluster.
    Out(String),
}

impl Node {
    pub(super) fn new(disk: Disk) -> Self {
        Node {
            disk,
            run: 0,
            life: Arc::new(Mutex::new(NodeState::Begins)),
            seen: NodeObservations::default(),
            may_leave: false,
            joined: None,
        }
    }

    /// Wipes the disk, so that the node restarts as a new one and joins the cluster.
    pub(super) fn wipe(&mut self) {
        self.disk.wipe();
        self.joined = Some(Arc::default());
    }

    pub(super) fn life(&self) -> NodeState {
        self.life.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn observer(&self) -> Option<Observer> {
        match self.life() {
            NodeState::Runs(observer) => Some(observer),
            NodeState::Begins | NodeState::Ended(_) | NodeState::Out(_) => None,
        }
    }

    /// Returns the program for the node's next start.
    pub(super) fn program(
        &mut self,
        at: usize,
        net: &Net,
        setting: &Scenario,
        secret: ClusterSecret,
    ) -> impl Future<Output = ()> + Send + use<> {
        self.run += 1;
        self.seen = NodeObservations::default();
        self.disk.open();
        self.life = Arc::new(Mutex::new(NodeState::Begins));
        let id = |at: usize| NodeId(at as u64 + 1);
        let peers: BTreeMap<NodeId, String> = (0..setting.nodes).map(|at| (id(at), endpoint(at))).collect();
        let (transport, disk) = (Transport::over(net.card(at)), Arc::new(self.disk.clone()));
        let config = NodeConfig {
            secret: Some(secret),
            transport: transport.clone(),
            compaction: setting.compaction,
            vote_after: VOTE_AFTER,
            offload_after: Duration::ZERO,
            ..NodeConfig::new(id(at), "simulated", PathBuf::from("/nonexistent"), peers)
        };
        let (door, life) = (net.listen(at), Arc::clone(&self.life));
        let joined = self.joined.clone();
        async move {
            let config = match joined {
                Some(joined) => joined.get_or_init(|| join(config, at)).await.clone(),
                None => config,
            };
            live(config, disk, transport, door, life).await;
        }
    }
}

/// Retries joining until it succeeds, like a service that is restarted on exit.
async fn join(config: NodeConfig, at: usize) -> NodeConfig {
    let here = endpoint(at);
    let others: Vec<String> = config.peers.values().filter(|other| **other != here).cloned().collect();
    loop {
        let (secret, transport) = (config.secret.clone(), config.transport.clone());
        match rekindle_node::join(&config.data_dir, &here, others.clone(), secret, transport).await {
            Ok(NodeConfig { id, peers, join, .. }) => return NodeConfig { id, peers, join, ..config },
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

async fn live(config: NodeConfig, disk: Arc<Disk>, transport: Transport, door: Listener, life: Arc<Mutex<NodeState>>) {
    let environment = Environment {
        clock: Arc::new(SystemClock::default()),
        disk: Some(Arc::clone(&disk) as Arc<_>),
        free_space: Some(disk),
        writer: WriterMode::Task,
        connector: Arc::new(transport),
    };
    let set = |now| *life.lock().unwrap_or_else(PoisonError::into_inner) = now;
    // This address is never advertised.
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let end = match rekindle_node::start_with(config, environment, address, door).await {
        Ok(mut node) => {
            set(NodeState::Runs(node.observer()));
            let failure = node.failed().await;
            let is_out =
                matches!(failure.cause, FailureCause::Refused(Refusal::Removed { .. } | Refusal::NoPlace { .. }));
            if is_out { NodeState::Out(failure.to_string()) } else { NodeState::Ended(failure.to_string()) }
        }
        Err(error) => NodeState::Ended(error.to_string()),
    };
    set(end);
}
