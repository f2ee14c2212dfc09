//! An agent's Prometheus metrics, derived from its events and statistics.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rekindle_agent::{LocalEvent, RunningAgent, ServiceSteps};

use crate::monitoring::Monitored;

/// How often the session statistics are polled.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

type Level = Gauge<u64, AtomicU64>;

/// An agent's metrics. Clones share the same counters.
#[derive(Clone)]
pub struct Counters(Arc<Inner>);

#[derive(Default)]
struct Inner {
    registry: Registry,
    leader_changes: Counter,
    suspended: Counter,
    leases_lost: Counter,
    holds_lease: Gauge,
    disagreements: Counter,
    steps_waiting: Family<[(&'static str, String); 2], Level>,
    step_demand: Family<[(&'static str, String); 2], Level>,
    has_seen_leader: AtomicBool,
}

impl Default for Counters {
    fn default() -> Self {
        let mut inner = Inner { registry: Registry::with_prefix("rekindle_agent"), ..Inner::default() };
        let registry = &mut inner.registry;
        registry.register("leader_changes", "Leader changes that the agent observed", inner.leader_changes.clone());
        let help = "Times that all workers were frozen because no leader renewed the lease";
        registry.register("suspended", help, inner.suspended.clone());
        registry.register("leases_lost", "Times that its lease expired", inner.leases_lost.clone());
        registry.register("holds_lease", "1 while its workers may run", inner.holds_lease.clone());
        let help = "Copies of replicated roles that were outvoted";
        registry.register("disagreements", help, inner.disagreements.clone());
        let help = "Steps that wait for a place in an attached worker";
        registry.register("steps_waiting", help, inner.steps_waiting.clone());
        let key = Family::<[(&'static str, String); 1], Gauge>::default();
        key.get_or_create(&[("fingerprint", rekindle_net::encryption::fingerprint())]).set(1);
        registry.register("encryption_key", "1 for the key that it uses", key);
        let help = "Steps that run in attached workers or wait for a place in one";
        registry.register("step_demand", help, inner.step_demand.clone());
        Counters(Arc::new(inner))
    }
}

impl Counters {
    /// Polls the agent's session statistics forever, and updates the metrics.
    pub async fn follow(&self, agent: &RunningAgent) -> Infallible {
        let mut steps = ServiceSteps::new();
        loop {
            let earlier = std::mem::replace(&mut steps, agent.service_steps());
            self.show_steps(&earlier, &steps);
            self.0.disagreements.inc_by(agent.disagreements().saturating_sub(self.0.disagreements.get()));
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    fn show_steps(&self, earlier: &ServiceSteps, steps: &ServiceSteps) {
        let labels = |(app, roles): &(String, String)| [("app", app.clone()), ("roles", roles.clone())];
        for service in earlier.keys().filter(|service| !steps.contains_key(service)) {
            self.0.steps_waiting.remove(&labels(service));
            self.0.step_demand.remove(&labels(service));
        }
        for (service, counts) in steps {
            self.0.steps_waiting.get_or_create(&labels(service)).set(counts.waiting as u64);
            self.0.step_demand.get_or_create(&labels(service)).set((counts.running + counts.waiting) as u64);
        }
    }

    pub fn count(&self, event: &LocalEvent) {
        let counters = &*self.0;
        match event {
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
