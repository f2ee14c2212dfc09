//! A node, on its disk.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Transport;
use rekindle_node::clock::SystemClock;
use rekindle_node::{FailureCause, NodeConfig, NodeId, Observer, Refusal, Seams, WriterMode};
use tokio::sync::OnceCell;

use super::disk::Disk;
use super::invariants::Seen;
use super::network::{Door, Net, endpoint};
use super::operator::PAUSE;
use super::setting::Setting;

/// So that a new node gets its vote while faults still come.
const VOTE_AFTER: Duration = Duration::from_millis(250);

/// See the head of the file.
pub(super) struct Node {
    pub(super) disk: Disk,
    /// How often it was started.
    pub(super) run: u32,
    /// Of this run.
    life: Arc<Mutex<Life>>,
    /// What was seen of this run.
    pub(super) seen: Seen,
    /// An operator wants another one in its place.
    pub(super) may_leave: bool,
    /// Of one that joins: what its folder was made for.
    joined: Option<Arc<OnceCell<NodeConfig>>>,
}

/// How far a run has got.
#[derive(Clone)]
pub(super) enum Life {
    Begins,
    Runs(Observer),
    /// It cannot go on, for this reason.
    Ended(String),
    /// The same because the cluster has no place for it any more.
    Out(String),
}

impl Node {
    pub(super) fn new(disk: Disk) -> Self {
        Node {
            disk,
            run: 0,
            life: Arc::new(Mutex::new(Life::Begins)),
            seen: Seen::default(),
            may_leave: false,
            joined: None,
        }
    }

    /// From now on it is a new one, which joins the others.
    pub(super) fn wipe(&mut self) {
        self.disk.wipe();
        self.joined = Some(Arc::default());
    }

    pub(super) fn life(&self) -> Life {
        self.life.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn observer(&self) -> Option<Observer> {
        match self.life() {
            Life::Runs(observer) => Some(observer),
            Life::Begins | Life::Ended(_) | Life::Out(_) => None,
        }
    }

    /// The next run, for a machine.
    pub(super) fn program(
        &mut self,
        at: usize,
        net: &Net,
        setting: &Setting,
        secret: ClusterSecret,
    ) -> impl Future<Output = ()> + Send + use<> {
        self.run += 1;
        self.seen = Seen::default();
        self.disk.open();
        self.life = Arc::new(Mutex::new(Life::Begins));
        let id = |at: usize| NodeId(at as u64 + 1);
        let peers: BTreeMap<NodeId, String> = (0..setting.nodes).map(|at| (id(at), endpoint(at))).collect();
        let (transport, disk) = (Transport::over(net.card(at)), Arc::new(self.disk.clone()));
        let config = NodeConfig {
            secret: Some(secret),
            transport: transport.clone(),
            compaction: setting.compaction,
            vote_after: VOTE_AFTER,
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

/// Asks for a place until there is one, as a service does that is started again when it ends.
async fn join(config: NodeConfig, at: usize) -> NodeConfig {
    let here = endpoint(at);
    let others: Vec<String> = config.peers.values().filter(|other| **other != here).cloned().collect();
    loop {
        let (secret, transport) = (config.secret.clone(), config.transport.clone());
        match rekindle_node::join(&config.data_dir, &here, others.clone(), secret, transport).await {
            Ok(NodeConfig { id, peers, join, .. }) => return NodeConfig { id, peers, join, ..config },
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn live(config: NodeConfig, disk: Arc<Disk>, transport: Transport, door: Door, life: Arc<Mutex<Life>>) {
    let seams = Seams {
        clock: Arc::new(SystemClock::default()),
        disk: Some(Arc::clone(&disk) as Arc<_>),
        room: Some(disk),
        writer: WriterMode::Task,
        connector: Arc::new(transport),
    };
    let set = |now| *life.lock().unwrap_or_else(PoisonError::into_inner) = now;
    // Nobody is told it.
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let end = match rekindle_node::start_with(config, seams, address, door).await {
        Ok(mut node) => {
            set(Life::Runs(node.observer()));
            let failure = node.failed().await;
            let is_out =
                matches!(failure.cause, FailureCause::Refused(Refusal::Removed { .. } | Refusal::NoPlace { .. }));
            if is_out { Life::Out(failure.to_string()) } else { Life::Ended(failure.to_string()) }
        }
        Err(error) => Life::Ended(error.to_string()),
    };
    set(end);
}
