//! Collects two Prometheus metrics for each app: its finished sessions by status, and how long its oldest queued session has waited.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use rekindle_model::ids::{EntryTime, Epoch, Generation};
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::summary::Summary;
use rekindle_statemachine::StateMachine;

const FINAL_STATUSES: [(Status, &str); 5] = [
    (Status::Completed, "completed"),
    (Status::Failed, "failed"),
    (Status::Cancelled, "cancelled"),
    (Status::TimedOut, "timed_out"),
    (Status::Terminated, "terminated"),
];

#[derive(Default)]
pub(crate) struct SessionMetrics {
    finished: Family<[(&'static str, String); 2], Counter>,
    queue_age: Family<[(&'static str, String); 1], Gauge<f64, AtomicU64>>,
    /// When a scrape first found each session waiting for an agent. The state does not record that for a session that has run before.
    ready_since: Mutex<BTreeMap<(Generation, Epoch), EntryTime>>,
}

impl SessionMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Finished sessions, by app and status; counted by the leader";
        registry.register("sessions_finished", help, self.finished.clone());
        let help = "How long the oldest queued session of an app has waited for max_concurrent or for an agent";
        registry.register_with_unit("app_queue_age", help, Unit::Seconds, self.queue_age.clone());
    }

    fn count(&self, app: &str, status: Status, sessions: u64) {
        if let Some((_, name)) = FINAL_STATUSES.iter().find(|(known, _)| *known == status) {
            self.finished.get_or_create(&[("app", app.to_owned()), ("status", (*name).to_owned())]).inc_by(sessions);
        }
    }

    pub(super) fn app_finished(&self, summary: &Summary) {
        self.count(&summary.app, summary.status, 1);
    }

    /// Updates the series of apps before a scrape.
    pub(crate) fn observe(&self, machine: &StateMachine, now: EntryTime) {
        let (apps, index) = (machine.state().apps(), machine.index());
        let mut oldest: BTreeMap<&str, EntryTime> = apps.apps().map(|(name, _)| (name.as_str(), now)).collect();
        let mut ready_since = self.ready_since.lock().unwrap_or_else(PoisonError::into_inner);
        let known = std::mem::take(&mut *ready_since);
        let queues = index.queues().map(|(_, queue)| queue).chain(index.ready().map(|(_, ready)| ready));
        for session in queues.filter_map(|queue| apps.session(*queue.first()?)) {
            let key = (session.generation, session.placement.epoch);
            let since = if session.placement.epoch.0 == 0 {
                session.lifecycle.not_before
            } else {
                *ready_since.entry(key).or_insert(known.get(&key).copied().unwrap_or(now))
            };
            oldest.entry(&apps.spec_of(session).app).and_modify(|oldest| *oldest = since.min(*oldest));
        }
        self.queue_age.clear();
        for (app, since) in &oldest {
            let age = Duration::from_millis(now.0.saturating_sub(since.0));
            self.queue_age.get_or_create(&[("app", (*app).to_owned())]).set(age.as_secs_f64());
        }
        // Prometheus sees no increase in a series' first sample, so each series exists before its first session finishes.
        for app in oldest.into_keys() {
            for (status, _) in FINAL_STATUSES {
                self.count(app, status, 0);
            }
        }
    }
}
