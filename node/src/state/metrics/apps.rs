//! Collects each app's Prometheus metrics: its unfinished sessions, queue, steps, recoveries, dead letters and orphaned steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use rekindle_model::effect::Measurement;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::journal::Verdict;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::retries::Retrying;
use rekindle_model::session::summary::Summary;
use rekindle_state::tables::Apps;
use rekindle_statemachine::StateMachine;

use crate::state::workers::OutdatedServices;

/// Bounds label cardinality, because step names may contain data such as a URL. An app's further names share the label [`OTHER_STEPS`].
const MAX_STEP_NAMES: usize = 100;
const OTHER_STEPS: &str = "(other)";
const MAX_STEP_NAME_CHARS: usize = 100;
/// Bounds the cost of a scrape in a cluster with millions of sleeping sessions.
const MAX_RETRY_CANDIDATES: usize = 20_000;

type Labels<const N: usize> = [(&'static str, String); N];
type Histograms<const N: usize> = Family<Labels<N>, Histogram, fn() -> Histogram>;

/// 2 ms to 53 min.
fn durations() -> Histogram {
    Histogram::new(exponential_buckets(0.002, 3.0, 14))
}

fn by_status(app: &str, workflow: &str, status: Status) -> Labels<3> {
    [("app", app.to_owned()), ("workflow", workflow.to_owned()), ("status", status.name().to_owned())]
}

pub(crate) struct AppMetrics {
    unfinished: Family<Labels<2>, Gauge>,
    stranded: Family<Labels<1>, Gauge>,
    awaiting_worker: Family<Labels<2>, Gauge>,
    outdated_services: Family<Labels<3>, Gauge>,
    workers_absent: Family<Labels<1>, Gauge>,
    retry_age: Family<Labels<1>, Gauge>,
    queue_wait: Histograms<1>,
    steps: Histograms<2>,
    step_failures: Family<Labels<2>, Counter>,
    recoveries: Family<Labels<1>, Counter>,
    dead_letters: Family<Labels<1>, Counter>,
    orphans: Family<Labels<1>, Counter>,
    open_orphans: Family<Labels<1>, Gauge>,
    workflow_unfinished: Family<Labels<3>, Gauge>,
    workflow_finished: Family<Labels<3>, Counter>,
    workflow_durations: Histograms<2>,
    workflow_step_failures: Family<Labels<3>, Counter>,
    step_names: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl AppMetrics {
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let metrics = AppMetrics {
            unfinished: Family::default(),
            stranded: Family::default(),
            awaiting_worker: Family::default(),
            outdated_services: Family::default(),
            workers_absent: Family::default(),
            retry_age: Family::default(),
            queue_wait: Family::new_with_constructor(durations),
            steps: Family::new_with_constructor(durations),
            step_failures: Family::default(),
            recoveries: Family::default(),
            dead_letters: Family::default(),
            orphans: Family::default(),
            open_orphans: Family::default(),
            workflow_unfinished: Family::default(),
            workflow_finished: Family::default(),
            workflow_durations: Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.01, 4.0, 15))),
            workflow_step_failures: Family::default(),
            step_names: Mutex::default(),
        };
        registry.register("sessions_unfinished", "Unfinished sessions, by app and status", metrics.unfinished.clone());
        let help = "Sessions that have no workers and cannot move to the current version; reported by the leader";
        registry.register("app_sessions_stranded", help, metrics.stranded.clone());
        let help = "Sessions that wait for a worker of a role, also in the queue; reported by the leader";
        registry.register("app_sessions_awaiting_worker", help, metrics.awaiting_worker.clone());
        let help =
            "Stranded sessions that wait for a service to get the protocol of a revision; reported by the leader";
        registry.register("app_service_outdated", help, metrics.outdated_services.clone());
        let help =
            "1 while an app lacks a worker for its current version or for a ready session; reported by the leader";
        registry.register("app_workers_absent", help, metrics.workers_absent.clone());
        let help = "Time since the first failure of the step that an app has been retrying for longest";
        registry.register_with_unit("app_retry_age", help, Unit::Seconds, metrics.retry_age.clone());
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
        let help = "Orphaned steps that no operator has resolved; reported by the leader";
        registry.register("app_unresolved_steps", help, metrics.open_orphans.clone());
        let help = "Unfinished sessions, by workflow and status";
        registry.register("workflow_sessions_unfinished", help, metrics.workflow_unfinished.clone());
        let help = "Finished sessions, by workflow and status; counted by the leader";
        registry.register("workflow_sessions_finished", help, metrics.workflow_finished.clone());
        let help = "Time from the start of a session to its end; counted by the leader";
        registry.register_with_unit("workflow_duration", help, Unit::Seconds, metrics.workflow_durations.clone());
        let help = "Step attempts that failed or have an unknown outcome, by workflow; counted by the leader";
        registry.register("workflow_step_failures", help, metrics.workflow_step_failures.clone());
        metrics
    }

    pub(super) fn finished(&self, summary: &Summary) {
        let Summary { app, workflow, status, started, finished, .. } = summary;
        self.workflow_finished.get_or_create(&by_status(app, workflow, *status)).inc();
        let took = Duration::from_millis(finished.unwrap_or_default().0.saturating_sub(started.0));
        let labels = [("app", app.clone()), ("workflow", workflow.clone())];
        self.workflow_durations.get_or_create(&labels).observe(took.as_secs_f64());
    }

    pub(crate) fn count(&self, app: &str, measurement: &Measurement) {
        let (labels, seconds) = ([("app", app.to_owned())], |ms: &u64| Duration::from_millis(*ms).as_secs_f64());
        match measurement {
            Measurement::Dequeued { wait_ms } => self.queue_wait.get_or_create(&labels).observe(seconds(wait_ms)),
            Measurement::Attempt { workflow, step, verdict, duration_ms } => {
                let [app_label] = labels;
                let labels = [app_label, ("step", self.step_label(app, step))];
                self.steps.get_or_create(&labels).observe(seconds(duration_ms));
                self.step_failures.get_or_create(&labels).inc_by(u64::from(*verdict != Verdict::Ok));
                let [app_label, step_label] = labels;
                let labels = [app_label, ("workflow", workflow.clone()), step_label];
                self.workflow_step_failures.get_or_create(&labels).inc_by(u64::from(*verdict != Verdict::Ok));
            }
            Measurement::Recoveries(count) => _ = self.recoveries.get_or_create(&labels).inc_by(*count),
            Measurement::Orphans(count) => _ = self.orphans.get_or_create(&labels).inc_by(*count),
            Measurement::DeadLetters(count) => _ = self.dead_letters.get_or_create(&labels).inc_by(*count),
        }
    }

    fn step_label(&self, app: &str, step: &str) -> String {
        // The encoder does not escape label values, so one quote would make the whole scrape unparsable.
        let plain = |char: char| if char.is_control() || matches!(char, '"' | '\\') { '_' } else { char };
        let label: String = without_call_id(step).chars().take(MAX_STEP_NAME_CHARS).map(plain).collect();
        let mut apps = self.step_names.lock().unwrap_or_else(PoisonError::into_inner);
        let known = apps.entry(app.to_owned()).or_default();
        if known.contains(&label) || (known.len() < MAX_STEP_NAMES && known.insert(label.clone())) {
            label
        } else {
            OTHER_STEPS.to_owned()
        }
    }

    /// Precedes [`AppMetrics::observe`] in a scrape.
    pub(crate) fn observe_services(&self, outdated: OutdatedServices) {
        self.outdated_services.clear();
        for ((app, service, revision), count) in outdated {
            let labels = [("app", app), ("service", service), ("revision", revision.to_string())];
            self.outdated_services.get_or_create(&labels).set(count);
        }
    }

    /// `counts` are by app and role.
    pub(crate) fn observe_awaited(&self, counts: BTreeMap<(String, String), usize>) {
        self.awaiting_worker.clear();
        for ((app, role), count) in counts {
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            self.awaiting_worker.get_or_create(&[("app", app), ("role", role)]).set(count);
        }
    }

    /// Updates the gauges before a scrape.
    pub(crate) fn observe(
        &self,
        machine: &StateMachine,
        stranded: &BTreeMap<String, i64>,
        unserved: &BTreeSet<String>,
    ) {
        self.stranded.clear();
        self.workers_absent.clear();
        self.workflow_unfinished.clear();
        for (_, revision) in machine.state().apps().revisions() {
            let (app, own) = (&revision.spec.app, revision.spec.workflow("").map(|_| ""));
            for workflow in revision.spec.workflows.keys().map(String::as_str).chain(own) {
                for (status, count) in machine.index().workflow_statuses(app, workflow) {
                    let count = i64::try_from(count).unwrap_or(i64::MAX);
                    self.workflow_unfinished.get_or_create(&by_status(app, workflow, status)).set(count);
                }
                for status in [Status::Completed, Status::Failed, Status::TimedOut] {
                    drop(self.workflow_finished.get_or_create(&by_status(app, workflow, status)));
                }
            }
        }
        self.unfinished.clear();
        for (app, _) in machine.state().apps().apps() {
            for (status, count) in machine.index().statuses(app) {
                let labels = [("app", app.clone()), ("status", status.name().to_owned())];
                self.unfinished.get_or_create(&labels).set(i64::try_from(count).unwrap_or(i64::MAX));
            }
            // Prometheus sees no increase in a series' first sample, so these exist before anything is counted.
            let labels = [("app", app.clone())];
            self.stranded.get_or_create(&labels).set(stranded.get(app).copied().unwrap_or(0));
            let no_service = [("app", app.clone()), ("service", String::new()), ("revision", String::new())];
            drop(self.outdated_services.get_or_create(&no_service));
            self.workers_absent.get_or_create(&labels).set(i64::from(unserved.contains(app)));
            drop(self.queue_wait.get_or_create(&labels));
            drop(self.recoveries.get_or_create(&labels));
            drop(self.dead_letters.get_or_create(&labels));
            drop(self.orphans.get_or_create(&labels));
        }
    }

    /// Updates the numbers of unresolved steps before a scrape. A deleted app may still have some in the history.
    pub(crate) fn observe_open_steps(&self, apps: &Apps, counts: &BTreeMap<String, u64>) {
        self.open_orphans.clear();
        for app in apps.apps().map(|(name, _)| name).chain(counts.keys()) {
            let count = counts.get(app).map_or(0, |count| i64::try_from(*count).unwrap_or(i64::MAX));
            self.open_orphans.get_or_create(&[("app", app.clone())]).set(count);
        }
    }

    /// Updates the age of retries before a scrape. It reads journals, so the caller must not hold the state's lock.
    pub(crate) fn observe_retries(&self, apps: &Apps, candidates: &[Generation], now: EntryTime) {
        let mut oldest: BTreeMap<&str, EntryTime> = apps.apps().map(|(name, _)| (name.as_str(), now)).collect();
        for session in candidates.iter().filter_map(|generation| apps.session(*generation)) {
            if let Some(retry) = Retrying::of(session)
                && let Some(since) = oldest.get_mut(apps.spec_of(session).app.as_str())
            {
                *since = retry.since.min(*since);
            }
        }
        self.retry_age.clear();
        for (app, since) in oldest {
            let seconds = i64::try_from(now.0.saturating_sub(since.0) / 1_000).unwrap_or(i64::MAX);
            self.retry_age.get_or_create(&[("app", app.to_owned())]).set(seconds);
        }
    }
}

/// The sessions that a scrape searches for retries: those on agents, and those whose timers are due soonest.
pub(crate) fn retry_candidates(machine: &StateMachine) -> Vec<Generation> {
    let index = machine.index();
    let hosted = index.hosts().flat_map(|host| index.hosted(host)).take(MAX_RETRY_CANDIDATES);
    hosted.chain(index.due().map(|(_, session)| session).take(MAX_RETRY_CANDIDATES)).collect()
}

/// The agent frameworks end the name of a step with the id of its tool call, which is new each time: `tool.NAME:ID`, `guardrail.NAME:ID`
/// or `AGENT__KIND.NAME:ID`.
fn without_call_id(step: &str) -> &str {
    let Some((name, _)) = step.split_once(':') else { return step };
    let is_of_agent = name.split_once("__").is_some_and(|(_, operation)| operation.contains('.'));
    if is_of_agent || name.starts_with("tool.") || name.starts_with("guardrail.") { name } else { step }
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
            metrics.count(
                "shop",
                &Measurement::Attempt { workflow: String::new(), step, verdict: Verdict::Error, duration_ms: 1 },
            );
        }
        let mut text = String::new();
        encode(&mut text, &registry).expect("text");
        assert!(text.contains("app_step_failures_total{app=\"shop\",step=\"get _0__\"} 1\n"), "{text}");
        assert!(text.contains("app_step_failures_total{app=\"shop\",step=\"(other)\"} 7\n"), "{text}");
    }
}
