//! The I/O around the core: connects the engine of `rekindle-agent-core` to worker processes and to the leader.
//!
//! Invariant: an engine belongs to one lease. When the lease ends, its workers are killed and it is dropped with all its state.

mod actor;
mod attached;
mod backlog;
mod blobs;
mod code;
mod delegated;
mod link;
pub(crate) mod logs;
mod remote;
mod trials;
mod workers;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rekindle_blobs::Blobs;
use rekindle_model::cluster::leases::Host;
use rekindle_net::attachment::{ATTACH_TIMEOUT, Close, Code, FIRST_BYTE};
use rekindle_net::secret::{Credential, Guard};
use rekindle_net::server::incoming::ConnectionInfo;
use rekindle_net::transport::{ByteStream, Dialer, PrefixedStream};
use rekindle_processes::launcher::Launcher;
use rekindle_processes::log::LogSink;
use rekindle_wire::limits::Limits;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::Channel;
use tonic::transport::server::Connected;

use self::actor::Actor;
use self::attached::Roster;
use self::backlog::Backlog;
pub use self::backlog::ServiceSteps;
use self::blobs::store::Store;
use self::code::CodeStore;
use self::delegated::Grants;
pub(crate) use self::delegated::WorkerService;
pub use self::workers::probe::Probe;
pub(crate) use self::workers::process::{TAIL_LINES, describe_end, with_tail};
pub(crate) use self::workers::resources::Inventory;

/// A process in uninterruptible sleep is not waited for any longer than this.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The agent's services and settings that the workers of applications use.
struct Environment {
    launcher: Launcher,
    log: LogSink,
    limits: Limits,
    code: Arc<CodeStore>,
    inventory: Inventory,
    /// For connections to other agents.
    dialer: Dialer,
    grants: Grants,
    /// The number of replicas of roles that were outvoted.
    disagreements: AtomicU64,
    backlog: Backlog,
}

/// The connection to the leader that granted the lease.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) channel: Channel,
    pub(crate) credential: Credential,
}

pub(crate) struct Apps {
    environment: Arc<Environment>,
    store: Option<Arc<Store>>,
    probe: Option<Arc<dyn Probe>>,
    lease: Mutex<Option<Lease>>,
    draining: watch::Sender<bool>,
    /// The agent drains for its own exit, whatever the leader directs.
    is_exiting: AtomicBool,
    occupancy: watch::Sender<actor::Occupancy>,
}

impl std::fmt::Debug for Apps {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Apps").finish_non_exhaustive()
    }
}

struct Lease {
    route: watch::Sender<Route>,
    roster: Arc<Roster>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Apps {
    pub(crate) fn new(
        launcher: Launcher,
        log: LogSink,
        limits: Limits,
        data_dir: Option<&Path>,
        inventory: Inventory,
        dialer: Dialer,
    ) -> Self {
        let code =
            CodeStore::new(data_dir.map(|directory| directory.join("code")), Arc::clone(&log), launcher.watch_lease());
        let (grants, disagreements, backlog) = Default::default();
        let environment =
            Environment { launcher, log, limits, code, inventory, dialer, grants, disagreements, backlog };
        let (draining, occupancy) = (watch::Sender::default(), watch::Sender::default());
        Apps {
            environment: Arc::new(environment),
            store: None,
            probe: None,
            lease: Mutex::default(),
            draining,
            is_exiting: AtomicBool::new(false),
            occupancy,
        }
    }

    pub(crate) fn with_blobs(self, blobs: Option<Blobs>) -> Self {
        if let Some(blobs) = &blobs {
            self.environment.code.blobs.get_or_init(|| blobs.clone());
        }
        Apps { store: blobs.map(|blobs| Arc::new(Store::new(blobs))), ..self }
    }

    pub(crate) fn with_probe(self, probe: Option<Arc<dyn Probe>>) -> Self {
        Apps { probe, ..self }
    }

    pub(crate) fn worker_service(&self) -> WorkerService {
        WorkerService { environment: Arc::clone(&self.environment) }
    }

    fn lease(&self) -> MutexGuard<'_, Option<Lease>> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Called when a leader has granted or confirmed the lease.
    pub(crate) fn attach(&self, host: Host, route: Route) {
        let mut lease = self.lease();
        if let Some(lease) = &*lease {
            lease.route.send_replace(route);
            return;
        }
        let (route, routes) = watch::channel(route);
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let roster = Roster::new(host.agent.clone(), self.environment.launcher.watch_lease());
        let (mut actor, inputs) = Actor::new(
            &host,
            &roster,
            Arc::clone(&self.environment),
            self.store.clone(),
            tasks.clone(),
            self.occupancy.clone(),
        );
        actor.probe.clone_from(&self.probe);
        tasks.spawn(stop.clone().run_until_cancelled_owned(actor.run(self.draining.subscribe())));
        if let Some(store) = self.store.clone() {
            tasks.spawn(stop.clone().run_until_cancelled_owned(link::values(store, routes.clone())));
        }
        let (environment, store) = (Arc::clone(&self.environment), self.store.clone());
        let workplace =
            trials::Workplace { host, roster: Arc::clone(&roster), environment, store, tasks: tasks.clone() };
        tasks.spawn(stop.clone().run_until_cancelled_owned(link::sessions(workplace, routes, inputs)));
        *lease = Some(Lease { route, roster, stop, tasks });
    }

    /// Takes over a new connection if it is an attached worker's. Returns any other, unless it is silent or lacks a certificate.
    pub(crate) async fn intercept<IO>(self: Arc<Self>, mut socket: IO, guard: Guard) -> Option<PrefixedStream<IO>>
    where
        IO: ByteStream + Connected<ConnectInfo = ConnectionInfo> + 'static,
    {
        let first = tokio::time::timeout(ATTACH_TIMEOUT, socket.read_u8()).await.ok()?.ok()?;
        let info = socket.connect_info();
        let socket = PrefixedStream::new(vec![first].into(), socket);
        if first != FIRST_BYTE {
            return (!info.is_uncertified).then_some(socket);
        }
        if let Some(Lease { roster, stop, tasks, .. }) = &*self.lease() {
            tasks.spawn(stop.clone().run_until_cancelled_owned(attached::serve(
                socket,
                info,
                Arc::clone(roster),
                guard,
            )));
            return None;
        }
        Close::new(Code::Unavailable, "cannot attach, because the agent has no lease").send(socket).await;
        None
    }

    /// Kills every worker and waits until they are gone.
    pub(crate) async fn clear(&self) {
        let Some(Lease { stop, tasks, .. }) = self.lease().take() else { return };
        stop.cancel();
        tasks.close();
        if tokio::time::timeout(EXIT_TIMEOUT, tasks.wait()).await.is_err() {
            tracing::error!("a killed application worker has not exited");
        }
        self.environment.backlog.steps().clear();
        self.occupancy.send_replace(<_>::default());
    }

    pub(crate) fn set_draining(&self, draining: bool) {
        self.draining.send_if_modified(|known| {
            let draining = draining || self.is_exiting.load(Ordering::SeqCst);
            std::mem::replace(known, draining) != draining
        });
    }

    /// Drains the agent until it exits.
    pub(crate) fn begin_exit(&self) {
        self.is_exiting.store(true, Ordering::SeqCst);
        self.set_draining(true);
    }

    pub(crate) fn is_exiting(&self) -> bool {
        self.is_exiting.load(Ordering::SeqCst)
    }

    pub(crate) fn disagreements(&self) -> u64 {
        self.environment.disagreements.load(Ordering::Relaxed)
    }

    pub(crate) fn service_steps(&self) -> ServiceSteps {
        self.environment.backlog.steps().clone()
    }

    pub(crate) fn session_count(&self) -> usize {
        self.occupancy.borrow().sessions
    }

    pub(crate) async fn workers_gone(&self) {
        drop(self.occupancy.subscribe().wait_for(|occupancy| !occupancy.has_workers).await);
    }

    /// Returns when no session is left here.
    pub(crate) async fn drained(&self) {
        drop(self.occupancy.subscribe().wait_for(|occupancy| occupancy.sessions == 0).await);
    }
}
