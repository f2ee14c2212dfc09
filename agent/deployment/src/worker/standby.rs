//! Processes that are started before their incarnations. Each loads, and then blocks reading its `start` line.
//!
//! Invariant: nothing is written to a standby, and its standard output is not read, before a launch adopts it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rekindle_deployment_core::Launch;
use rekindle_files::blocking;
use rekindle_net::backoff::Backoff;
use rekindle_processes::launcher::Handle;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::Incarnation;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::sleep;

use super::{Started, WorkerContext, WorkerTask};

/// A standby starts this long after a launch, so that the two do not compete for the CPU. The delay grows each time that it dies.
const INITIAL_START_DELAY: Duration = Duration::from_millis(200);
const MAX_START_DELAY: Duration = Duration::from_secs(60);
/// How much of its standard error is kept, for the warning about its death.
const TAIL_BYTES: usize = 2 << 10;

/// The standbys of one session on this agent, by the incarnation that their environment names.
#[derive(Default)]
pub(crate) struct Standbys(BTreeMap<(RoleId, Incarnation), Standby>);

/// Dropping it kills the process.
pub(crate) struct Standby {
    launch: Launch,
    claim: oneshot::Sender<oneshot::Sender<Loaded>>,
}

/// Dropping it kills the process.
struct Loaded {
    started: Started,
    /// The digest of the code that it has loaded.
    digest: Option<u64>,
    guard: KillOnDrop,
}

struct KillOnDrop(Option<Arc<Handle>>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(process) = &self.0 {
            process.kill();
        }
    }
}

impl Standbys {
    /// Returns the standby for a launch, and starts those for the next `count` incarnations.
    pub(crate) fn take(&mut self, launch: &Launch, count: u16, ctx: &WorkerContext) -> Option<Standby> {
        let (role, current) = (launch.role, launch.incarnation);
        self.0.retain(|key, standby| key.0 != role || (key.1 >= current && standby.runs_the_same(launch)));
        for incarnation in (1..=u64::from(count)).map(|ahead| Incarnation(current.0 + ahead)) {
            let start = || Standby::start(Launch { incarnation, ..launch.clone() }, ctx.clone());
            self.0.entry((role, incarnation)).or_insert_with(start);
        }
        self.0.remove(&(role, current))
    }

    pub(crate) fn retain(&mut self, is_wanted: impl Fn(RoleId) -> bool) {
        self.0.retain(|(role, _), _| is_wanted(*role));
    }
}

impl Standby {
    fn start(launch: Launch, ctx: WorkerContext) -> Self {
        let (claim, claimed) = oneshot::channel();
        ctx.tasks.clone().spawn(keep_loaded(launch.clone(), ctx, claimed));
        Standby { launch, claim }
    }

    fn runs_the_same(&self, other: &Launch) -> bool {
        let Launch { command, environment, folder, process, .. } = &self.launch;
        (command, environment, folder, process) == (&other.command, &other.environment, &other.folder, &other.process)
    }

    /// Hands the standby's process to `task`, unless it is not running or its code has changed since it started.
    pub(super) async fn hand_to(self, task: &WorkerTask) -> Option<Started> {
        let (reply, loaded) = oneshot::channel();
        self.claim.send(reply).ok()?;
        let Loaded { started, digest: loaded, mut guard } = loaded.await.ok()?;
        if loaded != digest(task).await {
            return None;
        }
        task.process.adopt(&*guard.0.take()?);
        Some(started)
    }
}

async fn digest(task: &WorkerTask) -> Option<u64> {
    let (Launch { folder, command, process, .. }, versions) = (task.launch.clone(), task.ctx.versions.clone());
    blocking(move || versions.of(Path::new(&folder), &command, &process.version)).await.ok().flatten()
}

/// Keeps a process running until it is claimed, or its [`Standby`] is dropped.
async fn keep_loaded(launch: Launch, ctx: WorkerContext, mut claimed: oneshot::Receiver<oneshot::Sender<Loaded>>) {
    let mut backoff = Backoff::new(INITIAL_START_DELAY, MAX_START_DELAY);
    loop {
        tokio::select! {
            _ = &mut claimed => return,
            _ = async { tokio::join!(sleep(backoff.next_wait()), ctx.may_start.cancelled()) } => {}
        }
        let (process, budget) = (Arc::new(ctx.launcher.handle()), Arc::new(Semaphore::new(0)));
        let guard = KillOnDrop(Some(Arc::clone(&process)));
        let task = WorkerTask { launch: launch.clone(), ctx: ctx.clone(), process, budget };
        let digest = digest(&task).await;
        let cause = match task.start(true).await {
            Ok((stdin, mut running)) => {
                let mut tail = Vec::new();
                let claim = tokio::select! {
                    biased;
                    () = drain(&mut running.stderr, &mut tail) => None,
                    _ = &mut running.exit.ended => None,
                    claim = &mut claimed => Some(claim),
                };
                match claim {
                    Some(Ok(reply)) => return drop(reply.send(Loaded { started: (stdin, running), digest, guard })),
                    Some(Err(_)) => {
                        drop(guard);
                        return drop(running.exit.ended.await);
                    }
                    None => ctx.logs.redact(&launch.name, &String::from_utf8_lossy(&tail)),
                }
            }
            Err(spawn_error) => spawn_error.message,
        };
        tracing::warn!(session = %ctx.session, role = launch.name, cause, "a standby exited before it was needed");
    }
}

/// Reads standard error, so that a full pipe does not block the load. Never returns.
async fn drain(stderr: &mut pipe::Receiver, tail: &mut Vec<u8>) {
    while let Ok(1..) = stderr.read_buf(tail).await {
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        tail.reserve(TAIL_BYTES);
    }
    std::future::pending::<()>().await;
}
