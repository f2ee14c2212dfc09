//! One run on real processes, in namespaces or containers: a fault-free reference, faults, recovery, and the verdict.

mod report;
mod watch;
mod witness;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::TryFutureExt;
use futures::future::try_join3;
use rekindle_model::cluster::features::Level;
use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Transport;
use rekindle_rpc::Client;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use self::report::{Evidence, is_change, report};
use self::watch::Watch;
use self::witness::DiskStallMonitor;
use crate::checkers::liveness::RecoveryObservations;
use crate::checkers::settling::Log;
use crate::checkers::stalls::End;
use crate::history::nanos;
use crate::load::apps::revisions::Workers;
use crate::load::apps::{Orders, ledger};
use crate::load::commands::{Clients, History};
use crate::load::following::follow;
use crate::load::sessions::Sessions;
use crate::schedule::{self, PlannedFault};
use crate::verdict::{FaultRecord, Verdict, VerdictKind};

/// Time allowed for the cluster to start, and for clients to stop.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// After the faults, the clients get at least this long to have a write acknowledged.
const MIN_SETTLING_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of rounds in a session. A session should span a few faults, but one whose workers can only restart from
/// the beginning must still be able to finish between two faults that hit it.
const ROUNDS: u64 = 120;
/// The pause between rounds is this times the number of concurrent sessions, so that the total load stays constant.
const ROUND_INTERVAL: Duration = Duration::from_millis(5);

/// Exit status of a run that is inconclusive because the machine's disk stalled; `EX_TEMPFAIL` in `sysexits.h`.
const EXIT_STALLED: u8 = 75;

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed for the clients and sessions.
    pub seed: u64,
    /// How long clients and faults run, excluding the reference session and the final recovery.
    pub duration: Duration,
    /// The faults.
    pub plan: Vec<PlannedFault>,
    /// How many clients.
    pub clients: u32,
    /// How many relay sessions at a time.
    pub sessions: usize,
    /// How many orders at a time.
    pub orders: usize,
    /// How many attached workers, and how many of their sessions at a time.
    pub attached: usize,
    /// The output directory for the history, logs, verdict and timeline.
    pub out: PathBuf,
    /// How long the cluster may take to recover after the last fault.
    pub patience: Duration,
    /// Whether the run must be invisible to users: every request is answered, and no worker is killed.
    pub unnoticed: bool,
}

impl Options {
    /// The directory of the workers' event logs.
    pub fn outside(&self) -> PathBuf {
        self.out.join("sessions")
    }

    /// Writes the schedule, and removes the worker logs of an earlier run.
    pub fn prepare(&self) -> Result<()> {
        std::fs::write(self.out.join("schedule.txt"), schedule::text(&self.plan))?;
        if self.outside().exists() {
            std::fs::remove_dir_all(self.outside())?;
        }
        Ok(std::fs::create_dir_all(self.outside())?)
    }
}

/// The target of a fault, and the evidence that it had an effect.
pub type FaultOutcome = (String, Option<String>);

/// How to connect to a cluster.
#[derive(Clone, Debug)]
pub struct ClusterAccess {
    /// The endpoints of its nodes, which keep their index when they are replaced.
    pub endpoints: Vec<String>,
    /// How the clients of the workload connect. The harness itself observes each node directly.
    pub entrance: Entrance,
    /// Names of its agents.
    pub agents: Vec<String>,
    /// The cluster secret.
    pub secret: ClusterSecret,
}

/// The addresses that a client is given, and the network over which it connects.
#[derive(Clone, Debug)]
pub struct Entrance {
    /// Those of the nodes, or that of a proxy.
    pub endpoints: Vec<String>,
    /// The transport for connections.
    pub transport: Transport,
}

impl Entrance {
    /// For clients that reach every node.
    pub fn direct(endpoints: &[String]) -> Self {
        Entrance { endpoints: endpoints.to_vec(), transport: Transport::default() }
    }
}

impl ClusterAccess {
    /// A client of all nodes.
    pub fn client(&self) -> Result<Client> {
        Ok(Client::connect(&self.endpoints)?.with_secret(Some(&self.secret)))
    }

    /// The index of the node that leads in the highest term, and that term.
    pub async fn leader(&self) -> Result<Option<(usize, u64)>> {
        let statuses = self.client()?.statuses(false).await;
        let leading = statuses.into_iter().filter_map(|(endpoint, status)| {
            let status = status.ok().filter(|status| status.leader_id != 0 && status.leader_id == status.node_id)?;
            Some((self.endpoints.iter().position(|known| *known == endpoint)?, status.term))
        });
        Ok(leading.max_by_key(|(_, term)| *term))
    }
}

/// A running cluster into which faults can be injected.
pub trait Testbed: Send + Sync + 'static {
    /// The cluster's endpoints and credentials.
    fn contact(&self) -> &ClusterAccess;

    /// How often the node at this index has been started.
    fn starts(&self, place: usize) -> Result<u32>;

    /// Runs the actions that precede the first fault. Times count from `begin`.
    fn prelude(&self, _begin: Instant) -> impl Future<Output = Result<Vec<FaultRecord>>> {
        std::future::ready(Ok(Vec::new()))
    }

    /// Injects one fault and waits until it is over. Afterwards, all processes are running again.
    fn strike(&self, planned: &PlannedFault) -> impl Future<Output = Result<FaultOutcome>>;

    /// Takes the process exits that no fault caused. Times count from `begin`.
    fn take_ends(&self, begin: Instant) -> Result<Vec<End>>;

    /// Takes the violations that were observed during faults.
    fn take_findings(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The verdict of a run, unless a signal or `stop` comes first.
pub async fn unless_interrupted(
    run: impl Future<Output = Result<Verdict>>,
    stop: impl Future<Output = ()>,
) -> Result<Verdict> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        outcome = Box::pin(run) => return outcome,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        () = stop => {}
    }
    bail!("interrupted: there is no verdict")
}

/// Exit status of a verdict.
pub fn exit_code(verdict: &Verdict) -> ExitCode {
    ExitCode::from(match verdict.word {
        VerdictKind::Valid => 0,
        VerdictKind::Invalid => 1,
        VerdictKind::Unknown => 3,
        VerdictKind::Stalled => EXIT_STALLED,
    })
}

/// One run. `disk` is a directory on the disk that the nodes share.
pub async fn on(bed: Arc<impl Testbed>, options: &Options, disk: &Path) -> Result<Verdict> {
    let ClusterAccess { entrance, secret, .. } = bed.contact().clone();
    let client = Client::connect(&entrance.endpoints)?.with_secret(Some(&secret));
    let sessions = Sessions {
        client: client.with_transport(entrance.transport).with_timeout(REQUEST_TIMEOUT),
        workers: Workers::Processes { program: std::env::current_exe()?, directory: options.outside() },
        directory: options.outside(),
        rounds: ROUNDS,
        pause: ROUND_INTERVAL * u32::try_from(options.sessions)?,
        seed: options.seed,
        stop: Arc::default(),
        statuses: Arc::default(),
        next: Arc::new(1.into()),
    };
    ready(&*bed).await?;
    let calm = Instant::now();
    sessions.run_reference().await?;
    note(&format!("fault-free reference: one session of {ROUNDS} rounds in {} ms", calm.elapsed().as_millis()));
    let begin = Instant::now();
    let witness = DiskStallMonitor::start(disk, begin)?;
    let evidence = under_faults(options, &bed, sessions, (begin, &witness)).await?;
    report(options, &evidence)
}

/// Waits until there is a leader that serves apps, and every agent is live.
async fn ready(bed: &impl Testbed) -> Result<()> {
    let (client, agents, begin) = (bed.contact().client()?, bed.contact().agents.len(), Instant::now());
    loop {
        let status = client.get_status(rekindle_proto::v1::GetStatusRequest::default()).await;
        let serving = status.ok().filter(|status| status.level >= Level::LOWEST_SERVED.0);
        if serving.is_some_and(|status| status.agents.iter().filter(|agent| agent.live).count() == agents) {
            return Ok(());
        }
        if let Some(end) = bed.take_ends(begin)?.first() {
            bail!("{}: see its log", end.text);
        }
        ensure!(
            begin.elapsed() < START_STOP_TIMEOUT,
            "the cluster is not ready after {} s: see the logs",
            START_STOP_TIMEOUT.as_secs()
        );
        sleep(POLL_INTERVAL).await;
    }
}

async fn under_faults(
    options: &Options,
    bed: &Arc<impl Testbed>,
    sessions: Sessions,
    (begin, witness): (Instant, &DiskStallMonitor),
) -> Result<Evidence> {
    let history = Arc::new(History::new(begin));
    let stop_clients = Arc::new(AtomicBool::new(false));
    let ClusterAccess { endpoints, entrance, secret, .. } = bed.contact().clone();
    let watch = Watch::new(begin, endpoints.len());
    let clients = Clients {
        endpoints: entrance.endpoints,
        secret,
        transport: entrance.transport,
        seed: options.seed,
        duration: options.duration,
        history: Arc::clone(&history),
        stop: Arc::clone(&stop_clients),
    };
    tokio::time::timeout(START_STOP_TIMEOUT, clients.deploy())
        .await
        .context("the clients' apps are not deployed")??;
    let watching = tokio::spawn(watch.clone().run(Arc::clone(bed)));
    let following = tokio::spawn(follow(clients.clone()));
    let asking = tokio::spawn(clients.clone().run(options.clients));
    let new_orders = |workers, ledger| {
        Orders::new(sessions.client.clone(), workers, ledger, options.seed, Arc::clone(&sessions.stop))
    };
    let orders = new_orders(sessions.workers.clone(), ledger::path(&options.outside()));
    let attached = new_orders(Workers::Attached, ledger::attached_path(&options.outside()));
    let relays = sessions.clone().run(options.sessions);
    let all = try_join3(relays, orders.clone().run(options.orders), attached.clone().run(options.attached));
    let working = tokio::spawn(all.map_ok(drop));
    let mut bites = bed.prelude(begin).await?;
    // A task that ends early has failed, and reports why when it is joined.
    let tasks = [&watching, &asking, &working];
    let is_whole = || !(following.is_finished() || tasks.iter().any(|it| it.is_finished()));
    bites.extend(strike(&**bed, options, begin, is_whole).await?);
    let healed = history.now();
    sessions.stop.store(true, Ordering::Relaxed);
    settle(working, options.patience, witness).await?;
    let waited_ms = (history.now() - healed) / 1_000_000;
    stop_clients.store(true, Ordering::Relaxed);
    joined(asking, "clients").await?;
    let log = read_to_the_end(following, &clients, options.patience, witness).await;
    // A stuck cluster still gets a verdict.
    let log = log.map_err(|error| format!("{error:#}"));
    let agreed = agree(&watch, options.patience, witness).await?;
    watch.stop();
    joined(watching, "watch").await?;
    let operations = history.take();
    let changes = operations.iter().filter(|operation| is_change(operation) && operation.invoked >= healed);
    let first = changes.map(|operation| operation.returned).min();
    let aftermath = RecoveryObservations {
        sessions: sessions.statuses().clone().into_iter().collect(),
        first_change_ms: first.map(|at| (at - healed) / 1_000_000),
        waited_ms,
    };
    let (observations, findings, stalls) = (watch.seen(), bed.take_findings(), witness.stalls()?);
    let ends = bed.take_ends(begin)?;
    let apps = orders.observations().clone();
    let attached = attached.observations().clone();
    Ok(Evidence { operations, log, observations, aftermath, apps, attached, bites, findings, ends, stalls, agreed })
}

async fn joined<T>(task: JoinHandle<Result<T>>, what: &str) -> Result<T> {
    let ended = tokio::time::timeout(START_STOP_TIMEOUT, task).await;
    ended
        .with_context(|| format!("the {what} did not stop in time"))?
        .with_context(|| format!("the task of the {what} failed"))?
}

async fn strike(
    bed: &impl Testbed,
    options: &Options,
    begin: Instant,
    is_whole: impl Fn() -> bool,
) -> Result<Vec<FaultRecord>> {
    let (mut bites, mut planned_end) = (Vec::new(), Duration::ZERO);
    for planned in &options.plan {
        // If the machine falls behind, skip overdue faults instead of extending the run, unless their kind has not
        // occurred yet.
        let is_late = begin.elapsed() > options.duration && planned.at < options.duration;
        if is_late && bites.iter().any(|bite: &FaultRecord| bite.fault == planned.fault.to_string()) {
            planned_end = planned.at + planned.lasts;
            continue;
        }
        // After a fault that overran, still leave half of the planned time to recover.
        let rest = planned.at.saturating_sub(planned_end) / 2;
        sleep(planned.at.saturating_sub(begin.elapsed()).max(rest)).await;
        if !is_whole() {
            return Ok(bites);
        }
        let (fault, from) = (planned.fault.to_string(), nanos(begin));
        let struck = bed.strike(planned).await;
        let (target, effect) = struck.with_context(|| {
            let ends: Vec<_> = bed.take_ends(begin).into_iter().flatten().map(|end| end.text).collect();
            format!("cannot inject the fault `{fault}`; processes that have exited: {ends:?}")
        })?;
        let bite = FaultRecord { fault, target, from, to: nanos(begin), effect };
        note_bite(&bite);
        bites.push(bite);
        planned_end = planned.at + planned.lasts;
    }
    if let left @ 1.. = options.plan.len() - bites.len() {
        note(&format!("--duration has elapsed: {left} of {} faults are omitted", options.plan.len()));
    }
    sleep(options.duration.saturating_sub(begin.elapsed())).await;
    Ok(bites)
}

pub(crate) fn note_bite(bite: &FaultRecord) {
    let effect = bite.effect.as_deref().unwrap_or("NO EFFECT");
    note(&format!("{:>7} ms  {} on {}: {effect}", bite.from / 1_000_000, bite.fault, bite.target));
}

/// Waits until every session has ended, or for `patience`, not counting disk stalls. The checkers report the sessions that are left.
async fn settle(working: JoinHandle<Result<()>>, patience: Duration, witness: &DiskStallMonitor) -> Result<()> {
    let begin = Instant::now();
    sleep(MIN_SETTLING_TIME).await;
    while !working.is_finished() {
        if witness.elapsed(begin)? > patience {
            working.abort();
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    joined(working, "sessions").await
}

/// Commits end markers until the log watcher has received one. The watcher can miss a marker that has been compacted.
async fn read_to_the_end(
    following: JoinHandle<Result<Log>>,
    clients: &Clients,
    patience: Duration,
    witness: &DiskStallMonitor,
) -> Result<Log> {
    let (begin, mut attempt) = (Instant::now(), 0);
    while !following.is_finished() {
        attempt += 1;
        let marked = clients.mark_the_end(attempt).await;
        sleep(POLL_INTERVAL).await;
        if witness.elapsed(begin)? > patience {
            marked.context("cannot commit a final log entry")?;
            break;
        }
    }
    joined(following, "log watchers").await
}

/// Waits until all nodes have reached the same index, without load.
async fn agree(watch: &Watch, patience: Duration, witness: &DiskStallMonitor) -> Result<Option<u64>> {
    let begin = Instant::now();
    while witness.elapsed(begin)? < patience {
        if let Some(index) = watch.agreement() {
            return Ok(Some(index));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}

#[allow(clippy::print_stderr, reason = "talk goes to standard error")]
fn note(text: &str) {
    eprintln!("{text}");
}
