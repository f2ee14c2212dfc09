//! Starts and kills worker processes, through the keeper (`rekindle-keeper`).
//!
//! Invariant: on an agent with a data directory, each process is [recorded](orphans) from its start to its exit.

pub mod descriptors;
pub mod keeper;
pub mod orphans;
pub mod secrets;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;

pub use rekindle_keeper::messages::Origin;
use rekindle_keeper::messages::{End, Limits, Program, SpawnError};
use rekindle_model::cluster::workers::ProcessLimits;
use rekindle_model::ids::SessionKey;
use tokio::net::unix::pipe;
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio_util::task::TaskTracker;

use self::keeper::{Keeper, Launched, Spawned};
use self::orphans::WorkerRecords;

#[derive(Clone, Debug)]
pub struct Launcher {
    keeper: Keeper,
    records: Option<WorkerRecords>,
}

/// A process to start.
pub struct Request {
    /// The session or app under which the process is recorded.
    pub owner: SessionKey,
    /// Its name in messages.
    pub name: String,
    pub command: Vec<String>,
    pub directory: String,
    pub environment: BTreeMap<String, String>,
    /// Further variables, which together identify it and its descendants.
    pub marks: BTreeMap<String, String>,
    pub limits: ProcessLimits,
    pub origin: Origin,
    /// The socket of the template that is to fork it.
    pub template: Option<OwnedFd>,
}

/// A process that has started. The caller has the other end of its standard input.
pub struct Running {
    pub pid: u32,
    /// The limits that this host cannot enforce, each with the reason.
    pub unlimited: Vec<String>,
    /// Whether a template has forked it.
    pub is_forked: bool,
    pub stdout: pipe::Receiver,
    pub stderr: pipe::Receiver,
    /// Closed without a value if the keeper was killed, and the process with it.
    pub ended: oneshot::Receiver<End>,
}

impl Launcher {
    pub fn new(keeper: Keeper, records: Option<WorkerRecords>) -> Self {
        Launcher { keeper, records }
    }

    /// See [`Keeper::watch_lease`].
    pub fn watch_lease(&self) -> watch::Receiver<Option<u64>> {
        self.keeper.watch_lease()
    }

    /// Creates the handle for a process that has not started yet.
    pub fn handle(&self) -> Handle {
        Handle { keeper: self.keeper.clone(), number: self.keeper.number() }
    }

    /// Starts a process that reads `input`. A task in `tasks` deletes its record after its exit.
    pub async fn start(
        &self,
        handle: &Handle,
        request: Request,
        input: OwnedFd,
        tasks: &TaskTracker,
    ) -> Result<Running, SpawnError> {
        let Request { owner, name, command, directory, environment, marks, limits, origin, template } = request;
        let ProcessLimits { memory_bytes, open_files, cpu_thousandths, processes } = limits;
        let limits =
            Limits { memory_bytes, cpu_thousandths, processes, open_files, usual_open_files: descriptors::raise() };
        let program = Program { name: name.clone(), command, folder: directory, environment, marks, limits, origin };
        self.keeper.start().map_err(|error| SpawnError {
            is_permanent: error.kind() == io::ErrorKind::Unsupported,
            message: error.to_string(),
        })?;
        let launched = self.keeper.launch(handle.number, program, input, template);
        let Launched { stdout, stderr, started, ended } =
            launched.map_err(|error| SpawnError::transient(error.to_string()))?;
        let Spawned { pid, unlimited, is_forked } =
            started.await.map_err(|_| SpawnError::transient("its keeper has exited"))??;
        let register = |pipe| {
            pipe::Receiver::from_owned_fd(pipe).map_err(|error| {
                handle.kill();
                SpawnError::transient(format!("its pipes cannot be used: {error}"))
            })
        };
        let (stdout, stderr) = (register(stdout)?, register(stderr)?);
        let ended = self.record((pid, owner, name), ended, tasks);
        Ok(Running { pid, unlimited, is_forked, stdout, stderr, ended })
    }

    /// Records a process until it has ended, so that a successor of this agent finds it if the agent is killed together with its
    /// keeper.
    fn record(
        &self,
        (pid, owner, name): (u32, SessionKey, String),
        ended: oneshot::Receiver<End>,
        tasks: &TaskTracker,
    ) -> oneshot::Receiver<End> {
        let Some(records) = self.records.clone() else { return ended };
        let (record, (sender, forwarded)) =
            (spawn_blocking(move || records.enter(pid, &owner, &name)), oneshot::channel());
        tasks.spawn(async move {
            // The worker's task may be gone.
            let _ = ended.await.map(move |end| sender.send(end));
            if let Ok(Some(record)) = record.await {
                drop(spawn_blocking(|| record.erase()).await);
            }
        });
        forwarded
    }
}

/// Kills a process, even one that has not started yet. Dropping the handle leaves the process running.
#[derive(Debug)]
pub struct Handle {
    keeper: Keeper,
    /// Unique within this agent.
    number: u64,
}

impl Handle {
    /// Kills the process and its descendants.
    pub fn kill(&self) {
        self.keeper.kill(self.number);
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.keeper.forget(self.number);
    }
}
