//! `rekindle-bench load`: checks that a cluster stays stable under heavy load.
//!
//! Three nodes on this machine continuously commit small probe commands, while each kind of load is applied in turn. A load should cause no
//! election, and should slow the commits down no more than the disk itself explains.

mod floor;
mod idle_agent;
mod kinds;
mod probe;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rekindle_console::runtime::block_on;
use rekindle_console::terminal::output::{Output, columns};
use rekindle_keeper::process_tree::Process;
use rekindle_local::LocalNodes;
use rekindle_local::secret;
use rekindle_net::backoff::Backoff;
use rekindle_net::secret::ClusterSecret;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde::Serialize;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

pub(crate) use self::kinds::Kind;
use self::probe::Latencies;
use crate::options::Global;
use crate::scratch::Scratch;

/// Pause after each load, so that its leftovers do not affect the next one.
const COOLDOWN: Duration = Duration::from_secs(2);
/// A commit that takes longer has failed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The factor by which the p99 commit latency may exceed that of an idle cluster.
const MAX_P99_SLOWDOWN: u64 = 3;

/// The unit of CPU times in `/proc`, which is the same on all supported Linux systems.
pub(super) const TICK_MS: u64 = 10;

/// A cluster under load.
#[derive(Clone)]
pub(super) struct Cluster {
    endpoints: Vec<String>,
    secret: ClusterSecret,
    client: Client,
    /// Where the nodes have their data.
    folder: PathBuf,
}

impl Cluster {
    /// A client with its own connections, because one connection carries only a limited number of concurrent calls.
    fn another_client(&self) -> Result<Client> {
        Ok(Client::connect(&self.endpoints)?.with_secret(Some(&self.secret)).with_timeout(COMMIT_TIMEOUT))
    }
}

/// Starts a cluster and applies each kind of load for the duration `each`. Succeeds if the cluster stays stable under all of them.
pub(super) fn run(
    kinds: &[Kind],
    each: Duration,
    scratch: &Scratch,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    let report = block_on(async {
        let secret_file = scratch.path().join("secret");
        let secret = secret::read_or_create(&secret_file)?;
        let nodes = LocalNodes::start(scratch.path(), &secret_file, &global.log)?;
        let endpoints = nodes.endpoints().to_vec();
        let client = Client::connect(&endpoints)?.with_secret(Some(&secret)).with_timeout(COMMIT_TIMEOUT);
        let site = Cluster { endpoints, secret, client, folder: scratch.path().to_owned() };
        let measured = scratch.unless_interrupted(Box::pin(measure(&site, kinds, each))).await;
        nodes.stop().await;
        measured
    })?;
    output.value(&report, text)?;
    let is_calm = report.loads.iter().all(|row| row.verdict.is_calm());
    Ok(if is_calm { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn measure(site: &Cluster, kinds: &[Kind], each: Duration) -> Result<Report> {
    // Waits for the first leader, too.
    commit(&site.client).await.context("the cluster did not start")?;
    let idle = under(site, "nothing", each, std::future::pending()).await?;
    let usual = idle.p99_us;
    let mut loads = vec![idle];
    for kind in kinds {
        let site_of_its_own = Cluster { client: site.another_client()?, ..site.clone() };
        let ready = Box::pin(kind.prepare(&site_of_its_own))
            .await
            .with_context(|| format!("cannot prepare the load `{kind}`"))?;
        let row = Box::pin(under(site, &kind.to_string(), each, ready.press())).await?;
        loads.push(Row { verdict: row.judge(usual), ..row });
        sleep(COOLDOWN).await;
    }
    Ok(Report { loads })
}

/// Measures commits for the duration `each` while `press` applies a load. The load is then dropped, as if its clients had disconnected.
async fn under(site: &Cluster, load: &str, each: Duration, press: impl Future<Output = Result<u64>>) -> Result<Row> {
    let (before, used, begin) = (reached(site).await?, used_by_nodes()?, Instant::now());
    let Latencies { times, failed } = tokio::select! {
        measured = probe::measure(site, each) => measured?,
        ended = press => {
            ended.with_context(|| format!("the load `{load}` failed"))?;
            bail!("the load `{load}` stopped unexpectedly")
        }
    };
    let took_ms = u64::try_from(begin.elapsed().as_millis())?.max(1);
    let used = used_by_nodes()?.into_iter().map(|(node, now)| now.since(used.get(&node)));
    let used: Vec<ResourceUsage> = used.collect();
    let after = reached(site).await?;
    let elections = after.term.saturating_sub(before.term);
    let written: Vec<u64> = used.iter().map(|used| used.written * 1_000 / took_ms).collect();
    let (folder, rates) = (site.folder.clone(), written.clone());
    let floor_us = spawn_blocking(move || floor::p99(&folder, &rates, each)).await??;
    Ok(Row {
        load: load.to_owned(),
        verdict: if elections == 0 { Verdict::Calm } else { Verdict::Elections },
        busiest_percent: used.iter().map(|used| used.processor_ms).max().unwrap_or_default() * 100 / took_ms,
        elections,
        entries_per_second: after.entries.saturating_sub(before.entries) * 1_000 / took_ms,
        commits: times.len(),
        failed,
        median_us: times.value_at_quantile(0.5),
        p99_us: times.value_at_quantile(0.99),
        max_us: times.max(),
        written_per_second: written.into_iter().max().unwrap_or_default(),
        floor_us,
    })
}

/// The cheapest command that goes through the log: one that is committed and then rejected.
pub(super) async fn commit(client: &Client) -> Result<(), ClientError> {
    match terminate(client, "nobody").await {
        Ok(()) | Err(ClientError::Refused { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn terminate(client: &Client, id: &str) -> Result<(), ClientError> {
    let action = v1::AppAction::Terminate.into();
    let request = v1::AppControlRequest { id: id.to_owned(), action, ..Default::default() };
    client.control_app_session(request).await.map(drop)
}

/// The cluster's progress, according to the most advanced node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LogPosition {
    term: u64,
    entries: u64,
}

async fn reached(site: &Cluster) -> Result<LogPosition> {
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
    let asked = async {
        loop {
            let statuses = site.client.statuses(false).await;
            let known = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
            match known.map(|node| LogPosition { term: node.term, entries: node.last_log_index }).max() {
                Some(reached) => return reached,
                None => sleep(backoff.next_wait()).await,
            }
        }
    };
    timeout(COMMIT_TIMEOUT, asked).await.context("no node reports its status")
}

#[derive(Serialize)]
struct Report {
    loads: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    load: String,
    verdict: Verdict,
    /// The number of new Raft terms.
    elections: u64,
    /// Log entries per second, including those of the load.
    entries_per_second: u64,
    commits: u64,
    failed: u64,
    median_us: u64,
    p99_us: u64,
    max_us: u64,
    /// The CPU usage of the busiest node, normally the leader, as a percentage of one CPU.
    busiest_percent: u64,
    /// The highest disk write rate of any node, in bytes per second.
    written_per_second: u64,
    /// The p99 latency of plain fsyncs at the same write rates, without the cluster.
    floor_us: u64,
}

/// What a load does to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    /// No elections, and commits are about as fast as on the idle cluster.
    Calm,
    /// Commits are slower, but so are plain fsyncs at the same write rates.
    SlowDisk,
    Slow,
    Elections,
}

impl Verdict {
    fn is_calm(self) -> bool {
        matches!(self, Verdict::Calm | Verdict::SlowDisk)
    }

    fn word(self) -> &'static str {
        match self {
            Verdict::Calm => "calm",
            Verdict::SlowDisk => "calm, slow disk",
            Verdict::Slow => "SLOW",
            Verdict::Elections => "ELECTIONS",
        }
    }
}

impl Row {
    /// Compares the row with `usual_us`, the p99 commit latency of the idle cluster.
    fn judge(&self, usual_us: u64) -> Verdict {
        if self.elections > 0 {
            Verdict::Elections
        } else if self.failed == 0 && self.p99_us <= MAX_P99_SLOWDOWN * usual_us {
            Verdict::Calm
        } else if self.failed == 0 && self.p99_us <= MAX_P99_SLOWDOWN * self.floor_us {
            Verdict::SlowDisk
        } else {
            Verdict::Slow
        }
    }
}

/// The resources that a node has used since it started.
#[derive(Clone, Copy, Default)]
struct ResourceUsage {
    processor_ms: u64,
    /// The bytes written to disk.
    written: u64,
}

impl ResourceUsage {
    fn since(self, before: Option<&ResourceUsage>) -> Self {
        // A process without an earlier sample is a restarted node.
        let before = before.copied().unwrap_or_default();
        ResourceUsage { processor_ms: self.processor_ms - before.processor_ms, written: self.written - before.written }
    }
}

/// The resource usage of each node, by process id. The nodes are the only children of this process.
fn used_by_nodes() -> Result<BTreeMap<i32, ResourceUsage>> {
    let me = i32::try_from(std::process::id())?;
    let nodes = Process::all().filter(|process| process.parent == me);
    nodes
        .map(|node| {
            Ok((node.pid, ResourceUsage { processor_ms: node.ticks * TICK_MS, written: written_by(node.pid)? }))
        })
        .collect()
}

fn written_by(process: i32) -> Result<u64> {
    let path = format!("/proc/{process}/io");
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(bytes.with_context(|| format!("{path} has no `write_bytes` field"))?.parse()?)
}

fn text(report: &Report) -> String {
    let ms = |us: u64| format!("{}.{:01} ms", us / 1000, us % 1000 / 100);
    let headings = [
        "LOAD",
        "VERDICT",
        "ELECTIONS",
        "ENTRIES/S",
        "COMMITS",
        "FAILED",
        "MEDIAN",
        "P99",
        "MAX",
        "DISK P99",
        "WRITTEN",
        "LEADER CPU",
    ];
    let row = |row: &Row| {
        let counts = [row.elections, row.entries_per_second, row.commits, row.failed].map(|count| count.to_string());
        let times = [row.median_us, row.p99_us, row.max_us, row.floor_us].map(ms);
        let written =
            format!("{}.{:01} MB/s", row.written_per_second / 1_000_000, row.written_per_second / 100_000 % 10);
        let names = [row.load.clone(), row.verdict.word().to_owned()].into_iter();
        names.chain(counts).chain(times).chain([written, format!("{} %", row.busiest_percent)]).collect()
    };
    let headings = headings.map(str::to_owned).to_vec();
    columns(&std::iter::once(headings).chain(report.loads.iter().map(row)).collect::<Vec<_>>())
}
