//! An agent's Prometheus metrics, derived from its events and statistics.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rekindle_agent::{LocalEvent, RunningAgent};

use crate::monitoring::Monitored;

/// How often the session statistics are polled.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

type Level = Gauge<u64, AtomicU64>;

/// An agent's metrics. Clones share the same counters.
#[derive(Clone)]
pub struct Counters(Arc<Inner>);

struct Inner {
    registry: Registry,
    workers_started: Counter,
    leader_changes: Counter,
    suspended: Counter,
    leases_lost: Counter,
    reports_refused: Counter,
    holds_lease: Gauge,
    roles: Level,
    kept_bytes: Level,
    fenced: Counter,
    disagreements: Counter,
    has_seen_leader: AtomicBool,
}

impl Default for Counters {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("rekindle_agent");
        let (workers_started, leader_changes, suspended) = (Counter::default(), Counter::default(), Counter::default());
        let (leases_lost, reports_refused, holds_lease) = (Counter::default(), Counter::default(), Gauge::default());
        registry.register("workers_started", "Worker processes that were started", workers_started.clone());
        registry.register("leader_changes", "Leader changes that the agent observed", leader_changes.clone());
        registry.register(
            "suspended",
            "Times that all workers were frozen because no leader renewed the lease",
            suspended.clone(),
        );
        registry.register("leases_lost", "Times that its lease expired", leases_lost.clone());
        registry.register("reports_refused", "Reports that the cluster rejected permanently", reports_refused.clone());
        registry.register("holds_lease", "1 while its workers may run", holds_lease.clone());
        let (roles, kept_bytes, fenced) = (Level::default(), Level::default(), Counter::default());
        registry.register("roles", "Roles that it runs", roles.clone());
        registry.register("kept_bytes", "Bytes of messages retained for its roles", kept_bytes.clone());
        registry.register(
            "messages_fenced",
            "Messages that arrived after a recovery had rolled them back",
            fenced.clone(),
        );
        let disagreements = Counter::default();
        registry.register("disagreements", "Copies of replicated roles that were outvoted", disagreements.clone());
        let has_seen_leader = AtomicBool::new(false);
        Counters(Arc::new(Inner {
            registry,
            workers_started,
            leader_changes,
            suspended,
            leases_lost,
            reports_refused,
            holds_lease,
            roles,
            kept_bytes,
            fenced,
            disagreements,
            has_seen_leader,
        }))
    }
}

impl Counters {
    /// Polls the agent's session statistics forever, and updates the metrics.
    pub async fn follow(&self, agent: &RunningAgent) -> Infallible {
        loop {
            let stats = agent.stats().await;
            self.0.roles.set(stats.roles);
            self.0.kept_bytes.set(stats.kept_bytes);
            self.0.fenced.inc_by(stats.fenced.saturating_sub(self.0.fenced.get()));
            self.0.disagreements.inc_by(stats.disagreements.saturating_sub(self.0.disagreements.get()));
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    pub fn count(&self, event: &LocalEvent) {
        let counters = &*self.0;
        match event {
            LocalEvent::WorkerStarted { .. } => {
                counters.workers_started.inc();
            }
            LocalEvent::WorkerCrashedByFault { .. } => {}
            LocalEvent::ReportRefused { .. } => {
                counters.reports_refused.inc();
            }
            LocalEvent::LeaderChanged { .. } => {
                counters.leader_changes.inc();
                // The first leader since the start, or since the lease was lost, grants a new lease.
                if !counters.has_seen_leader.swap(true, Ordering::Relaxed) {
                    counters.holds_lease.set(1);
                }
            }
            LocalEvent::Suspended => {
                counters.suspended.inc();
                counters.holds_lease.set(0);
            }
            LocalEvent::Resumed => {
                counters.holds_lease.set(1);
            }
            LocalEvent::LeaseLost { .. } => {
                counters.leases_lost.inc();
                counters.holds_lease.set(0);
                counters.has_seen_leader.store(false, Ordering::Relaxed);
            }
        }
    }
}

impl Monitored for Counters {
    fn metrics(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &self.0.registry);
        text
    }

    fn ready(&self) -> Result<(), String> {
        if self.0.holds_lease.get() == 1 { Ok(()) } else { Err("it holds no lease".to_owned()) }
    }
}
