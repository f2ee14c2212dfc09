//! `rekindle-bench cluster`: write and read performance of three nodes, compared with three etcd nodes.
//!
//! Both systems run on this machine with default settings. The same loop drives them in alternating rounds, so background load affects both
//! equally. In both, a write is acknowledged once a majority has it on disk, and reads are linearizable. Rekindle's write is
//! [the cheapest command](load::commit), and its read lists the apps.

pub(crate) mod args;
mod etcd;
mod report;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use futures::StreamExt;
use hdrhistogram::Histogram;
use rekindle_console::runtime::block_on;
use rekindle_console::terminal::output::Output;
use rekindle_console::terminal::stderr_log::say;
use rekindle_keeper::process_tree::Process;
use rekindle_local::{LocalNodes, secret};
use rekindle_model::ids::NodeId;
use rekindle_net::secret::ClusterSecret;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::args::BenchCluster;
use self::etcd::Etcd;
use self::report::{Report, Row, gaps_of, name, text, write_files};
use crate::load::{self, TICK_MS};
use crate::options::Global;
use crate::scratch::Scratch;

/// Connections that clients share, if they do not have one each.
const SHARED_CONNECTIONS: usize = 8;
/// A request that takes longer counts as failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one attempt after the leader was killed; the next attempt uses another node.
const FAILOVER_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(200);
/// The number of writes that measure the disk alone.
const SYNC_SAMPLES: usize = 500;
/// Clients that write while the leader is killed.
const WRITERS: usize = 16;
/// Pause between two kills, so that all nodes are back.
const KILL_INTERVAL: Duration = Duration::from_secs(4);

/// What is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Operation {
    /// Writes, one RPC each
    Write,
    /// Linearizable reads
    Read,
}

/// One benchmark configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Case {
    what: Operation,
    clients: usize,
    /// Whether each client has a connection of its own.
    own: bool,
}

/// The system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
enum System {
    Rekindle,
    Etcd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum LeaderLoss {
    Killed,
    HandedOver,
}

/// A client of either system.
#[derive(Clone)]
enum BenchClient {
    Rekindle(Client),
    Etcd(etcd::Client),
}

struct Clusters {
    nodes: LocalNodes,
    secret: ClusterSecret,
    /// `None` if etcd is not installed or did not start.
    etcd: Option<Etcd>,
}

/// The measurements of one case, over all rounds.
struct CaseResult {
    times: Histogram<u64>,
    failed: u64,
    seconds: f64,
    /// The CPU time of all nodes.
    busy_ms: u64,
    /// The number of fsyncs on the leader.
    syncs: u64,
}

/// Runs the benchmark and prints its report.
pub(super) fn run(args: &BenchCluster, scratch: &Scratch, global: &Global, output: &Output) -> Result<ExitCode> {
    let report = block_on(async {
        let secret_file = scratch.path().join("secret");
        let secret = secret::read_or_create(&secret_file)?;
        let nodes = LocalNodes::start(scratch.path(), &secret_file, &global.log)?;
        let etcd = match scratch.unless_interrupted(Box::pin(Etcd::start(&args.etcd, scratch.path()))).await {
            Ok(etcd) => Some(etcd),
            Err(_) if scratch.go_on().is_err() => None,
            Err(error) => {
                say(&format!("skipping etcd: {error:#}"));
                None
            }
        };
        let mut site = Clusters { nodes, secret, etcd };
        let measured = scratch.unless_interrupted(Box::pin(site.measure(args, scratch.path()))).await;
        site.nodes.stop().await;
        measured
    })?;
    if let Some(out) = &args.out {
        write_files(out, &report)?;
    }
    output.value(&report, text)?;
    Ok(ExitCode::SUCCESS)
}

impl Clusters {
    async fn measure(&mut self, args: &BenchCluster, folder: &Path) -> Result<Report> {
        self.leader().await.context("the cluster did not start")?;
        let whats = if args.what.is_empty() { Operation::value_variants() } else { &args.what };
        let pairs = whats.iter().flat_map(|what| args.clients.iter().map(move |clients| (*what, *clients)));
        let cases = pairs.flat_map(|(what, clients)| {
            // With at most `SHARED_CONNECTIONS` clients, each has its own connection anyway.
            let owns = if clients > SHARED_CONNECTIONS { &[false, true][..] } else { &[true] };
            owns.iter().map(move |own| Case { what, clients, own: *own })
        });
        let (mut rows, term) = (Vec::new(), self.term().await?);
        for case in cases {
            for (system, measured) in self.case(case, args).await? {
                rows.push(Row::new(case, system, &measured)?);
            }
            say(&format!("measured: {} with {} clients", name(case.what), case.clients));
        }
        let elections = self.term().await?.saturating_sub(term);
        let mut gaps = Vec::new();
        for system in self.systems() {
            for _ in 0..args.kills {
                gaps.push(((system, LeaderLoss::Killed), self.lose_leader(system, LeaderLoss::Killed).await?));
            }
        }
        for _ in 0..args.kills {
            let (system, loss) = (System::Rekindle, LeaderLoss::HandedOver);
            gaps.push(((system, loss), self.lose_leader(system, loss).await?));
        }
        Ok(Report { rows, elections, gaps: gaps_of(&gaps), sync_us: sync_time(folder)? })
    }

    fn systems(&self) -> Vec<System> {
        std::iter::once(System::Rekindle).chain(self.etcd.iter().map(|_| System::Etcd)).collect()
    }

    /// Runs all rounds of one case, alternating between the systems.
    async fn case(&self, case: Case, args: &BenchCluster) -> Result<Vec<(System, CaseResult)>> {
        let mut all: Vec<(System, CaseResult)> = Vec::new();
        for _ in 0..args.rounds {
            for system in self.systems() {
                let once = self.round(case, system, Duration::from_secs(args.seconds)).await?;
                match all.iter_mut().find(|(known, _)| *known == system) {
                    Some((_, known)) => known.add(&once)?,
                    None => all.push((system, once)),
                }
            }
        }
        Ok(all)
    }

    async fn round(&self, case: Case, system: System, span: Duration) -> Result<CaseResult> {
        let connections = if case.own { case.clients } else { SHARED_CONNECTIONS };
        let callers = self.callers(system, connections).await?;
        let (syncs, busy) = (self.syncs(system).await?, self.busy_ms(system));
        let begin = Instant::now();
        let end = begin + span;
        let mut clients = JoinSet::new();
        for number in 0..case.clients {
            clients.spawn(ask(callers[number % connections].clone(), case.what, end));
        }
        let mut measured = CaseResult::new()?;
        while let Some(asked) = clients.join_next().await {
            let (times, failed) = asked??;
            measured.times.add(times)?;
            measured.failed += failed;
        }
        measured.seconds = begin.elapsed().as_secs_f64();
        measured.busy_ms = self.busy_ms(system).saturating_sub(busy);
        measured.syncs = self.syncs(system).await?.saturating_sub(syncs);
        Ok(measured)
    }

    /// Creates `count` clients, each with its own connection, established by a first write.
    async fn callers(&self, system: System, count: usize) -> Result<Vec<BenchClient>> {
        let leader = match &self.etcd {
            Some(etcd) if system == System::Etcd => etcd.leader().await?,
            _ => 0,
        };
        let connect = || {
            if let (Some(etcd), System::Etcd) = (&self.etcd, system) {
                return Ok(BenchClient::Etcd(etcd.client()?.with(leader)));
            }
            let client = Client::connect(self.nodes.endpoints())?.with_secret(Some(&self.secret));
            anyhow::Ok(BenchClient::Rekindle(client.with_timeout(REQUEST_TIMEOUT)))
        };
        let mut callers = (0..count).map(|_| connect()).collect::<Result<Vec<_>>>()?;
        let first = callers.iter_mut().map(|caller| caller.ask(Operation::Write, REQUEST_TIMEOUT));
        let first: Vec<Result<()>> = futures::stream::iter(first).buffer_unordered(SHARED_CONNECTIONS).collect().await;
        first.into_iter().collect::<Result<()>>().context("the cluster is not responding")?;
        Ok(callers)
    }

    /// The total CPU time of a system's nodes, in milliseconds.
    fn busy_ms(&self, system: System) -> u64 {
        let me = i32::try_from(std::process::id()).unwrap_or_default();
        let theirs = self.etcd.as_ref().map_or_default(Etcd::pids);
        let is_theirs = |pid: i32| u32::try_from(pid).is_ok_and(|pid| theirs.contains(&pid));
        let nodes = Process::all().filter(|process| process.parent == me);
        nodes.filter(|node| is_theirs(node.pid) == (system == System::Etcd)).map(|node| node.ticks * TICK_MS).sum()
    }

    /// Kills the leader or transfers leadership under write load. Returns the time until the next leader acknowledges a write.
    async fn lose_leader(&mut self, system: System, loss: LeaderLoss) -> Result<Duration> {
        let callers = self.callers(system, WRITERS).await?;
        let (tell, mut acknowledged) = mpsc::unbounded_channel();
        let mut writers = JoinSet::new();
        for mut caller in callers {
            let tell = tell.clone();
            writers.spawn(async move {
                loop {
                    let begin = Instant::now();
                    let written = caller.ask(Operation::Write, FAILOVER_ATTEMPT_TIMEOUT).await;
                    // The receiver is dropped once the gap has been measured.
                    if written.is_ok() && tell.send((begin, Instant::now())).is_err() {
                        return;
                    }
                }
            });
        }
        sleep(Duration::from_millis(500)).await;
        let (asked, gone) = match loss {
            LeaderLoss::Killed => (self.kill(system).await?, Instant::now()),
            LeaderLoss::HandedOver => (self.hand_over().await?, Instant::now()),
        };
        let next = async {
            loop {
                let (begin, end) = acknowledged.recv().await.context("all writers have stopped")?;
                if begin > gone {
                    return anyhow::Ok(end - asked);
                }
            }
        };
        let gap = timeout(REQUEST_TIMEOUT * 3, next)
            .await
            .context("no write has succeeded since the leader was killed")??;
        drop(writers);
        if let Some(etcd) = self.etcd.as_mut().filter(|_| system == System::Etcd) {
            etcd.revive()?;
        }
        if loss == LeaderLoss::Killed {
            sleep(KILL_INTERVAL).await;
        }
        Ok(gap)
    }

    /// A client that is connected to the leader.
    async fn leader(&self) -> Result<(Client, NodeId)> {
        let client = Client::connect(self.nodes.endpoints())?.with_secret(Some(&self.secret));
        let leader = client.get_status(v1::GetStatusRequest::default()).await?.leader_id;
        Ok((client, NodeId(leader)))
    }

    /// The current Raft term, which increases with each election.
    async fn term(&self) -> Result<u64> {
        Ok(self.leader().await?.0.get_status(v1::GetStatusRequest::default()).await?.term)
    }

    /// The number of fsyncs on the leader so far; 0 for etcd, where it is not measured.
    async fn syncs(&self, system: System) -> Result<u64> {
        if system == System::Etcd {
            return Ok(0);
        }
        let metrics = self.leader().await?.0.get_metrics().await?;
        let count = metrics.lines().find_map(|line| line.strip_prefix("rekindle_fsync_seconds_count "));
        Ok(count.context("the leader's metrics have no fsync count")?.parse()?)
    }

    async fn hand_over(&self) -> Result<Instant> {
        let (client, _) = self.leader().await?;
        let now = Instant::now();
        client.transfer_leader(None).await?;
        Ok(now)
    }

    async fn kill(&mut self, system: System) -> Result<Instant> {
        if let Some(etcd) = self.etcd.as_mut().filter(|_| system == System::Etcd) {
            let leader = etcd.leader().await?;
            let now = Instant::now();
            etcd.kill(leader)?;
            return Ok(now);
        }
        let (_, leader) = self.leader().await?;
        let now = Instant::now();
        ensure!(self.nodes.kill(leader).await, "there is no node {leader}");
        Ok(now)
    }
}

impl BenchClient {
    async fn ask(&mut self, what: Operation, within: Duration) -> Result<()> {
        match self {
            BenchClient::Rekindle(client) if what == Operation::Read => drop(client.list_apps().await?),
            BenchClient::Rekindle(client) => load::commit(client).await?,
            BenchClient::Etcd(client) if what == Operation::Read => client.read(within).await?,
            BenchClient::Etcd(client) => client.write(within).await?,
        }
        Ok(())
    }
}

/// Sends requests one at a time until `end`. Returns the latencies and the number of failures.
async fn ask(mut caller: BenchClient, what: Operation, end: Instant) -> Result<(Histogram<u64>, u64)> {
    let (mut times, mut failed) = (histogram()?, 0);
    while Instant::now() < end {
        let begin = Instant::now();
        match caller.ask(what, REQUEST_TIMEOUT).await {
            Ok(()) => times.record(micros(begin.elapsed()))?,
            Err(_) => failed += 1,
        }
    }
    Ok((times, failed))
}

/// The median time to append 4 KiB to a file and sync it, in microseconds: a lower bound for any write on this machine.
fn sync_time(folder: &Path) -> Result<u64> {
    let mut file = File::create(folder.join("sync"))?;
    let mut times = histogram()?;
    for _ in 0..SYNC_SAMPLES {
        let begin = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        times.record(micros(begin.elapsed()))?;
    }
    Ok(times.value_at_quantile(0.5))
}

fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 60_000_000, 3)?)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX).clamp(1, 60_000_000)
}

impl CaseResult {
    fn new() -> Result<Self> {
        Ok(CaseResult { times: histogram()?, failed: 0, seconds: 0.0, busy_ms: 0, syncs: 0 })
    }

    fn add(&mut self, other: &CaseResult) -> Result<()> {
        self.times.add(&other.times)?;
        self.failed += other.failed;
        self.seconds += other.seconds;
        self.busy_ms += other.busy_ms;
        self.syncs += other.syncs;
        Ok(())
    }
}
