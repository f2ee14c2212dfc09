//! The metrics of each app: its unfinished sessions, its queue, its steps, its recoveries, its dead letters and its orphaned steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::apps::journal::Verdict;
use rekindle_statemachine::apps::measurements::Measurement;

/// Bounds label cardinality, because step names may contain data such as a URL. An app's further names share the label [`OTHER_STEPS`].
const MAX_STEP_NAMES: usize = 100;
const OTHER_STEPS: &str = "(other)";
const MAX_STEP_NAME_CHARS: usize = 100;

type Labels<const N: usize> = [(&'static str, String); N];
type Histograms<const N: usize> = Family<Labels<N>, Histogram, fn() -> Histogram>;

/// 2 ms to 53 min.
fn durations() -> Histogram {
    Histogram::new(exponential_buckets(0.002, 3.0, 14))
}

pub(crate) struct AppMetrics {
    unfinished: Family<Labels<2>, Gauge>,
    queue_wait: Histograms<1>,
    steps: Histograms<2>,
    step_failures: Family<Labels<2>, Counter>,
    recoveries: Family<Labels<1>, Counter>,
    dead_letters: Family<Labels<1>, Counter>,
    orphans: Family<Labels<1>, Counter>,
    step_names: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl AppMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let metrics = AppMetrics {
            unfinished: Family::default(),
            queue_wait: Family::new_with_constructor(durations),
            steps: Family::new_with_constructor(durations),
            step_failures: Family::default(),
            recoveries: Family::default(),
            dead_letters: Family::default(),
            orphans: Family::default(),
            step_names: Mutex::default(),
        };
        registry.register("sessions_unfinished", "Unfinished sessions, by app and status", metrics.unfinished.clone());
        let help = "Time that sessions waited for their first agent; counted by the leader";
        registry.register_with_unit("app_queue_wait", help, Unit::Seconds, metrics.queue_wait.clone());
        let help = "Duration of step attempts; counted by the leader";
        registry.register_with_unit("app_step", help, Unit::Seconds, metrics.steps.clone());
        let help = "Step attempts that failed or have an unknown outcome; counted by the leader";
        registry.register("app_step_failures", help, metrics.step_failures.clone());
        registry.register(
            "app_recoveries",
            "Recoveries of app sessions; counted by the leader",
            metrics.recoveries.clone(),
        );
        let help = "Messages that a role gave up by its `on failure` branch, and items that a map gave up; counted by the leader";
        registry.register("app_dead_letters", help, metrics.dead_letters.clone());
        let help = "Effects that sessions reported as orphaned after a rollback or a stop; counted by the leader";
        registry.register("app_orphaned_steps", help, metrics.orphans.clone());
        metrics
    }

    pub(super) fn count(&self, app: &str, measurement: &Measurement) {
        let (labels, seconds) = ([("app", app.to_owned())], |ms: &u64| Duration::from_millis(*ms).as_secs_f64());
        match measurement {
            Measurement::Dequeued { wait_ms } => self.queue_wait.get_or_create(&labels).observe(seconds(wait_ms)),
            Measurement::Attempt { step, verdict, duration_ms } => {
                let [app_label] = labels;
                let labels = [app_label, ("step", self.step_label(app, step))];
                self.steps.get_or_create(&labels).observe(seconds(duration_ms));
                self.step_failures.get_or_create(&labels).inc_by(u64::from(*verdict != Verdict::Ok));
            }
            Measurement::Recoveries(count) => _ = self.recoveries.get_or_create(&labels).inc_by(*count),
            Measurement::Orphans(count) => _ = self.orphans.get_or_create(&labels).inc_by(*count),
            Measurement::DeadLetters(count) => _ = self.dead_letters.get_or_create(&labels).inc_by(*count),
        }
    }

    fn step_label(&self, app: &str, step: &str) -> String {
        // The encoder does not escape label values, so one quote would make the whole scrape unparsable.
        let plain = |char: char| if char.is_control() || matches!(char, '"' | '\\') { '_' } else { char };
        let label: String = step.chars().take(MAX_STEP_NAME_CHARS).map(plain).collect();
        let mut apps = self.step_names.lock().unwrap_or_else(PoisonError::into_inner);
        let known = apps.entry(app.to_owned()).or_default();
        if known.contains(&label) || (known.len() < MAX_STEP_NAMES && known.insert(label.clone())) {
            label
        } else {
            OTHER_STEPS.to_owned()
        }
    }

    /// Updates the gauges before a scrape.
    pub(crate) fn observe(&self, state: &StateMachine) {
        self.unfinished.clear();
        for (app, _) in state.apps().apps() {
            for (status, count) in state.app_index().statuses(app) {
                let labels = [("app", app.clone()), ("status", status.name().to_owned())];
                self.unfinished.get_or_create(&labels).set(i64::try_from(count).unwrap_or(i64::MAX));
            }
            // Prometheus sees no increase in a series' first sample, so these exist before anything is counted.
            let labels = [("app", app.clone())];
            drop(self.queue_wait.get_or_create(&labels));
            drop(self.recoveries.get_or_create(&labels));
            drop(self.dead_letters.get_or_create(&labels));
            drop(self.orphans.get_or_create(&labels));
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn step_names_are_bounded_and_cannot_break_the_scrape() {
        let mut registry = Registry::default();
        let metrics = AppMetrics::new(&mut registry);
        for number in 0..MAX_STEP_NAMES + 7 {
            let step = format!("get \"{number}\"\n");
            metrics.count("shop", &Measurement::Attempt { step, verdict: Verdict::Error, duration_ms: 1 });
        }
        let mut text = String::new();
        encode(&mut text, &registry).expect("text");
        assert!(text.contains("app_step_failures_total{app=\"shop\",step=\"get _0__\"} 1\n"), "{text}");
        assert!(text.contains("app_step_failures_total{app=\"shop\",step=\"(other)\"} 7\n"), "{text}");
    }
}
