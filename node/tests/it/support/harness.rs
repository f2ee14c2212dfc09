//! In-process clusters. Each node has its own runtime, so that it can be killed abruptly.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use rekindle_net::server::incoming::incoming;
use rekindle_net::transport::Transport;
use rekindle_node::mutants::Mutant;
use rekindle_node::{Compaction, Environment, FailureCause, NodeConfig, NodeId, RunningNode, StartError, Timings};
use rekindle_rpc::Client;
use rekindle_testkit::reserve_address;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

/// Long enough for any machine; a test that waits this long has failed.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_mins(1);

/// Builds the environment of a starting node from its id and the endpoints of all nodes.
type EnvironmentFactory = Box<dyn Fn(u64, &BTreeMap<NodeId, String>) -> Environment>;

/// Nodes 1 to n.
pub(crate) struct Cluster {
    pub(crate) nodes: BTreeMap<u64, Node>,
    /// A bug for the client threads of the nodes that start from now on.
    pub(crate) mutant: Option<Mutant>,
    config: Box<dyn Fn(NodeConfig) -> NodeConfig>,
    world: EnvironmentFactory,
    peers: BTreeMap<NodeId, String>,
}

pub(crate) struct Node {
    pub(crate) folder: TempDir,
    pub(crate) address: SocketAddr,
    /// Bound before the first start.
    listener: Option<TcpListener>,
    /// The configuration of a node that joined.
    joined: Option<NodeConfig>,
    running: Option<(RunningNode, Runtime)>,
}

impl Cluster {
    /// Starts `count` nodes with a configuration of the test's choice.
    pub(crate) fn start(count: u64, config: impl Fn(NodeConfig) -> NodeConfig + 'static) -> Self {
        Self::start_in(count, config, |_, _| Environment::default())
    }

    /// Starts `count` nodes. `world` supplies the environment each time a node starts.
    pub(crate) fn start_in(
        count: u64,
        config: impl Fn(NodeConfig) -> NodeConfig + 'static,
        world: impl Fn(u64, &BTreeMap<NodeId, String>) -> Environment + 'static,
    ) -> Self {
        let mut cluster = Self::stopped_in(count, config, world);
        for id in 1..=count {
            cluster.restart(id);
        }
        cluster
    }

    /// Creates a cluster without starting it.
    pub(crate) fn stopped(count: u64, config: impl Fn(NodeConfig) -> NodeConfig + 'static) -> Self {
        Self::stopped_in(count, config, |_, _| Environment::default())
    }

    fn stopped_in(
        count: u64,
        config: impl Fn(NodeConfig) -> NodeConfig + 'static,
        world: impl Fn(u64, &BTreeMap<NodeId, String>) -> Environment + 'static,
    ) -> Self {
        let listeners: BTreeMap<u64, TcpListener> =
            (1..=count).map(|id| (id, TcpListener::bind(reserve_address()).expect("a free port"))).collect();
        let address = |listener: &TcpListener| listener.local_addr().expect("its address");
        let peers = listeners.iter().map(|(id, listener)| (NodeId(*id), address(listener).to_string())).collect();
        let mut cluster =
            Cluster { nodes: BTreeMap::new(), mutant: None, config: Box::new(config), world: Box::new(world), peers };
        for (id, listener) in listeners {
            let folder = tempfile::tempdir().expect("a temporary folder");
            let node =
                Node { folder, address: address(&listener), listener: Some(listener), joined: None, running: None };
            cluster.nodes.insert(id, node);
        }
        cluster
    }

    fn config(&self, id: u64) -> NodeConfig {
        let node = &self.nodes[&id];
        let founding = || NodeConfig::new(NodeId(id), "test", node.folder.path(), self.peers.clone());
        let config = node.joined.clone().unwrap_or_else(founding);
        (self.config)(NodeConfig { timings: calm(), ..config })
    }

    /// Starts a node from a separate thread, because the test may be inside a runtime.
    fn run(&mut self, id: u64, listener: &TcpListener) {
        let config = self.config(id);
        let environment = (self.world)(id, &self.addresses());
        let mutant = self.mutant;
        let start = || run(&config, &environment, listener, mutant);
        let running = std::thread::scope(|scope| scope.spawn(start).join().expect("no panic"));
        self.nodes.get_mut(&id).expect("a known node").running = Some(running);
    }

    /// Kills a node: its connections break and its tasks never run again.
    pub(crate) fn kill(&mut self, id: u64) {
        let (running, runtime) = self.nodes.get_mut(&id).and_then(|node| node.running.take()).expect("a running node");
        drop(running);
        // Shut down on another thread, because the test may be inside a runtime.
        std::thread::spawn(move || runtime.shutdown_timeout(TEST_TIMEOUT)).join().expect("the runtime ends");
    }

    /// Blocks a node's only worker thread until the returned sender is dropped.
    pub(crate) fn occupy(&self, id: u64) -> std::sync::mpsc::Sender<()> {
        let (_, runtime) = self.nodes[&id].running.as_ref().expect("a running node");
        let (busy, done) = std::sync::mpsc::channel();
        runtime.spawn(async move {
            // Returns an error when the sender is dropped.
            let _ = done.recv();
        });
        busy
    }

    /// Starts a killed node again, at the same address.
    pub(crate) fn restart(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a known node");
        let (address, bound) = (node.address, node.listener.take());
        let bind = || wait_for("the port to be free", || TcpListener::bind(address).ok());
        let listener = bound.unwrap_or_else(bind);
        self.run(id, &listener);
    }

    /// Restarts a killed node that is expected to fail, at once or on contact with its peers. Returns the cause.
    pub(crate) fn refuses_to_restart(&mut self, id: u64) -> FailureCause {
        let (config, environment) = (self.config(id), (self.world)(id, &self.addresses()));
        let address = self.nodes[&id].address;
        wait_for("the node to refuse", || {
            let (config, environment, listener) =
                (config.clone(), environment.clone(), TcpListener::bind(address).ok()?);
            aside(async move {
                match start(config, environment, listener).await {
                    Ok(mut node) => {
                        Some(tokio::time::timeout(TEST_TIMEOUT, node.failed()).await.expect("it ends").cause)
                    }
                    Err(StartError::Refused(refusal)) => Some(refusal.into()),
                    Err(StartError::Locked { .. }) => None,
                    Err(error) => panic!("{error}"),
                }
            })
        })
    }

    fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.nodes.iter().map(|(id, node)| (NodeId(*id), node.address.to_string())).collect()
    }

    /// Starts a new node that joins the others, and returns its ID.
    pub(crate) fn join(&mut self) -> u64 {
        let listener = TcpListener::bind(reserve_address()).expect("a free port");
        self.join_at(&listener, tempfile::tempdir().expect("a temporary folder"))
    }

    /// Starts a node on this listener and data directory, joining through the other nodes.
    pub(crate) fn join_at(&mut self, listener: &TcpListener, folder: TempDir) -> u64 {
        let address = listener.local_addr().expect("its address");
        let (path, endpoint, through) = (folder.path().to_owned(), address.to_string(), self.endpoints());
        let joined =
            aside(async move { rekindle_node::join(path, &endpoint, through, None, Transport::default()).await });
        let joined = joined.expect("the cluster has a place for it");
        let id = joined.id.0;
        let node = Node { folder, address, listener: None, joined: Some(joined), running: None };
        self.nodes.insert(id, node);
        self.run(id, listener);
        id
    }

    /// Starts a killed node again, at another address.
    pub(crate) fn relocate(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("a known node");
        assert!(node.running.is_none(), "node {id} runs");
        let listener = TcpListener::bind(reserve_address()).expect("a free port");
        assert_eq!(self.join_at(&listener, node.folder), id, "its folder says who it is");
    }

    /// Shuts a node down gracefully, as SIGTERM does.
    pub(crate) fn shutdown(&mut self, id: u64) {
        let (running, runtime) = self.nodes.get_mut(&id).and_then(|node| node.running.take()).expect("a running node");
        let end = move || {
            runtime.block_on(running.shutdown());
            runtime.shutdown_timeout(TEST_TIMEOUT);
        };
        std::thread::spawn(end).join().expect("it ends");
    }

    /// Wipes the disk of a stopped node.
    pub(crate) fn wipe(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a known node");
        assert!(node.running.is_none(), "node {id} runs");
        let old = std::mem::replace(&mut node.folder, tempfile::tempdir().expect("a temporary folder"));
        // A killed node's writer thread releases its files slightly later.
        wait_for("the folder to be free", || std::fs::remove_dir_all(old.path()).ok());
    }

    /// Waits until a node fails and returns the cause. The node must still be killed afterwards.
    pub(crate) fn failure(&mut self, id: u64) -> FailureCause {
        let (node, runtime) = self.nodes.get_mut(&id).and_then(|node| node.running.as_mut()).expect("a running node");
        let failed = || runtime.block_on(async { tokio::time::timeout(TEST_TIMEOUT, node.failed()).await });
        let failure = std::thread::scope(|scope| scope.spawn(failed).join().expect("no panic"));
        failure.expect("it fails in time").cause
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.addresses().into_values().collect()
    }

    pub(crate) fn endpoint(&self, id: u64) -> String {
        self.nodes[&id].address.to_string()
    }

    /// A client with full permissions.
    pub(crate) fn client(&self) -> Client {
        self.client_at(self.endpoints())
    }

    fn client_at(&self, endpoints: Vec<String>) -> Client {
        let id = *self.nodes.keys().next().expect("a node");
        let client = Client::connect(endpoints).expect("good endpoints").with_timeout(TEST_TIMEOUT);
        client.with_secret(self.config(id).secret.as_ref())
    }

    /// A client that knows one node only.
    pub(crate) fn client_of(&self, id: u64) -> Client {
        self.client_at(vec![self.endpoint(id)])
    }

    /// The leader's ID.
    pub(crate) async fn leader(&self) -> u64 {
        self.client().find_leader().await.expect("a leader").node_id
    }

    /// The ID of a running follower.
    pub(crate) async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        *self.nodes.iter().find(|(id, node)| **id != leader && node.running.is_some()).expect("a follower").0
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if self.nodes[&id].running.is_some() {
                self.kill(id);
            }
        }
    }
}

/// Runs a future on its own thread and runtime, because the test may be inside a runtime.
fn aside<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
    let run = move || tokio::runtime::Runtime::new().expect("a runtime").block_on(future);
    std::thread::spawn(run).join().expect("no panic")
}

/// Longer election timeouts than the default, because many clusters share few cores in tests.
pub(crate) fn calm() -> Timings {
    Timings {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(500),
        election_max: Duration::from_secs(1),
        ..Timings::default()
    }
}

/// Starts a node, retrying while its data directory is in use: a killed node's writer thread exits slightly later.
fn run(
    config: &NodeConfig,
    environment: &Environment,
    listener: &TcpListener,
    mutant: Option<Mutant>,
) -> (RunningNode, Runtime) {
    let inject = move || assert!(mutant.is_none_or(Mutant::inject));
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).on_thread_start(inject).enable_all().build().expect("a runtime");
    let running = wait_for("the folder to be free", || {
        let listener = listener.try_clone().expect("another handle");
        match runtime.block_on(start(config.clone(), environment.clone(), listener)) {
            Ok(running) => Some(running),
            Err(StartError::Locked { .. }) => None,
            Err(error) => panic!("the node does not start: {error}"),
        }
    });
    (running, runtime)
}

async fn start(config: NodeConfig, environment: Environment, listener: TcpListener) -> Result<RunningNode, StartError> {
    let address = listener.local_addr().map_err(StartError::Listen)?;
    listener.set_nonblocking(true).map_err(StartError::Listen)?;
    let listener = tokio::net::TcpListener::from_std(listener).map_err(StartError::Listen)?;
    let incoming = incoming(listener, config.connections, CancellationToken::new());
    rekindle_node::start_with(config, environment, address, incoming).await
}

/// Polls until `look` returns a value. Panics after `TEST_TIMEOUT`.
pub(crate) fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The async version of `wait_for`.
pub(crate) async fn wait_until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Compacts after a few entries and keeps none.
pub(crate) fn compact_soon(config: NodeConfig) -> NodeConfig {
    NodeConfig {
        compaction: Compaction { snapshot_after: 20, replay: Duration::ZERO, keep: 0, purge_batch: 1 },
        ..config
    }
}
