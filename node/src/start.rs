//! Starts a node: opens its storage, starts Raft, and connects the services to both.

mod running;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use futures::Stream;
use futures::future::BoxFuture;
use rekindle_model::limits::BLOB_BYTES;
use rekindle_net::log_throttle::LogThrottle;
use rekindle_net::secret::{ClusterSecret, Guard};
use rekindle_net::server::incoming::incoming;
use rekindle_proto::v1::agents_server::AgentsServer;
use rekindle_proto::v1::app_hosts_server::AppHostsServer;
use rekindle_proto::v1::applications_server::ApplicationsServer;
use rekindle_proto::v1::cluster_server::ClusterServer;
use rekindle_proto::v1::identity_server::IdentityServer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::Connected;
use tonic::{Request, Status};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

pub use self::running::RunningNode;
use crate::access::authorization::Admission;
use crate::access::replies::Reviewed;
use crate::admission::blocking_pool::{BlockingPool, WorkLimiter};
use crate::admission::rate_limit::RateLimiter;
use crate::config::{Environment, NodeConfig};
use crate::error::{Refusal, StartError};
use crate::leader::handle::ClusterHandle;
use crate::leader::scheduler::Scheduler;
use crate::leases::Leases;
use crate::leases::leader::Leader;
use crate::membership::clock_sync::ClockSync;
use crate::membership::discovery::Discovery;
use crate::membership::feature_level::Levels;
use crate::membership::leader_transfer::LeaderTransfer;
use crate::membership::members::{ExpectedNodes, Members};
use crate::membership::participation::{Gate, Participation};
use crate::membership::peer_info::PeerInfoClient;
use crate::membership::round_trips::RoundTrips;
use crate::membership::{bootstrap, join, peers};
use crate::net::connector::Connector;
use crate::raft::consensus::engine::{self, Engine};
use crate::raft::consensus::{Consensus, Leadership};
use crate::runtime::simulation::is_simulated;
use crate::runtime::threads::Threads;
use crate::runtime::{exit, memory};
use crate::services::agent_stream::AgentStreams;
use crate::services::applications::AppsService;
use crate::services::cluster::agents::AgentsService;
use crate::services::cluster::identity::IdentityService;
use crate::services::cluster::observer::{Observed, Observer};
use crate::services::cluster::{ClusterService, identity as introductions, keys, replication};
use crate::services::relay::Relay;
use crate::services::server::{ServerSecurity, serve};
use crate::services::{MESSAGE_LIMIT, reflection};
use crate::state::capacity::{Capacity, snapshot_space};
use crate::state::hub::Hub;
use crate::state::metrics::MeasuredDisk;
use crate::state::replica::Replica;
use crate::storage::free_space::{self, DirectorySpace, FreeSpace, Limits, Space};
use crate::storage::reserve::Reserve;
use crate::storage::writer::{Writer, WriterMode};
use crate::storage::{Disk, data_dir, rocks};

/// Health checks need no authentication, so their size is limited.
const MAX_HEALTH_REQUEST_BYTES: usize = 1 << 10;

/// Starts a node on a bound listener. Must be called in a tokio runtime.
///
/// A cluster is bootstrapped when all its nodes run for the first time. Every later start resumes from the data
/// directory, however the node stopped. A node with an empty directory in an existing cluster
/// [fails](RunningNode::failed).
pub fn start(
    config: NodeConfig,
    listener: std::net::TcpListener,
) -> BoxFuture<'static, Result<RunningNode, StartError>> {
    // Without the box, each crate that awaits this would compile the whole node.
    Box::pin(listen(config, listener))
}

async fn listen(config: NodeConfig, listener: std::net::TcpListener) -> Result<RunningNode, StartError> {
    let address = listener.local_addr().map_err(StartError::Listen)?;
    listener.set_nonblocking(true).map_err(StartError::Listen)?;
    // An embedded node has no heartbeats to protect from its clients, and saves the handoffs between two runtimes.
    let threads = if config.embedded_workers {
        Threads::on_current_runtime()
    } else {
        Threads::own().map_err(StartError::Threads)?
    };
    let listener = {
        // Register the listener with Raft's threads, so that it and the nodes' connections are polled however busy the
        // caller's runtime is.
        let _context = threads.handle().enter();
        tokio::net::TcpListener::from_std(listener).map_err(StartError::Listen)?
    };
    // Connections close when their threads end, so no cancellation is needed.
    let incoming = incoming(listener, config.connections, CancellationToken::new());
    let environment = Environment { connector: Arc::new(config.transport.clone()), ..Environment::default() };
    Box::pin(start_on(threads, config, environment, address, incoming)).await
}

/// Starts a node with the caller's clock, disk and network.
///
/// `incoming` yields the connections to the node, and `address` is where it listens.
pub async fn start_with<IO, E>(
    config: NodeConfig,
    environment: Environment,
    address: SocketAddr,
    incoming: impl Stream<Item = Result<IO, E>> + Send + 'static,
) -> Result<RunningNode, StartError>
where
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    E: Into<Box<dyn std::error::Error + Send + Sync>> + Send + 'static,
{
    let threads = match environment.writer {
        WriterMode::Thread => Threads::own().map_err(StartError::Threads)?,
        WriterMode::Task => Threads::on_current_runtime(),
    };
    Box::pin(start_on(threads, config, environment, address, incoming)).await
}

async fn start_on<IO, E>(
    threads: Threads,
    config: NodeConfig,
    environment: Environment,
    address: SocketAddr,
    incoming: impl Stream<Item = Result<IO, E>> + Send + 'static,
) -> Result<RunningNode, StartError>
where
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    E: Into<Box<dyn std::error::Error + Send + Sync>> + Send + 'static,
{
    check(&config)?;
    let Storage { disk, free_space, limits, reserve, capacity, was_plain } = open_storage(&config, &environment)?;
    let folder = environment.disk.is_none().then(|| config.data_dir.clone());
    let (space_tx, space) = watch::channel(Space::Enough);
    let recovery = |reason: String| StartError::Recovery { id: config.id, reason };
    let stop = CancellationToken::new();
    let hub = Arc::new(Hub::default());
    let replica = Arc::new(Replica::new(Arc::clone(&hub), Arc::clone(&environment.clock)));
    let disk: Arc<dyn Disk> = Arc::new(MeasuredDisk { disk, metrics: replica.metrics().clone() });
    let (writer, thread) =
        Writer::start(Arc::clone(&disk), environment.writer, space).map_err(|error| recovery(error.to_string()))?;
    let connector = Arc::clone(&environment.connector);
    let guard = Guard::new(config.secret.clone());
    let (store, queue, machine) = (Arc::clone(&disk), writer.clone(), Arc::clone(&replica));
    let engine =
        engine::start(config.clone(), environment, store, queue, machine, guard, (Handle::current(), stop.clone()));
    let engine = threads.run(Box::pin(engine)).await.map_err(|error| recovery(error.to_string()))?;
    let engine = engine.map_err(|error| {
        unsupported_level(&config, &replica).map_or_else(|| recovery(error.to_string()), StartError::Refused)
    })?;
    let consensus = &engine.consensus;
    if let Err(refusal) = peers::check(&config, consensus, disk.as_ref(), &writer).await {
        engine.stop().await;
        return Err(refusal);
    }
    let started_with = config.peers.clone();
    let started_empty = !consensus.has_history();
    let participation = Participation::open(disk.as_ref(), writer, started_with, !started_empty);
    let participation = Arc::new(participation.map_err(|error| recovery(error.to_string()))?);
    drop(disk);
    let tasks = TaskTracker::new();
    if let Some(free_space) = free_space {
        let capacity = capacity.clone();
        let replica = Arc::clone(&replica);
        let note_free = move |bytes| {
            capacity.set_free_bytes(bytes);
            let machine = replica.machine();
            let lacks_disk = capacity.lacks_disk(&machine);
            replica
                .notifications()
                .lacks_disk
                .send_if_modified(|known| std::mem::replace(known, lacks_disk) != lacks_disk);
            snapshot_space(machine.index().bytes())
        };
        let watching = free_space::watch(free_space, limits, reserve, Arc::new(space_tx), note_free);
        tasks.spawn(stop.clone().run_until_cancelled_owned(watching));
    }
    let run = |task: BoxFuture<'static, ()>| drop(tasks.spawn(stop.clone().run_until_cancelled_owned(task)));
    let round_trips =
        RoundTrips { consensus: consensus.clone(), timings: config.timings, connector: Arc::clone(&connector) };
    run(Box::pin(round_trips.run()));
    run(Box::pin(config.transport.clone().follow_files()));
    run(Box::pin(ClusterSecret::follow_file(config.secret.clone())));
    run(Box::pin(replica.metrics().clone().follow(consensus.leadership())));
    let gate = Gate::of(&participation);
    let (members, refused) = start_membership(&config, consensus, (participation, &replica), &connector, run);
    let leader_transfer = members.leader_transfer.clone();
    let relay = Relay::new(consensus.leadership(), connector, config.timings.connect_timeout());
    let leases = Arc::new(Leases::new(config.lease_ttl));
    let guard = Guard::new(config.secret.clone());
    let rate_limiter = RateLimiter::new(config.token_rate);
    let admission =
        Arc::new(Admission { guard, consensus: consensus.clone(), replica: Arc::clone(&replica), rate_limiter });
    let observed = Arc::new(Observed::new(consensus.clone(), replica, leases, capacity, &config.data_dir));
    if was_plain {
        run(Box::pin(keys::warn_if_upgrading(Arc::clone(&observed))));
    }
    let clients = services(&engine, &members, (hub, &observed, started_empty), &admission, &relay, &tasks, &stop);
    drop(members);
    let security = ServerSecurity { transport: config.transport.clone(), admission };
    let servers = serve(&threads, (incoming, security), for_nodes(&engine, gate), clients, &tasks, &stop);
    tracing::info!(id = %config.id, %address, cluster = config.cluster, "node is running");
    Ok(RunningNode {
        id: config.id,
        address,
        stop,
        engine,
        folder,
        refused,
        leader_transfer,
        observed,
        servers,
        tasks,
        writer: thread,
        threads,
    })
}

/// The refusal if applying stopped at an unsupported feature level. That happens during startup, or shortly after if
/// the node had not yet recorded the entry as committed.
fn unsupported_level(config: &NodeConfig, replica: &Replica) -> Option<Refusal> {
    replica.stopped_at().map(|level| Refusal::LevelInLog { id: config.id, highest: config.highest_level, level })
}

/// Starts the membership tasks. The receiver yields the reason if this node may not take part in the cluster.
fn start_membership(
    config: &NodeConfig,
    consensus: &Consensus,
    (participation, replica): (Arc<Participation>, &Arc<Replica>),
    connector: &Arc<dyn Connector>,
    run: impl Fn(BoxFuture<'static, ()>),
) -> (Arc<Members>, mpsc::Receiver<Refusal>) {
    let peer_client = PeerInfoClient::new(config, Arc::clone(connector));
    let leader_transfer =
        LeaderTransfer { config: config.clone(), peer_client: peer_client.clone(), consensus: consensus.clone() };
    run(Box::pin(leader_transfer.clone().when_unfit()));
    run(Box::pin(leader_transfer.clone().when_stuck()));
    let clock_sync =
        ClockSync { peer_client: peer_client.clone(), consensus: consensus.clone(), replica: Arc::clone(replica) };
    run(Box::pin(clock_sync.run()));
    let discovery = Discovery {
        config: config.clone(),
        peer_client: peer_client.clone(),
        consensus: consensus.clone(),
        participation: Arc::clone(&participation),
        replica: Arc::clone(replica),
    };
    let (refuse, refused) = mpsc::channel(1);
    run(Box::pin(run_membership(discovery, Arc::clone(connector), refuse)));
    let members = Arc::new(Members {
        config: config.clone(),
        peer_client,
        consensus: consensus.clone(),
        replica: Arc::clone(replica),
        participation,
        leader_transfer,
        turn: Mutex::new(ExpectedNodes::default()),
    });
    run(Box::pin(Arc::clone(&members).run()));
    (members, refused)
}

/// Bootstraps or joins the cluster, and sends a refusal if this node is not, or no longer, a member.
async fn run_membership(discovery: Discovery, connector: Arc<dyn Connector>, refuse: mpsc::Sender<Refusal>) {
    let Discovery { config, peer_client, consensus, participation, .. } = &discovery;
    let settled = if config.join.is_empty() {
        bootstrap::settle(config.clone(), connector, Arc::clone(participation), consensus.clone()).await
    } else {
        join::settle(config, peer_client, participation, consensus).await
    };
    let refusal = match settled {
        Ok(()) => discovery.run().await,
        Err(refusal) => refusal,
    };
    // During shutdown the receiver is gone.
    let _ = refuse.send(refusal).await;
}

/// A node's storage.
struct Storage {
    disk: Arc<dyn Disk>,
    /// `None` means unlimited space.
    free_space: Option<Arc<dyn FreeSpace>>,
    limits: Limits,
    reserve: Option<Arc<Reserve>>,
    capacity: Capacity,
    /// Whether this start has encrypted it.
    was_plain: bool,
}

fn open_storage(config: &NodeConfig, environment: &Environment) -> Result<Storage, StartError> {
    if let Some(disk) = &environment.disk {
        let limits = Limits::of(u64::MAX, config.keep_free);
        return Ok(Storage {
            disk: Arc::clone(disk),
            free_space: environment.free_space.clone(),
            limits,
            reserve: None,
            capacity: Capacity::new(config.history_budget, 0, limits.low),
            was_plain: false,
        });
    }
    let folder = &config.data_dir;
    let io = |source| StartError::DataDir { path: folder.clone(), source };
    data_dir::claim(folder).map_err(io)?;
    let free_space = environment.free_space.clone().unwrap_or_else(|| Arc::new(DirectorySpace(folder.clone())));
    let volume = free_space.look().map_err(io)?;
    let limits = Limits::of(volume.total, config.keep_free);
    let reserve = Reserve::open(folder, limits.reserve).map_err(io)?;
    if volume.free < limits.critical {
        reserve.release().map_err(io)?;
    }
    let was_plain = data_dir::encrypt(folder, &config.cluster, config.id, limits)?;
    let disk = data_dir::open(folder, &config.cluster, config.id, limits)?;
    // From here on this node holds the directory's lock.
    if let Some(words) = reserve.take_exit_reason().map_err(io)? {
        tracing::warn!(id = %config.id, words, "the previous run of this node exited unexpectedly");
    }
    exit::set_exit_reason_file(reserve.handle().map_err(io)?);
    let capacity = Capacity::new(config.history_budget, volume.total, limits.low);
    Ok(Storage { disk, free_space: Some(free_space), limits, reserve: Some(Arc::new(reserve)), capacity, was_plain })
}

/// The Raft service, which `gate` closes until this node belongs to a cluster.
fn for_nodes(engine: &Engine, gate: Gate) -> Routes {
    Routes::new(InterceptedService::new(engine.service.clone(), gate))
}

/// Builds the client-facing services and spawns their tasks.
fn services(
    engine: &Engine,
    members: &Arc<Members>,
    (hub, observed, started_empty): (Arc<Hub>, &Arc<Observed>, bool),
    admission: &Arc<Admission>,
    relay: &Relay,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Routes {
    let Members { config, consensus, peer_client, .. } = &**members;
    let (participation, replica) = (Arc::clone(&members.participation), Arc::clone(&members.replica));
    let leases = Arc::clone(&observed.leases);
    let levels = Arc::new(Levels::new(config, peer_client.clone(), consensus.clone(), Arc::clone(&replica)));
    let leader = Leader {
        consensus: consensus.clone(),
        replica: Arc::clone(&replica),
        leases: Arc::clone(&leases),
        levels: Arc::clone(&levels),
        isolated_after: config.timings.election_max,
        hub: Arc::clone(&hub),
        started_empty,
    };
    tasks.spawn(stop.clone().run_until_cancelled_owned(leader.run()));
    let (health, health_service) = tonic_health::server::health_reporter();
    tasks.spawn(stop.clone().run_until_cancelled_owned(report_health(consensus.clone(), health)));
    let limiter = WorkLimiter::new();
    let handle = ClusterHandle {
        cluster: config.cluster.clone(),
        consensus: consensus.clone(),
        replica: Arc::clone(&replica),
        networks: BlockingPool::new(&limiter),
        changes: Arc::default(),
        limiter,
        leases: Arc::clone(&leases),
        members: Arc::clone(members),
        capacity: observed.capacity.clone(),
        embedded_workers: config.embedded_workers,
        archive_after: config.archive_after,
        offload_after: config.offload_after,
        public_url: config.public_url.clone(),
        stop: stop.clone(),
    };
    let cluster = ClusterService {
        handle,
        started: Instant::now(),
        saving: WorkLimiter::new(),
        hub: Arc::clone(&hub),
        levels: Arc::clone(&levels),
        admission: admission.clone(),
        observer: Observer::of(observed),
    };
    let (admission, guard) = (admission.clone(), admission.guard.clone());
    let gate = Gate::of(&participation);
    let introductions = IdentityServer::new(IdentityService {
        cluster: config.cluster.clone(),
        peers: config.peers.clone(),
        participation: Arc::clone(&participation),
        consensus: consensus.clone(),
        replica: Arc::clone(&replica),
        highest_level: config.highest_level,
    });
    let agents = AgentsService {
        consensus: consensus.clone(),
        replica,
        hub,
        leases,
        levels,
        observed: Arc::clone(observed),
        log_throttle: LogThrottle::default(),
        tasks: tasks.clone(),
        stop: stop.clone(),
        participation,
    };
    if !is_simulated() {
        spawn_monitors(observed, peer_client, tasks, stop);
    }
    let routes = reflection::add(Routes::new(health_service.max_decoding_message_size(MAX_HEALTH_REQUEST_BYTES)));
    add_applications(routes, &cluster, relay, tasks)
        .add_service(InterceptedService::new(
            introductions.max_decoding_message_size(introductions::MESSAGE_LIMIT),
            guard.clone(),
        ))
        // For nodes whose connections lack the marker setting.
        .add_service(InterceptedService::new(engine.service.clone(), gate))
        .add_service(InterceptedService::new(
            relay.around(Reviewed(ClusterServer::new(cluster).max_decoding_message_size(MESSAGE_LIMIT))),
            move |request: Request<()>| admission.screen(request).map_err(Status::from),
        ))
        .add_service(InterceptedService::new(
            relay.around(AgentsServer::new(agents).max_decoding_message_size(MESSAGE_LIMIT)),
            guard,
        ))
}

/// Starts the tasks that follow the process's memory and the other nodes.
fn spawn_monitors(node: &Arc<Observed>, peer_client: &PeerInfoClient, tasks: &TaskTracker, stop: &CancellationToken) {
    let run = |task: BoxFuture<'static, ()>| drop(tasks.spawn(stop.clone().run_until_cancelled_owned(task)));
    let consensus = node.consensus.clone();
    let applied = node.replica.applied();
    let capacity = node.capacity.clone();
    run(Box::pin(memory::trim_at_rest(move || (*applied.borrow(), consensus.progress().snapshot))));
    run(Box::pin(memory::follow_limit(move |bytes| {
        capacity.set_memory_bytes(bytes);
        rocks::set_memory_bytes(bytes);
    })));
    run(Box::pin(keys::follow_peers(Arc::clone(node), peer_client.clone())));
    run(Box::pin(replication::watch(Arc::clone(node))));
}

/// The services of applications, with the leader's scheduler behind them.
fn add_applications(routes: Routes, service: &ClusterService, relay: &Relay, tasks: &TaskTracker) -> Routes {
    let cluster = &service.handle;
    let admission = Arc::clone(&service.admission);
    let ClusterHandle { consensus, replica, stop, .. } = cluster.clone();
    let scheduler = Scheduler::new(cluster.clone());
    tasks.spawn(stop.clone().run_until_cancelled_owned(scheduler.run()));
    let cluster = Arc::new(cluster.clone());
    let hosts = AppHostsServer::new(AgentStreams {
        consensus,
        replica,
        tasks: tasks.clone(),
        stop,
        cluster: Arc::clone(&cluster),
    });
    let apps = ApplicationsServer::new(AppsService {
        cluster,
        admission: Arc::clone(&admission),
        cancellations: Arc::default(),
    });
    routes.add_service(InterceptedService::new(relay.around(hosts), admission.guard.clone())).add_service(
        InterceptedService::new(
            relay.around(Reviewed(apps.max_decoding_message_size(BLOB_BYTES + MESSAGE_LIMIT))),
            move |request: Request<()>| admission.screen(request).map_err(Status::from),
        ),
    )
}

fn check(config: &NodeConfig) -> Result<(), StartError> {
    let wrong = |message: String| Err(StartError::Config(message));
    if !config.peers.contains_key(&config.id) {
        return wrong(format!("node {} is not among the peers", config.id));
    }
    data_dir::check_cluster(&config.cluster)?;
    if config.lease_ttl.is_zero() {
        return wrong("the lease TTL must be above zero".to_owned());
    }
    Ok(())
}

/// Reports this node as serving while it knows a leader, since only then can it answer or redirect a request.
async fn report_health(consensus: Consensus, health: HealthReporter) {
    let mut leadership = consensus.leadership();
    loop {
        let knows = *leadership.borrow_and_update() != Leadership::Unknown;
        let status = if knows { ServingStatus::Serving } else { ServingStatus::NotServing };
        health.set_service_status("", status).await;
        if leadership.changed().await.is_err() {
            return;
        }
    }
}
