//! Keeps a worker attached to one agent, and reconnects. Roles replay on a new connection, and only step attempts continue.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::dialing::{Admission, dial};
use super::registration::Registration;
use super::router;
use super::worker::{CANCEL_TIMEOUT, LinkStatus, POLL_INTERVAL, Worker};
use crate::error::{Error, ErrorKind};
use crate::frames::{Close, CloseCode, Outbox, ToAgent};
use crate::grants::lease::Lease;
use crate::host::Attachment;
use crate::logging;
use crate::payload::milliseconds;

const RENEWALS_PER_LEASE: u32 = 10;
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
const REFUSED_BACKOFF: Duration = Duration::from_secs(5);
const PROXY_HINT: &str = "a worker's connection is not gRPC, so a proxy in between must forward plain TCP";
const STALL: &str = "every thread of the Tokio runtime is blocked; move blocking calls to `spawn_blocking`";

pub(super) struct Link {
    agent: String,
    worker: Arc<Worker>,
    registration: Arc<Registration>,
    last_route: Option<String>,
    /// The connections whose sessions would wait for `ended` or for the expiry of their lease, by their secrets.
    unconfirmed: Vec<(String, Arc<Lease>)>,
}

impl Link {
    pub(super) fn new(agent: String, worker: Arc<Worker>, registration: Arc<Registration>) -> Self {
        Link { agent, worker, registration, last_route: None, unconfirmed: Vec::new() }
    }

    /// Redials for as long as the agent is listed.
    pub(super) async fn run(mut self) {
        let mut backoff = Duration::ZERO;
        while let Some(address) = self.address() {
            let began = Instant::now();
            let is_stalled = self.worker.status.borrow().is_stalled;
            self.update(|link| link.blocked_since = is_stalled.then(|| link.blocked_since.unwrap_or(began)));
            if self.worker.needs_agent() && !is_stalled {
                let close = match self.connect(&address).await {
                    Ok(admission) => self.serve(admission).await,
                    Err(close) => close,
                };
                if self.note(close) {
                    sleep(REFUSED_BACKOFF).await;
                    self.registration.reload_credentials();
                }
            }
            backoff =
                if began.elapsed() > MAX_BACKOFF { MIN_BACKOFF } else { MAX_BACKOFF.min(2 * backoff + MIN_BACKOFF) };
            sleep(backoff.mul_f64(rand::random_range(0.5..1.0))).await;
        }
        self.worker.status.send_modify(|status| drop(status.links.remove(&self.agent)));
    }

    fn address(&self) -> Option<String> {
        self.worker.status.borrow().links.get(&self.agent)?.address.clone()
    }

    fn update(&self, change: impl FnOnce(&mut LinkStatus)) {
        self.worker.status.send_modify(|status| change(status.links.entry(self.agent.clone()).or_default()));
    }

    /// A node relays to an agent that is unreachable from here.
    async fn connect(&mut self, address: &String) -> Result<Admission, Close> {
        let settings = &self.registration.router().settings;
        let mut attach = self.registration.attach_frame(&self.agent, self.worker.options.max_steps);
        attach["editions"] = serde_json::json!(crate::edition::registered());
        let mut routes: Vec<_> = std::iter::once(address).chain(&settings.addresses).collect();
        routes.sort_by_key(|route| Some(*route) != self.last_route.as_ref());
        let mut failures = Vec::new();
        let mut may_be_proxy = false;
        for route in routes {
            match dial(route, settings.tls.as_ref(), &attach).await {
                Ok(Ok(admission)) => {
                    self.last_route = Some(route.clone());
                    return Ok(admission);
                }
                Ok(Err(close)) if close.code != CloseCode::Unavailable => return Err(close),
                Ok(Err(close)) => failures.push(format!("{route}: {}", close.message)),
                Err(error) => {
                    may_be_proxy |= route != address && error.kind() != io::ErrorKind::ConnectionRefused;
                    if error.kind() == io::ErrorKind::InvalidData {
                        // The cluster may have a new CA.
                        self.registration.reload_credentials();
                    }
                    failures.push(format!("{route}: {error}"));
                }
            }
        }
        failures.extend((may_be_proxy && self.last_route.is_none()).then(|| PROXY_HINT.to_owned()));
        Err(Close::lost(failures.join("; ")))
    }

    async fn serve(&mut self, Admission { reader, writer, attached, lease }: Admission) -> Close {
        let worker = Arc::clone(&self.worker);
        let lease = Arc::new(lease);
        let attachment = Attachment { lease: Arc::clone(&lease), table: Arc::clone(&worker.table) };
        let connection = Connection::new(attachment.clone(), attached.parts);
        let (outbox, outgoing) = Outbox::channel();
        worker.table.connections.add(Arc::clone(&lease), outbox.clone());
        let (incoming, frames) = mpsc::unbounded_channel();
        let loan = worker.places.as_ref().filter(|_| attached.reserves).map(|places| places.open_loan(outbox.to(0)));
        if worker.places.is_some() && loan.is_none() {
            logging::warn(format!(
                "`max_steps` has no effect on the steps of agent `{}`: upgrade the cluster",
                self.agent
            ));
        }
        // The task outlives the connection, as its attempts do. Revoking their grants ends it.
        worker.runtime.spawn(router::route(Arc::clone(&worker.program), attachment, outbox, loan, frames));
        tracing::debug!(target: "rekindle", "attached to agent `{}`", self.agent);
        self.update(|link| {
            *link = LinkStatus { address: link.address.take(), is_attached: true, ..LinkStatus::default() }
        });
        self.unconfirmed.push((attached.connection, Arc::clone(&lease)));

        let close = tokio::select! {
            close = connection.read(reader, incoming) => close.unwrap_or_else(Close::lost),
            // After a failed write, the reader may still find the agent's reason.
            close = connection.write(writer, outgoing).then(|_| pending()) => close,
            () = self.keep(&connection) => Close::lost("the lease has expired"),
        };
        lease.end();
        worker.table.note_disconnection();
        if close.code == CloseCode::Drained {
            worker.table.revoke(Some(&lease));
        }
        close
    }

    /// Renews the lease until it or the grace period ends.
    async fn keep(&mut self, connection: &Connection) {
        let Attachment { lease, table } = &connection.attachment;
        let interval = lease.length.map_or(IDLE_INTERVAL, |length| length / RENEWALS_PER_LEASE);
        let mut status = self.worker.status.subscribe();
        let mut renew_at = Instant::now();
        let mut is_draining = false;
        let mut was_stalled = false;
        while self.worker.grace_left() != Some(Duration::ZERO) {
            if !lease.is_valid() {
                return;
            }
            if Instant::now() >= renew_at {
                renew_at = Instant::now() + interval;
                connection.renew();
            }
            if let Some(grace) = self.worker.grace_left().filter(|_| !is_draining) {
                is_draining = true;
                connection.send(ToAgent::Drain { grace_ms: milliseconds(grace) });
            }
            let is_stalled = status.borrow().is_stalled && lease.length.is_some();
            if !std::mem::replace(&mut was_stalled, is_stalled) && is_stalled {
                connection.send(ToAgent::Blocked { text: STALL.to_owned() });
            }
            self.confirm(connection, Some(lease));
            let is_polling = is_draining || self.unconfirmed.len() > 1;
            let pause = if is_polling { POLL_INTERVAL } else { renew_at.saturating_duration_since(Instant::now()) };
            let _ = timeout(pause, status.changed()).await;
        }
        lease.end();
        table.revoke(None);
        // The agent closes the connection when it has the confirmation.
        let cancelled = Instant::now();
        while cancelled.elapsed() < CANCEL_TIMEOUT {
            self.confirm(connection, None);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// An `ended` for the connection that carries it means that the process exits, so `current` excludes that one.
    fn confirm(&mut self, connection: &Connection, current: Option<&Arc<Lease>>) {
        let is_due =
            |lease: &Arc<Lease>| lease.is_settled() && current.is_none_or(|current| !Arc::ptr_eq(current, lease));
        for (secret, _) in self.unconfirmed.extract_if(.., |(_, lease)| is_due(lease)) {
            connection.send(ToAgent::Ended { connection: secret });
        }
    }

    /// Returns whether the agent has refused the worker.
    fn note(&self, Close { code, message, .. }: Close) -> bool {
        let refusal = match code {
            CloseCode::Unauthenticated => Some(ErrorKind::Unauthenticated),
            CloseCode::Forbidden => Some(ErrorKind::Forbidden),
            CloseCode::Invalid => Some(ErrorKind::Invalid),
            _ => None,
        };
        if matches!(code, CloseCode::Unauthenticated | CloseCode::Forbidden) {
            for (_, lease) in &self.unconfirmed {
                self.worker.table.revoke(Some(lease));
            }
        }
        if code == CloseCode::Unregistered {
            self.registration.invalidate();
        }
        let mut previous = None;
        self.update(|link| {
            link.is_attached = false;
            link.was_stopped = code == CloseCode::Stopped;
            link.refusal = refusal.map(|kind| Error::new(kind, &message));
            previous = link.problem.replace(message.clone());
        });
        if self.worker.grace_left().is_none() && previous.as_ref() != Some(&message) {
            logging::warn(format!("not attached to agent `{}`: {message}; retrying", self.agent));
        }
        refusal.is_some()
    }
}
