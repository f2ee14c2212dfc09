//! Implements `App::serve`, which starts an attached worker, and `Serving`, the handle that reports its health and shuts it down.

use std::fmt;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tokio::runtime::{self, Handle, RuntimeFlavor};
use tokio::sync::{oneshot, watch};

use super::options::ServeOptions;
use super::supervisor::{Started, supervise};
use super::worker::Worker;
use crate::app::App;
use crate::client::Client;
use crate::error::{Error, ErrorKind};

impl App {
    /// Runs the app's sessions on the current Tokio runtime, until [`Serving::shutdown`].
    ///
    /// It returns when an agent has accepted the worker, or with a warning after the client's timeout. From then on the worker
    /// reconnects without limit. It handles no signal, sets no panic hook, and never exits the process.
    ///
    /// ```no_run
    /// # async fn serve(app: rekindle_sdk::App) -> rekindle_sdk::Result {
    /// let serving = app.serve(rekindle_sdk::ServeOptions::default().max_steps(50)).await?;
    /// tokio::signal::ctrl_c().await?;
    /// serving.shutdown().await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// * [`ErrorKind::InvalidApp`] or [`ErrorKind::Usage`] for a mistake in the app or the options.
    /// * [`ErrorKind::Unavailable`] if no node answers, or the embedded cluster does not start.
    /// * The cluster's refusal of the token, the protocol, or a setting that needs an agent's process.
    pub async fn serve(self, options: ServeOptions) -> Result<Serving, Error> {
        Starting::new(self, options)?.ready().await
    }
}

/// A worker in this process, from [`App::serve`]. Clones refer to the same worker.
///
/// Dropping the last one begins a shutdown. In the `main` of a multi-threaded runtime, the drop also waits for its end. Elsewhere it
/// cannot, so call [`shutdown`](Self::shutdown) before the runtime ends.
#[derive(Clone)]
#[must_use = "the worker stops when this is dropped"]
pub struct Serving {
    thread: Arc<WorkerThread>,
    client: Client,
    /// Empty unless the worker is a private run.
    pub(super) run_registration: String,
}

impl Serving {
    /// A client of the same cluster, with the same credentials.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Whether an agent can give this process sessions now, for a readiness probe.
    pub fn is_ready(&self) -> bool {
        self.problem().is_none()
    }

    /// Why the worker is not ready.
    pub fn problem(&self) -> Option<String> {
        self.thread.worker.problem()
    }

    /// Whether code that blocks all threads of the runtime keeps the worker disconnected, for a liveness probe.
    pub fn is_blocked(&self) -> bool {
        self.thread.worker.is_blocked()
    }

    /// Takes no new work, and returns when the cluster has recorded the running steps. A step that outlasts the
    /// [grace period](ServeOptions::grace) is interrupted as by a crash.
    pub async fn shutdown(&self) {
        self.thread.shutdown().await;
    }
}

impl fmt::Debug for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serving").field("problem", &self.problem()).finish_non_exhaustive()
    }
}

/// A worker that may not have registered yet.
pub(crate) struct Starting {
    pub(crate) thread: Arc<WorkerThread>,
    started: oneshot::Receiver<Started>,
}

impl Starting {
    pub(crate) fn new(app: App, options: ServeOptions) -> Result<Self, Error> {
        options.check()?;
        app.check_environment()?;
        let revision = app.revision(options.served_roles())?;
        let runtime = Handle::try_current().map_err(|error| Error::new(ErrorKind::Usage, error))?;
        let worker = Arc::new(Worker::new(app.into_program(), options, runtime));
        let (report, started) = oneshot::channel();
        let (alive, ended) = watch::channel(());
        let supervised = Arc::clone(&worker);
        let handle = thread::Builder::new().name("rekindle-worker".to_owned()).spawn(move || {
            match runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    runtime.block_on(supervise(&supervised, revision, report));
                    // A lookup of a name may still block.
                    runtime.shutdown_background();
                }
                Err(error) => drop(report.send(Err(cannot_start(error)))),
            }
            drop(alive);
        });
        let thread = WorkerThread { worker, ended, handle: Some(handle.map_err(cannot_start)?) };
        Ok(Starting { thread: thread.into(), started })
    }

    pub(crate) async fn ready(self) -> Result<Serving, Error> {
        let registration = self.started.await.map_err(|_| cannot_start("it was stopped"))??;
        // The connections of this client belong to the user's runtime.
        let client = registration.client.clone().build()?;
        Ok(Serving { thread: self.thread, client, run_registration: registration.of_run() })
    }
}

fn cannot_start(cause: impl fmt::Display) -> Error {
    Error::new(ErrorKind::Unavailable, format!("cannot start the worker: {cause}"))
}

pub(crate) struct WorkerThread {
    pub(crate) worker: Arc<Worker>,
    /// Closes when the thread ends.
    ended: watch::Receiver<()>,
    handle: Option<JoinHandle<()>>,
}

impl WorkerThread {
    pub(crate) async fn shutdown(&self) {
        self.worker.stop(self.worker.options.grace);
        let _ = self.ended.clone().changed().await;
    }
}

impl Drop for WorkerThread {
    fn drop(&mut self) {
        self.worker.stop(self.worker.options.grace);
        // In any other case, the steps may need this thread.
        let may_block =
            self.worker.runtime.runtime_flavor() == RuntimeFlavor::MultiThread && tokio::task::try_id().is_none();
        if let Some(handle) = self.handle.take().filter(|_| may_block) {
            let _ = handle.join();
        }
    }
}
