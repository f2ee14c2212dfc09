//! Starts and stops an embedded cluster on this machine: the nodes are child processes, and the agent runs in this process. The crate also
//! has the crash search, the simulated cluster and the local replays with which users test their apps.

mod nodes;
pub mod replay;
pub mod search;
pub mod secret;
pub mod shared;
pub mod simulated;
pub mod tracker;
pub mod workers;

use std::fs::{File, TryLockError};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use rekindle_agent::{Agent, AgentConfig, Limits, LocalEvent, LogSink, Probe, RunningAgent};
use rekindle_model::ids::{AgentId, NodeId};
use rekindle_net::owner;
use rekindle_net::secret::ClusterSecret;
use rekindle_rpc::{Client, ClientError};
use tokio::sync::watch;

pub use self::nodes::LocalNodes;

/// The file that is locked while an embedded cluster uses the data directory.
pub const LOCK_FILE: &str = "lock";

/// The configuration of an embedded cluster.
pub struct SiteConfig {
    /// The data directory for the nodes and the agent.
    pub folder: PathBuf,
    /// The URL of the blob store for large checkpoints. Defaults to a directory below `folder`.
    pub blobs: Option<String>,
    /// Log filter of the nodes.
    pub log: String,
    /// Where worker logs go.
    pub worker_logs: LogSink,
    /// See [`AgentConfig::probe`].
    pub probe: Option<Arc<dyn Probe>>,
    /// Where the nodes listen, one for each. A data directory keeps the addresses of its first use.
    pub addresses: Vec<String>,
    /// The cluster secret, which is created if the file does not exist. `None`: requests need no credentials.
    pub secret_file: Option<PathBuf>,
    /// Where callbacks reach the HTTP API, if it is served.
    pub public_url: Option<String>,
    /// Further flags of `node start`.
    pub node_flags: Vec<String>,
    /// The agent's limits.
    pub limits: Limits,
    /// The agent's counted resources. With none, it runs every role, whatever the role requests.
    pub resources: Vec<(String, u32)>,
    /// See [`AgentConfig::defers_keeper`].
    pub defers_keeper: bool,
}

impl SiteConfig {
    /// Data below `folder`, and a log filter for the nodes.
    pub fn new(folder: PathBuf, log: &str) -> Self {
        SiteConfig {
            addresses: nodes::any_ports(),
            secret_file: Some(folder.join("secret")),
            public_url: None,
            node_flags: Vec::new(),
            folder,
            blobs: None,
            log: log.to_owned(),
            worker_logs: workers::log(),
            probe: None,
            limits: Limits::default(),
            resources: Vec::new(),
            defers_keeper: false,
        }
    }
}

/// A running embedded cluster.
pub struct LocalSite {
    endpoints: Vec<String>,
    secret: Option<ClusterSecret>,
    agent: RunningAgent,
    nodes: LocalNodes,
    /// The leader that has last granted the agent its lease.
    leader: watch::Receiver<Option<NodeId>>,
    /// The lock on the data directory, held until this is dropped.
    _lock: File,
}

impl LocalSite {
    /// Starts the nodes and the agent, without waiting for a leader to be elected.
    pub async fn start(config: SiteConfig) -> Result<Self> {
        rekindle_net::encryption::load()?;
        std::fs::create_dir_all(&config.folder)
            .with_context(|| format!("cannot create the directory {}", config.folder.display()))?;
        let lock = lock(&config.folder)?;
        let secret_file = config.secret_file.as_deref();
        let secret = secret_file.map(secret::read_or_create).transpose()?;
        let mut flags = config.node_flags;
        flags.extend(config.public_url.map(|url| format!("--public-url={url}")));
        let nodes = LocalNodes::start_at(&config.addresses, &config.folder, secret_file, &flags, &config.log)?;
        let endpoints = nodes.endpoints().to_vec();
        let listener = TcpListener::bind("127.0.0.1:0").context("cannot bind a port on 127.0.0.1")?;
        let address = listener.local_addr()?.to_string();
        let mut agent = AgentConfig::new(AgentId("local".to_owned()), endpoints.clone(), workers::keeper());
        agent.secret.clone_from(&secret);
        agent.connections.is_owner_only = secret.is_none() && owner::is_enforceable(listener.local_addr()?);
        let data = config.folder.canonicalize().context("cannot find the data directory")?.join("agent");
        let blobs = config.blobs.unwrap_or_else(|| format!("file://{}", data.join("blobs").display()));
        agent.blobs = Some(blobs);
        agent.data_dir = Some(data);
        agent.probe = config.probe;
        agent.limits = config.limits;
        agent.resources = (!config.resources.is_empty()).then(|| config.resources.into_iter().collect());
        agent.log = config.worker_logs;
        agent.defers_keeper = config.defers_keeper;
        let (elected, leader) = watch::channel(None);
        agent.hook = Arc::new(move |event: &LocalEvent| {
            if let LocalEvent::LeaderChanged { node } = event {
                elected.send_replace(Some(*node));
            }
        });
        let agent = match Agent::start(agent, listener, address).await {
            Ok(agent) => agent,
            Err(error) => {
                nodes.stop().await;
                return Err(error).context("cannot start the agent");
            }
        };
        Ok(LocalSite { endpoints, secret, agent, nodes, leader, _lock: lock })
    }

    /// Completes when this agent is connected to the leader and can be assigned roles. Being listed in the cluster is not enough, because
    /// that entry may be from an earlier run.
    pub async fn attached(&self) {
        // An error means that the agent has stopped. The caller finds out when it waits for the session.
        let _ = self.leader.clone().wait_for(Option::is_some).await;
    }

    /// Completes if too many nodes for a quorum refuse the data directory, for example because a newer release has written it.
    pub async fn refusal(&self) -> anyhow::Error {
        let mut refusals = self.nodes.refusals.clone();
        let lacks_quorum = |reasons: &Vec<String>| reasons.len() * 2 >= self.endpoints.len();
        let reason = refusals.wait_for(lacks_quorum).await.ok().and_then(|reasons| reasons.first().cloned());
        anyhow::Error::msg(reason.unwrap_or_else(|| "the nodes have stopped".to_owned()))
    }

    /// host:port of every node.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// A client for the nodes, with full permissions.
    pub fn client(&self) -> Result<Client, ClientError> {
        Ok(Client::connect(&self.endpoints)?.with_secret(self.secret.as_ref()))
    }

    /// Kills the leader with SIGKILL, and returns its id. Returns `None` if the agent has not found one yet.
    pub async fn kill_leader(&self) -> Option<NodeId> {
        let leader = (*self.leader.borrow())?;
        self.nodes.kill(leader).await.then_some(leader)
    }

    /// Stops the workers and nodes, and waits until they have exited.
    pub async fn stop(self) {
        self.stop_or_kill(std::future::pending()).await;
    }

    /// Returns when no attached worker is left, and their deaths are stored.
    pub async fn workers_gone(&self) {
        self.agent.workers_gone().await;
    }

    /// Like [`LocalSite::stop`], but cuts the workers' grace period short once `hurry` completes.
    pub async fn stop_or_kill(self, hurry: impl Future<Output = ()>) {
        self.agent.shutdown_or_kill(hurry).await;
        self.nodes.stop().await;
    }
}

/// Locks the data directory. Two concurrent runs would overwrite each other's node addresses.
fn lock(folder: &Path) -> Result<File> {
    let path = folder.join(LOCK_FILE);
    let file = rekindle_files::open_private(&path, File::options().write(true))
        .with_context(|| format!("cannot write {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            bail!(
                "another run uses the directory {}\nhint: wait for it to finish, or choose another --data-dir",
                folder.display()
            )
        }
        Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("cannot lock {}", path.display())),
    }
}
