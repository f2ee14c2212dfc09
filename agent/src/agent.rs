//! Defines `AgentConfig`, and starts, drains and shuts down an agent with its keeper, its server and its link to the leader.

use std::ffi::OsString;
use std::fs::{File, TryLockError};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures::future::BoxFuture;
use futures::{FutureExt, Stream, TryStreamExt};
use rekindle_blobs::{Blobs, Janitor};
use rekindle_files::Links;
use rekindle_model::cluster::agents::check_agent;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, NodeId};
use rekindle_model::revision::resources::Resources;
use rekindle_net::encryption::{self, DataKey};
use rekindle_net::secret::{ClusterSecret, Credential, Guard, SecretError};
use rekindle_net::server::incoming::{Connection, ConnectionLimits, incoming};
use rekindle_net::server::request_limits::{Limits as Memory, RequestLimitLayer};
use rekindle_net::server::slots::PeerKind;
use rekindle_net::transport::{AcceptedStream, Dialer, Transport};
use rekindle_processes::launcher::keeper::{Keeper, KeeperGuard};
use rekindle_processes::launcher::orphans::WorkerRecords;
use rekindle_processes::launcher::{Launcher, descriptors};
use rekindle_processes::log::{LogSink, tracing_sink};
use rekindle_proto::v1::remote_workers_server::RemoteWorkersServer;
use rekindle_rpc::Client;
use rekindle_wire::limits::Limits;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;

use crate::error::{AgentError, StartError};
use crate::link::events::EventHook;
use crate::link::{ClusterIdentity, Link, LinkSetup};
use crate::shell::{Apps, Inventory, Probe, ServiceSteps};

/// How long a start waits for a blob store that does not answer.
const REWRAP_TIMEOUT: Duration = Duration::from_secs(10);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of streams in flight on one connection from another agent.
const MAX_CONCURRENT_STREAMS: u32 = 64;

/// How to run an agent.
#[derive(Clone)]
pub struct AgentConfig {
    /// Its name, unique in the cluster.
    pub id: AgentId,
    /// Nodes of the cluster, each `host:port`. At least one; the leader is found from any.
    pub endpoints: Vec<String>,
    /// Authenticates nodes and agents. Without a secret, any client that reaches this agent can impersonate them.
    pub secret: Option<ClusterSecret>,
    /// The transport for connections to nodes and between agents.
    pub transport: Transport,
    /// The data directory. It records worker processes, so that a restarted agent can kill its predecessor's leftovers,
    /// and caches code. Only one agent may use it at a time.
    pub data_dir: Option<PathBuf>,
    /// The store for large values: `file:///DIRECTORY`, which several agents may share, or
    /// `s3://BUCKET/PREFIX`.
    pub blobs: Option<String>,
    /// The host's labels, such as `gpu` or `zone=a`.
    pub labels: Vec<String>,
    /// Counted resources for the roles of apps, such as `gpu`. With `None`, the agent accepts every session and assigns no GPU.
    pub resources: Option<Resources>,
    /// Limits on incoming connections from other agents.
    pub connections: ConnectionLimits,
    /// Where worker logs go.
    pub log: LogSink,
    /// Called for local events, on the agent's tasks; it must not block for long.
    pub hook: EventHook,
    /// Limits on worker logs.
    pub limits: Limits,
    /// Observes the frames of hosted workers, and may kill those workers.
    pub probe: Option<Arc<dyn Probe>>,
    /// The keeper of the workers: a program, with arguments, that calls [`rekindle_keeper::run`].
    pub keeper: Vec<OsString>,
    /// Whether the keeper starts only with the first hosted worker. Until then, the agent needs nothing of Linux.
    pub defers_keeper: bool,
}

impl AgentConfig {
    /// A configuration with defaults: no data directory, and worker logs to `tracing`.
    pub fn new(id: AgentId, endpoints: Vec<String>, keeper: Vec<OsString>) -> Self {
        AgentConfig {
            id,
            endpoints,
            secret: None,
            transport: Transport::default(),
            data_dir: None,
            blobs: None,
            labels: Vec::new(),
            resources: Some(Resources::new()),
            connections: ConnectionLimits::default(),
            log: tracing_sink(),
            hook: Arc::new(|_| {}),
            limits: Limits::default(),
            probe: None,
            keeper,
            defers_keeper: false,
        }
    }

    /// Whether an agent with this configuration can run on this host.
    fn check(&self, address: &str) -> Result<(), StartError> {
        if self.endpoints.is_empty() {
            return Err(StartError::NoEndpoints);
        }
        check_agent(&self.id, address, &self.traits()).map_err(StartError::Refused)?;
        if self.defers_keeper { Ok(()) } else { rekindle_keeper::check_host().map_err(StartError::Host) }
    }

    fn traits(&self) -> AgentProfile {
        AgentProfile { labels: self.labels.iter().cloned().collect(), capacity: None }
    }
}

impl fmt::Debug for AgentConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AgentConfig")
            .field("id", &self.id)
            .field("endpoints", &self.endpoints)
            .field("secret", &self.secret)
            .field("data_dir", &self.data_dir)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

/// The agent.
#[derive(Clone, Copy, Debug)]
pub struct Agent;

impl Agent {
    /// Starts an agent inside the current runtime.
    ///
    /// Other agents reach it at `address` (`host:port`), which leads to `listener`. It attaches to the cluster as soon
    /// as a leader is found, and stays attached across changes of leadership.
    pub fn start(
        config: AgentConfig,
        listener: TcpListener,
        address: String,
    ) -> BoxFuture<'static, Result<RunningAgent, StartError>> {
        // Without the box, each crate that awaits this would compile the whole agent.
        Box::pin(Agent::launch(config, listener, address))
    }

    async fn launch(
        mut config: AgentConfig,
        listener: TcpListener,
        address: String,
    ) -> Result<RunningAgent, StartError> {
        config.check(&address)?;
        let inventory = Inventory::new(config.resources.take()).map_err(StartError::Resources)?;
        let cluster = Client::connect(&config.endpoints).map_err(StartError::Endpoint)?;
        descriptors::raise();
        // Make the path absolute, because workers get paths below it and run in other directories.
        config.data_dir = config.data_dir.map(|folder| std::path::absolute(&folder).unwrap_or(folder));
        let dialer = Dialer { transport: config.transport, credential: Credential::new(config.secret.as_ref()) };
        let (cluster, transport) = (cluster.with_dialer(dialer.clone()), dialer.transport.clone());
        let (lock, records) = config.data_dir.as_deref().map(open_data_dir).transpose()?.unzip();
        let held = wait_for_leftovers(config.data_dir.as_deref()).await?;
        let blobs = config.blobs.as_deref().map(open_blobs).transpose()?;
        let (token, identity) = (token(config.data_dir.as_deref())?, identity(config.data_dir.as_deref())?);
        apply_key(config.data_dir.as_deref(), blobs.as_ref(), identity.cluster()).await?;
        let connections = CancellationToken::new();
        let listener = listen(listener, config.connections, connections.clone()).map_err(StartError::Listen)?;
        let (keeper, keeper_thread) = open_keeper(config.keeper, held, config.defers_keeper)?;

        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let failure: Arc<OnceLock<AgentError>> = Arc::default();
        let (leader, led) = watch::channel(None);
        tasks.spawn(stop.clone().run_until_cancelled_owned(crate::heap::trim_at_rest()));
        tasks.spawn(stop.clone().run_until_cancelled_owned(transport.clone().follow_files()));
        tasks.spawn(stop.clone().run_until_cancelled_owned(ClusterSecret::follow_file(config.secret.clone())));
        let launcher = Launcher::new(keeper.clone(), records);
        let apps =
            Apps::new(launcher, config.log, config.limits, config.data_dir.as_deref(), inventory, dialer.clone());
        maintain_blobs(blobs.as_ref(), cluster.clone(), &tasks, &stop);
        let apps = Arc::new(apps.with_blobs(blobs.clone()).with_probe(config.probe));

        let incoming = transport.secured(listener, config.connections.connections);
        tasks.spawn(serve(Arc::clone(&apps), Guard::new(config.secret), incoming, stop.clone(), Arc::clone(&failure)));

        let setup = LinkSetup {
            agent: config.id,
            address,
            endpoints: config.endpoints,
            dialer,
            client: cluster,
            token,
            identity,
            labels: config.labels,
            apps: Arc::clone(&apps),
            leader,
            hook: config.hook,
            keeper: keeper.clone(),
            blobs,
        };
        tasks.spawn(run_link(setup, Arc::clone(&apps), stop.clone(), Arc::clone(&failure)));
        tasks.close();
        Ok(RunningAgent {
            tasks,
            stop: stop.clone(),
            leader: led,
            failure,
            lock,
            apps,
            keeper: KeeperGuard(keeper),
            // Reads the keeper's events, and ends with the keeper.
            keeper_thread: Mutex::new(Some(keeper_thread)),
            connections: connections.clone(),
            _stop_on_drop: [stop.drop_guard(), connections.drop_guard()],
        })
    }
}

/// Keeps the link to the leader until it fails or the agent stops, then ends the sessions.
async fn run_link(setup: LinkSetup, apps: Arc<Apps>, stop: CancellationToken, failure: Arc<OnceLock<AgentError>>) {
    let mut link = Link::new(setup);
    let error = stop.run_until_cancelled(link.run()).await;
    apps.clear().await;
    match error {
        Some(error) => _ = failure.get_or_init(|| error),
        None if apps.is_exiting() => link.release().await,
        // An embedded agent does not drain: it stops together with its cluster.
        None => {}
    }
    stop.cancel();
}

/// How long shutdown waits, after every task has ended, for the keeper.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the killed processes of an earlier agent to exit.
const LEFTOVER_EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A running agent. Dropping it stops it; [`RunningAgent::shutdown`] also waits until its workers have exited.
#[derive(Debug)]
pub struct RunningAgent {
    tasks: TaskTracker,
    stop: CancellationToken,
    leader: watch::Receiver<Option<NodeId>>,
    failure: Arc<OnceLock<AgentError>>,
    /// The lock on the data directory.
    lock: Option<File>,
    apps: Arc<Apps>,
    keeper: KeeperGuard,
    /// The thread that reads the keeper's events. It ends when the keeper exits.
    keeper_thread: Mutex<Option<JoinHandle<()>>>,
    /// Closes the connections of other agents.
    connections: CancellationToken,
    _stop_on_drop: [tokio_util::sync::DropGuard; 2],
}

impl RunningAgent {
    /// The last known leader of the cluster.
    pub fn leader(&self) -> Option<NodeId> {
        *self.leader.borrow()
    }

    /// Why the agent cannot continue, if it has failed. Set by the time [`RunningAgent::wait`] returns.
    pub fn failed(&self) -> Option<AgentError> {
        self.failure.get().cloned()
    }

    /// Waits until the agent has stopped because it cannot continue. Every worker is gone by then, and
    /// [`RunningAgent::failed`] gives the reason.
    pub async fn wait(&self) {
        self.tasks.wait().await;
        self.connections.cancel();
        let keeper_thread = self.keeper_thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(keeper_thread) = keeper_thread {
            self.keeper.0.end();
            // The keeper does not exit while a process is stuck, so the wait is bounded.
            join_with_timeout(CLOSE_TIMEOUT, keeper_thread).await;
        }
    }

    /// The number of copies of replicated roles that were outvoted since the agent started.
    pub fn disagreements(&self) -> u64 {
        self.apps.disagreements()
    }

    /// Returns when no attached worker is left, and the cluster has stored their deaths.
    pub async fn workers_gone(&self) {
        self.apps.workers_gone().await;
    }

    /// The steps that run or wait in attached workers.
    pub fn service_steps(&self) -> ServiceSteps {
        self.apps.service_steps()
    }

    /// Moves every role that can move without losing work to another agent. Returns when no more can, or after
    /// `timeout`.
    pub async fn drain(&self, timeout: Duration) {
        self.apps.begin_exit();
        if tokio::time::timeout(timeout, self.apps.drained()).await.is_err() {
            tracing::warn!("not all roles moved within {timeout:?}: they are stopped, and recovered as after a crash");
        }
    }

    /// Stops every worker with its descendants, and waits until they are gone and every task has ended.
    pub async fn shutdown(self) {
        self.shutdown_or_kill(std::future::pending()).await;
    }

    /// Like [`RunningAgent::shutdown`], but kills the remaining workers as soon as `kill_now` completes.
    pub async fn shutdown_or_kill(self, kill_now: impl Future<Output = ()>) {
        self.stop.cancel();
        {
            let mut gone = pin!(self.wait());
            tokio::select! {
                () = &mut gone => {}
                () = kill_now => {
                    self.keeper.0.end();
                    gone.await;
                }
            }
        }
        drop(self.lock);
    }
}

/// Waits at most `timeout` for a thread to end. The exit of this process does not wait for the thread either.
async fn join_with_timeout(timeout: Duration, thread: JoinHandle<()>) {
    let (ends, ended) = oneshot::channel();
    let waits = std::thread::Builder::new().name("last-wait".to_owned()).spawn(move || {
        // The panic hook has already reported any panic in the thread.
        drop(thread.join());
        // The waiter may have timed out.
        let _ = ends.send(());
    });
    if waits.is_ok() {
        drop(tokio::time::timeout(timeout, ended).await);
    }
}

/// Waits until the keeper of an earlier, killed agent on this directory has ended every process, so that none runs
/// beside its successor. Returns the file whose lock proves that, locked.
async fn wait_for_leftovers(folder: Option<&Path>) -> Result<Option<File>, StartError> {
    let Some(folder) = folder else { return Ok(None) };
    let unusable = |source| StartError::DataDir { folder: folder.to_owned(), source };
    let file =
        rekindle_files::open_private(&folder.join("processes"), File::options().write(true)).map_err(unusable)?;
    let end = Instant::now() + LEFTOVER_EXIT_TIMEOUT;
    while let Err(error) = file.try_lock() {
        match error {
            TryLockError::Error(source) => return Err(unusable(source)),
            TryLockError::WouldBlock if Instant::now() > end => {
                tracing::warn!("a worker of an earlier agent was killed but has not exited");
                break;
            }
            TryLockError::WouldBlock => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    }
    Ok(Some(file))
}

fn open_keeper(
    command: Vec<OsString>,
    held: Option<File>,
    is_deferred: bool,
) -> Result<(Keeper, JoinHandle<()>), StartError> {
    let (keeper, thread) = Keeper::new(command, held).map_err(StartError::Keeper)?;
    if !is_deferred {
        keeper.start().inspect_err(|_| keeper.end()).map_err(StartError::Keeper)?;
    }
    Ok((keeper, thread))
}

fn open_data_dir(folder: &Path) -> Result<(File, WorkerRecords), StartError> {
    let unusable = |source| StartError::DataDir { folder: folder.to_owned(), source };
    rekindle_files::ensure_private_dir(folder, &["lock", "processes", "workers"], Links::Followed).map_err(unusable)?;
    // Do not truncate: the lock file's content is irrelevant.
    let lock = rekindle_files::open_private(&folder.join("lock"), File::options().write(true)).map_err(unusable)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(StartError::DataDirInUse { folder: folder.to_owned() }),
        Err(TryLockError::Error(source)) => return Err(unusable(source)),
    }
    // Opening may create the records' MAC key. Without the lock, two agents could each create one.
    let records = WorkerRecords::open(folder).map_err(unusable)?;
    records.kill_leftovers().map_err(unusable)?;
    Ok((lock, records))
}

/// Serves other agents and attached workers until this agent stops. A failure of the server stops the agent.
async fn serve(
    apps: Arc<Apps>,
    guard: Guard,
    incoming: impl Stream<Item = io::Result<AcceptedStream<Connection>>> + Send + 'static,
    stop: CancellationToken,
    failure: Arc<OnceLock<AgentError>>,
) {
    let (workers, for_workers) = (apps.worker_service(), guard.clone());
    // The listener limits the number of connections.
    let incoming = incoming
        .map_ok(move |socket| Arc::clone(&apps).intercept(socket, for_workers.clone()).map(Ok))
        .try_buffer_unordered(usize::MAX)
        .try_filter_map(futures::future::ok);
    let known = guard.clone();
    let arriving = RequestLimitLayer::new(
        Memory::default(),
        PeerKind::Client,
        Arc::new(move |headers| known.is_authenticated(headers)),
    );
    let server = Server::builder()
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .layer(arriving)
        .add_service(InterceptedService::new(RemoteWorkersServer::new(workers), guard));
    let serving = server.serve_with_incoming(incoming);
    // Abort the streams of other agents instead of draining them; they are designed to survive that.
    if let Some(Err(error)) = stop.run_until_cancelled(serving).await {
        failure.get_or_init(|| AgentError::Serving(error.to_string()));
        stop.cancel();
    }
}

/// Checks the root key against the data directory, completes a rotation there, and begins it in the blob store.
async fn apply_key(data_dir: Option<&Path>, blobs: Option<&Blobs>, cluster: &[u8]) -> Result<(), StartError> {
    let Some(folder) = data_dir else { return Ok(()) };
    let refused = |error: io::Error| StartError::Key { folder: folder.to_owned(), reason: error.to_string() };
    DataKey::of_file(&folder.join("messages.key")).map_err(refused)?;
    if let Some(blobs) = blobs.filter(|_| encryption::is_enabled() && !cluster.is_empty()) {
        let rewrapped = tokio::time::timeout(REWRAP_TIMEOUT, blobs.add_wrappings(cluster)).await;
        if let Err(error) = rewrapped.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(%error, "cannot rewrap the blob store's keys; will retry");
        }
    }
    Ok(())
}

/// Spawns the tasks that rewrap the blob store's keys and garbage-collect its blobs until the agent stops.
fn maintain_blobs(blobs: Option<&Blobs>, cluster: Client, tasks: &TaskTracker, stop: &CancellationToken) {
    if let Some(blobs) = blobs {
        tasks.spawn(stop.clone().run_until_cancelled_owned(blobs.clone().follow_keys()));
        let (janitor, stop) = (Janitor::new(blobs.clone(), cluster), stop.clone());
        tasks.spawn(async move { stop.run_until_cancelled(janitor.run()).await });
    }
}

fn open_blobs(url: &str) -> Result<Blobs, StartError> {
    Blobs::open(url).map_err(|reason| StartError::Blobs { url: url.to_owned(), reason })
}

/// The token that identifies processes with this data directory to the cluster; without a directory, only this process.
fn token(data_dir: Option<&Path>) -> Result<ClusterSecret, StartError> {
    let new = ClusterSecret::generate();
    let Some(folder) = data_dir else { return Ok(new) };
    let file = folder.join("token");
    match new.write(&file) {
        Ok(()) => Ok(new),
        Err(SecretError::Exists { .. }) => ClusterSecret::read(&file).map_err(StartError::Token),
        Err(error) => Err(StartError::Token(error)),
    }
}

/// The identity of the cluster that this agent belongs to.
fn identity(data_dir: Option<&Path>) -> Result<ClusterIdentity, StartError> {
    let unusable = |source| StartError::DataDir { folder: data_dir.unwrap_or(Path::new("")).to_owned(), source };
    ClusterIdentity::open(data_dir).map_err(unusable)
}

fn listen(
    listener: TcpListener,
    bounds: ConnectionLimits,
    cut: CancellationToken,
) -> io::Result<impl Stream<Item = io::Result<Connection>> + Send + 'static> {
    listener.set_nonblocking(true)?;
    Ok(incoming(tokio::net::TcpListener::from_std(listener)?, bounds, cut))
}
