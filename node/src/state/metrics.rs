//! The node's Prometheus metrics.
//!
//! Invariant: events that all nodes see, such as recoveries, are counted only by the current leader, so sums over all
//! nodes are correct.

pub(crate) mod apps;
mod sessions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use rekindle_model::effect::Effect;
use rekindle_model::session::summary::Summary;
use rekindle_statemachine::StateMachine;
use tokio::sync::watch;

use self::apps::AppMetrics;
use self::sessions::SessionMetrics;
use super::capacity::{Capacity, stored_bytes};
use super::leadership::{Leadership, Progress};
use crate::storage::{Disk, Durability, FrozenTable, Op, Table, Visit};

/// 50 µs to 3 s, each twice the one before.
fn short() -> Histogram {
    Histogram::new(exponential_buckets(0.000_05, 2.0, 17))
}

type Labels = [(&'static str, String); 1];
type FloatGauge = Gauge<f64, AtomicU64>;

/// The metrics registry. Clones share it.
#[derive(Clone)]
pub(crate) struct Metrics(Arc<Inner>);

struct Inner {
    registry: Registry,
    /// Whether this node leads now.
    leads: AtomicBool,
    commit: Histogram,
    fsync: Histogram,
    apply: Histogram,
    apply_decodes: Counter,
    leader_changes: Counter,
    gauges: Gauges,
    sessions: SessionMetrics,
    apps: AppMetrics,
}

/// Set at each scrape.
#[derive(Default)]
struct Gauges {
    term: Gauge,
    leading: Gauge,
    last_log: Gauge,
    applied: Gauge,
    snapshot: Gauge,
    voters: Gauge,
    learners: Gauge,
    app_sessions: Family<Labels, Gauge>,
    unfinished_bytes: Gauge,
    unfinished_limit_bytes: Gauge,
    offloaded_sessions: Gauge,
    history_sessions: Gauge,
    history_bytes: Gauge,
    history_budget_bytes: Gauge,
    takes_work: Gauge,
    can_work: Gauge,
    problems: Family<Labels, Gauge>,
    lease_age: Family<Labels, FloatGauge>,
    keys: Family<[(&'static str, String); 3], Gauge>,
    queues: Family<Labels, Gauge>,
}

/// The values that the gauges are set to at a scrape.
pub(crate) struct GaugeValues {
    pub(crate) progress: Progress,
    pub(crate) leads: bool,
    pub(crate) can_work: bool,
    /// The code of each possible problem, and whether this node sees it.
    pub(crate) problems: Vec<(&'static str, bool)>,
    pub(crate) applied: u64,
    pub(crate) apps: AppFigures,
    pub(crate) takes_work: bool,
    pub(crate) queues: [(&'static str, u64); 3],
    /// The time since each agent's last lease renewal. Known only to the leader.
    pub(crate) lease_ages: Vec<(String, Duration)>,
    /// The kind, the name and the key's fingerprint of each process that this node knows.
    pub(crate) keys: Vec<(&'static str, String, String)>,
}

pub(crate) struct AppFigures {
    by_status: [(&'static str, u64); 4],
    unfinished_bytes: u64,
    unfinished_limit_bytes: u64,
    offloaded_sessions: u64,
    history_sessions: u64,
    history_bytes: u64,
    history_budget_bytes: u64,
}

impl AppFigures {
    pub(crate) fn of(machine: &StateMachine, capacity: &Capacity) -> Self {
        let (index, history) = (machine.index(), machine.state().apps().history());
        let running: usize = index.hosts().map(|host| index.load(host)).sum();
        let queued = index.ready().map(|(_, ready)| ready.len()).sum::<usize>()
            + index.queues().map(|(_, queue)| queue.len()).sum::<usize>();
        let waiting = (machine.state().apps().unfinished() - running - queued) as u64 - index.paused();
        let by_status =
            [("running", running as u64), ("queued", queued as u64), ("paused", index.paused()), ("waiting", waiting)];
        AppFigures {
            by_status,
            unfinished_bytes: index.bytes(),
            unfinished_limit_bytes: capacity.unfinished_limit_bytes(),
            offloaded_sessions: machine.state().apps().offloaded() as u64,
            history_sessions: history.count(),
            history_bytes: stored_bytes(machine),
            history_budget_bytes: capacity.budget_bytes(machine),
        }
    }
}

fn gauge(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let mut registry = Registry::with_prefix("rekindle");
        let (commit, fsync, apply, gauges) = (short(), short(), short(), Gauges::default());
        let [apply_decodes, leader_changes]: [Counter; 2] = Default::default();
        let r = &mut registry;
        let seconds = || Unit::Seconds;
        r.register_with_unit(
            "commit",
            "Time from a command's submission on this node to its reply",
            seconds(),
            commit.clone(),
        );
        r.register_with_unit("fsync", "Synced writes of the log and the state", seconds(), fsync.clone());
        r.register_with_unit("apply", "Time to apply one entry", seconds(), apply.clone());
        r.register("apply_decodes", "Entries that had to be decoded when they were applied", apply_decodes.clone());
        r.register("leader_changes", "Changes of the leader that this node saw", leader_changes.clone());
        let help = "Queue lengths: requests awaiting admission, entries to be written, entries to be applied";
        r.register("queue_length", help, gauges.queues.clone());
        r.register("term", "Raft term", gauges.term.clone());
        r.register("leading", "1 on the node that leads with a quorum", gauges.leading.clone());
        r.register("cluster_can_work", "1 on the leader while sessions can start and run", gauges.can_work.clone());
        r.register("cluster_problem", "1 for each problem that this node sees", gauges.problems.clone());
        r.register("encryption_key", "1 for the key of each process that this node knows", gauges.keys.clone());
        r.register("last_log_index", "Last log index on this node", gauges.last_log.clone());
        r.register("applied_index", "Last applied index on this node", gauges.applied.clone());
        r.register("snapshot_index", "Last index in this node's latest snapshot", gauges.snapshot.clone());
        r.register("voters", "Nodes that vote", gauges.voters.clone());
        r.register("learners", "Nodes that have no vote yet", gauges.learners.clone());
        r.register("app_sessions", "Unfinished application sessions, by status", gauges.app_sessions.clone());
        let help = "Estimated memory of the unfinished application sessions, without the offloaded journals";
        r.register("unfinished_bytes", help, gauges.unfinished_bytes.clone());
        let help = "Size of the unfinished sessions at which the cluster rejects new ones";
        r.register("unfinished_limit_bytes", help, gauges.unfinished_limit_bytes.clone());
        let help = "Unfinished application sessions whose journals are on disk";
        r.register("offloaded_sessions", help, gauges.offloaded_sessions.clone());
        r.register("history_sessions", "Finished sessions on disk", gauges.history_sessions.clone());
        r.register("history_bytes", "Size of all stored sessions, finished or not", gauges.history_bytes.clone());
        let help = "Size of the stored sessions at which this node, as the leader, rejects new sessions";
        r.register("history_budget_bytes", help, gauges.history_budget_bytes.clone());
        r.register("takes_work", "0 while the disk is nearly full, or hangs", gauges.takes_work.clone());
        let help = "Time since an agent renewed its lease; reported by the leader";
        r.register_with_unit("lease_age", help, seconds(), gauges.lease_age.clone());
        let (leads, sessions) = (AtomicBool::new(false), SessionMetrics::default());
        sessions.register(r);
        let apps = AppMetrics::new(r);
        Metrics(Arc::new(Inner {
            registry,
            leads,
            commit,
            fsync,
            apply,
            apply_decodes,
            leader_changes,
            gauges,
            sessions,
            apps,
        }))
    }

    /// Counts leader changes. Returns when Raft stops.
    pub(crate) async fn follow(self, mut leadership: watch::Receiver<Leadership>) {
        let mut last = None;
        loop {
            let leader = match &*leadership.borrow_and_update() {
                Leadership::Leading { term } => Some((0, *term)),
                Leadership::Following(leader) => Some((leader.id.0, 0)),
                Leadership::Unknown => None,
            };
            self.0.leads.store(matches!(leader, Some((0, _))), Ordering::Relaxed);
            if leader.is_some() && leader != last {
                self.0.leader_changes.inc();
                last = leader;
            }
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn committed(&self, since: Instant) {
        self.0.commit.observe(since.elapsed().as_secs_f64());
    }

    pub(crate) fn applied(&self, since: Instant) {
        self.0.apply.observe(since.elapsed().as_secs_f64());
    }

    pub(crate) fn decoded_for_apply(&self) {
        self.0.apply_decodes.inc();
    }

    pub(crate) fn sessions(&self) -> &SessionMetrics {
        &self.0.sessions
    }

    pub(crate) fn apps(&self) -> &AppMetrics {
        &self.0.apps
    }

    pub(super) fn measured(&self, effects: &[Effect]) {
        for effect in effects.iter().filter(|_| self.0.leads.load(Ordering::Relaxed)) {
            if let Effect::Measured { app, measurement } = effect {
                self.0.apps.count(app, measurement);
            }
        }
    }

    pub(super) fn app_finished(&self, summary: &Summary) {
        if self.0.leads.load(Ordering::Relaxed) {
            self.0.sessions.app_finished(summary);
            self.0.apps.finished(summary);
        }
    }

    /// All metrics in the Prometheus text format.
    pub(crate) fn text(&self, values: GaugeValues) -> String {
        let (gauges, progress) = (&self.0.gauges, values.progress);
        gauges.term.set(gauge(progress.term));
        gauges.leading.set(i64::from(values.leads));
        gauges.can_work.set(i64::from(values.can_work));
        for (code, is_seen) in values.problems {
            gauges.problems.get_or_create(&[("problem", code.to_owned())]).set(i64::from(is_seen));
        }
        gauges.last_log.set(gauge(progress.last_log));
        gauges.applied.set(gauge(values.applied));
        gauges.snapshot.set(gauge(progress.snapshot));
        let voters = progress.members.iter().filter(|member| member.voter).count();
        gauges.voters.set(gauge(voters as u64));
        gauges.learners.set(gauge((progress.members.len() - voters) as u64));
        for (status, count) in values.apps.by_status {
            gauges.app_sessions.get_or_create(&[("status", status.to_owned())]).set(gauge(count));
        }
        gauges.unfinished_bytes.set(gauge(values.apps.unfinished_bytes));
        gauges.unfinished_limit_bytes.set(gauge(values.apps.unfinished_limit_bytes));
        gauges.offloaded_sessions.set(gauge(values.apps.offloaded_sessions));
        gauges.history_sessions.set(gauge(values.apps.history_sessions));
        gauges.history_bytes.set(gauge(values.apps.history_bytes));
        gauges.history_budget_bytes.set(gauge(values.apps.history_budget_bytes));
        gauges.takes_work.set(i64::from(values.takes_work));
        for (queue, length) in values.queues {
            gauges.queues.get_or_create(&[("queue", queue.to_owned())]).set(gauge(length));
        }
        gauges.keys.clear();
        for (kind, name, fingerprint) in values.keys {
            gauges
                .keys
                .get_or_create(&[("kind", kind.to_owned()), ("name", name), ("fingerprint", fingerprint)])
                .set(1);
        }
        // Drop the series of agents that are gone.
        gauges.lease_age.clear();
        for (agent, age) in values.lease_ages {
            gauges.lease_age.get_or_create(&[("agent", agent)]).set(age.as_secs_f64());
        }
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &self.0.registry);
        text
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

/// A disk whose synced writes are measured.
pub(crate) struct MeasuredDisk {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) metrics: Metrics,
}

impl Disk for MeasuredDisk {
    fn write(&self, ops: &[Op], durability: Durability) -> io::Result<()> {
        let start = Instant::now();
        let written = self.disk.write(ops, durability);
        if durability == Durability::Synced {
            self.metrics.0.fsync.observe(start.elapsed().as_secs_f64());
        }
        written
    }

    fn ingest(&self, table: Table, pairs: &[(Bytes, Bytes)]) -> io::Result<()> {
        self.disk.ingest(table, pairs)
    }

    fn inner(&self) -> Option<&dyn Disk> {
        Some(self.disk.as_ref())
    }

    fn freeze(self: Arc<Self>, table: Table) -> io::Result<Box<dyn FrozenTable>> {
        Arc::clone(&self.disk).freeze(table)
    }

    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.disk.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        self.disk.scan(table, from, to, visit)
    }

    fn last(&self, table: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        self.disk.last(table)
    }
}
