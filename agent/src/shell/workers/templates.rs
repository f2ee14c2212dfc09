//! The templates of a revision: Python processes that have imported the SDK, and from which the keeper forks its workers.
//!
//! A template is an ordinary process of the keeper. It only saves time: without one, a worker starts cold.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rekindle_keeper::messages::{End, Origin};
use rekindle_launch::python::Variables;
use rekindle_model::cluster::workers::ProcessLimits;
use rekindle_processes::launcher::{Handle, Request, Running};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::mask::Mask;
use super::process::{SOCKET_VARIABLE, socket_pair};
use crate::shell::Environment;
use crate::shell::code::ROLE_VARIABLE;
use crate::shell::logs::output;

/// The variables that a worker gets when it is forked.
const OWN_VARIABLES: [&str; 2] = [SOCKET_VARIABLE, ROLE_VARIABLE];
/// Marks a template. Its value is padded, because a forked worker writes its own variables in that place.
const PLACEHOLDER_VARIABLE: &str = "REKINDLE_TEMPLATE";
const PLACEHOLDER_BYTES: usize = 512;
/// Names the libraries that a template imports.
const PRELOAD_VARIABLE: &str = "REKINDLE_PRELOAD";
/// Replaces `worker` in `python -m rekindle worker`, and is as long.
const COMMAND_WORD: (usize, &str) = (3, "zygote");
/// How long the first workers wait for their template. Starting cold would take as long, and more CPU time.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The least time between the starts of a template and of its replacement.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// A template ends when two checks in a row find no worker.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const MAX_REASON_BYTES: u64 = 4 << 10;

#[derive(Clone)]
enum State {
    Loading,
    /// It takes requests on this socket.
    Ready(Arc<OwnedFd>),
    /// It cannot fork, and neither could another one.
    Refused,
    Failed,
    /// It has ended for lack of workers.
    Idle,
}

/// Keyed by command and environment. Dropping them kills their processes.
#[derive(Default)]
pub(crate) struct Templates(Mutex<BTreeMap<(Vec<String>, Variables), Slot>>);

struct Slot {
    template: Template,
    started: Instant,
    _stop: DropGuard,
}

/// A worker's use of a template, which keeps the template running.
#[derive(Clone)]
pub(super) struct Template {
    state: watch::Receiver<State>,
    stop: CancellationToken,
    /// Until when workers wait for it. They do not wait for the replacement of one that has failed.
    awaited_until: Instant,
}

impl Templates {
    /// The template for a worker, which is started if necessary.
    pub(super) fn of(
        &self,
        worker: &Request,
        mask: &Arc<Mask>,
        environment: &Arc<Environment>,
        tasks: &TaskTracker,
    ) -> Template {
        let mut variables = worker.environment.clone();
        variables.retain(|name, _| !OWN_VARIABLES.contains(&name.as_str()));
        let key = (worker.command.clone(), variables);
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let patience = match slots.get(&key).map(|slot| (slot, slot.template.state.borrow().clone())) {
            None | Some((_, State::Idle)) => LOAD_TIMEOUT,
            Some((slot, State::Failed)) if slot.started.elapsed() >= RESTART_INTERVAL => Duration::ZERO,
            Some((slot, _)) => return slot.template.clone(),
        };
        let ((sender, state), stop, started) =
            (watch::channel(State::Loading), CancellationToken::new(), Instant::now());
        let task = TemplateTask {
            state: sender,
            stop: stop.clone(),
            mask: Arc::clone(mask),
            environment: Arc::clone(environment),
            tasks: tasks.clone(),
        };
        tasks.spawn(task.run(template_request(worker, key.1.clone())));
        let template = Template { state, stop: stop.clone(), awaited_until: started + patience };
        slots.insert(key, Slot { template: template.clone(), started, _stop: stop.drop_guard() });
        template
    }
}

impl Template {
    /// Changes a worker's request so that the worker is forked, if the template is ready in time.
    pub(super) async fn offer(&mut self, worker: &mut Request) {
        let loaded = self.state.wait_for(|state| !matches!(state, State::Loading));
        drop(timeout(self.awaited_until.saturating_duration_since(Instant::now()), loaded).await);
        let State::Ready(socket) = self.state.borrow().clone() else { return };
        let Ok(socket) = socket.try_clone() else { return };
        let own = worker.environment.iter().filter(|(name, _)| OWN_VARIABLES.contains(&name.as_str()));
        worker.origin = Origin::Forked(own.map(|(name, value)| (name.clone(), value.clone())).collect());
        worker.template = Some(socket);
    }

    /// Kills a template that has failed to fork.
    pub(super) fn discard(&self) {
        self.stop.cancel();
    }
}

fn template_request(worker: &Request, environment: Variables) -> Request {
    let mut command = worker.command.clone();
    COMMAND_WORD.1.clone_into(&mut command[COMMAND_WORD.0]);
    let mark = format!("{:.<PLACEHOLDER_BYTES$x}", rand::random::<u128>());
    Request {
        owner: worker.owner.clone(),
        name: worker.name.clone(),
        command,
        directory: worker.directory.clone(),
        environment,
        marks: [(PLACEHOLDER_VARIABLE.to_owned(), mark)].into(),
        limits: ProcessLimits::default(),
        origin: Origin::Template,
        template: None,
    }
}

/// The task that starts one template and supervises it until it exits.
struct TemplateTask {
    state: watch::Sender<State>,
    stop: CancellationToken,
    mask: Arc<Mask>,
    environment: Arc<Environment>,
    tasks: TaskTracker,
}

impl TemplateTask {
    async fn run(self, request: Request) {
        let (app, handle) = (request.name.clone(), self.environment.launcher.handle());
        let preloads = request.environment.contains_key(PRELOAD_VARIABLE);
        let Some((socket, Running { stdout, stderr, mut ended, .. })) = self.start(&handle, request).await else {
            self.state.send_replace(State::Failed);
            return;
        };
        let supervision = async {
            let (last, has_ended) = tokio::select! {
                last = self.serve(socket, &app, preloads) => (last, false),
                () = self.stop.cancelled() => (State::Failed, false),
                end = &mut ended => {
                    // Another template would fail in the same way before it is ready, unless a signal has ended this one.
                    let is_loading = matches!(*self.state.borrow(), State::Loading);
                    let is_broken = is_loading && matches!(end, Ok(End::Status(_)));
                    (if is_broken { State::Refused } else { State::Failed }, true)
                }
            };
            self.state.send_replace(last);
            if !has_ended {
                handle.kill();
                drop(ended.await);
            }
        };
        let log = |pipe| output::copy(pipe, (&app, 0), &self.environment, &self.mask, |_| true);
        let logs = async {
            tokio::join!(log(stdout), log(stderr));
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = logs => {}
            () = supervision => {}
        }
    }

    /// A cold worker reports why its command does not start.
    async fn start(&self, handle: &Handle, request: Request) -> Option<(UnixStream, Running)> {
        let (socket, input) = socket_pair().ok()?;
        Some((socket, self.environment.launcher.start(handle, request, input, &self.tasks).await.ok()?))
    }

    /// Publishes the template once it is ready. Returns its last state, unless it exits by itself.
    async fn serve(&self, mut socket: UnixStream, app: &str, preloads: bool) -> State {
        let mut line = String::new();
        drop(BufReader::new((&mut socket).take(MAX_REASON_BYTES)).read_line(&mut line).await);
        if line.is_empty() {
            return std::future::pending().await;
        }
        if line != "\n" {
            let reason = self.mask.text(line.trim_end());
            if preloads {
                tracing::warn!(app, "`preload` has no effect, and workers start cold: {reason}");
            } else {
                tracing::info!(app, "workers start cold: {reason}");
            }
            return State::Refused;
        }
        let Ok(shared) = socket.as_fd().try_clone_to_owned() else { return State::Failed };
        self.state.send_replace(State::Ready(Arc::new(shared)));
        let mut idle_checks = 0;
        while idle_checks < 2 {
            sleep(IDLE_CHECK_INTERVAL).await;
            // The slot has one receiver.
            idle_checks = if self.state.receiver_count() > 1 { 0 } else { idle_checks + 1 };
        }
        State::Idle
    }
}
