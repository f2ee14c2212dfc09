//! Holds the state that an attached worker's tasks share with its handle, such as its connections' status and whether it is shutting down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::options::ServeOptions;
use crate::error::Error;
use crate::grants::places::Places;
use crate::grants::table::Table;
use crate::host::Program;

/// How long steps that are cancelled after the grace period may take to end.
pub(super) const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
const BLOCKED_AFTER: Duration = Duration::from_secs(5);

pub(crate) struct Worker {
    pub(super) program: Arc<Program>,
    pub(super) options: ServeOptions,
    /// The user's runtime.
    pub(super) runtime: Handle,
    pub(super) table: Arc<Table>,
    pub(super) places: Option<Places>,
    pub(super) status: watch::Sender<Status>,
}

#[derive(Default)]
pub(super) struct Status {
    /// By the name of the agent.
    pub(super) links: BTreeMap<String, LinkStatus>,
    /// Why the list of agents is not current.
    pub(super) problem: Option<String>,
    /// The user's runtime polls no tasks.
    pub(super) is_stalled: bool,
    /// The end of the grace period, once a shutdown has begun.
    pub(super) stop_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct LinkStatus {
    /// `None` once the agent is no longer listed.
    pub(super) address: Option<String>,
    pub(super) is_attached: bool,
    pub(super) problem: Option<String>,
    pub(super) refusal: Option<Error>,
    /// The agent would have killed a worker of its own.
    pub(super) was_stopped: bool,
    /// Since when a stall has kept the worker from reconnecting.
    pub(super) blocked_since: Option<Instant>,
}

impl Status {
    pub(super) fn is_attached(&self) -> bool {
        self.links.values().any(|link| link.is_attached)
    }

    pub(super) fn refusal(&self) -> Option<Error> {
        self.links.values().find_map(|link| link.refusal.clone())
    }
}

impl Worker {
    pub(super) fn new(program: Program, options: ServeOptions, runtime: Handle) -> Self {
        let problem = Some("the cluster has not answered yet".to_owned());
        let status = watch::Sender::new(Status { problem, ..Status::default() });
        let places = options.max_steps.map(Places::new);
        Worker { program: program.into(), options, runtime, table: Arc::default(), places, status }
    }

    /// Begins the shutdown, or shortens it.
    pub(crate) fn stop(&self, grace: Duration) {
        let end = Instant::now() + grace;
        self.table.begin_drain();
        self.status.send_modify(|status| status.stop_at = Some(status.stop_at.map_or(end, |earlier| earlier.min(end))));
    }

    /// `None` before the shutdown.
    pub(crate) fn grace_left(&self) -> Option<Duration> {
        self.status.borrow().stop_at.map(|end| end.saturating_duration_since(Instant::now()))
    }

    /// During a shutdown, the worker connects only to hand over its attempts.
    pub(super) fn needs_agent(&self) -> bool {
        self.grace_left().is_none_or(|grace| !grace.is_zero() && self.table.awaits_agent())
    }

    pub(super) fn is_attached(&self) -> bool {
        self.status.borrow().is_attached()
    }

    pub(crate) async fn attached(&self) {
        self.until(Status::is_attached).await;
    }

    pub(super) async fn until(&self, condition: impl FnMut(&Status) -> bool) {
        let _ = self.status.subscribe().wait_for(condition).await;
    }

    /// Why no agent can give this worker sessions now.
    pub(crate) fn problem(&self) -> Option<String> {
        let status = self.status.borrow();
        if status.stop_at.is_some() {
            return Some("the worker has stopped, or is shutting down".to_owned());
        }
        if status.is_attached() {
            return None;
        }
        let links = status.links.iter().map(|(agent, link)| {
            format!("not attached to agent `{agent}`: {}", link.problem.as_deref().unwrap_or("no answer yet"))
        });
        let problems: Vec<_> = status.problem.clone().into_iter().chain(links).collect();
        Some(if problems.is_empty() {
            "the cluster has no agent that takes sessions".to_owned()
        } else {
            problems.join("; ")
        })
    }

    /// Whether the user's runtime stays blocked, although an agent has stopped the worker or none waits for it.
    pub(crate) fn is_blocked(&self) -> bool {
        let is_awaited = self.is_attached() || self.table.awaits_agent();
        self.status.borrow().links.values().any(|link| {
            link.blocked_since.is_some_and(|since| since.elapsed() > BLOCKED_AFTER) && (link.was_stopped || !is_awaited)
        })
    }
}
