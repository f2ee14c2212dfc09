//! `rekindle bench messages`: message throughput and latency through an agent, and the resource usage of a long session.
//!
//! The same run measures two lower bounds: an echo over a socket between two threads, and a synced write.

pub(crate) mod args;
mod curve;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use rekindle_console::runtime::{block_on, block_on_agent};
use rekindle_console::start::{prepare, random_session};
use rekindle_console::terminal::output::{Output, columns};
use rekindle_console::terminal::stderr_log::say;
use rekindle_local::{LocalSite, SiteConfig};
use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::v1;
use rekindle_protocol::recovery::policy::Retention;
use rekindle_rpc::Client;
use serde::Serialize;

use self::args::BenchMessages;
use self::curve::Curve;
use crate::neighbour::{Neighbour, SECOND_AGENT};
use crate::options::Global;
use crate::scratch::Scratch;
use crate::{floors, plain};

/// A protocol that loops over `under_way` requests followed by their responses.
fn protocol(under_way: u64) -> String {
    let times = |interaction: &str| interaction.repeat(usize::try_from(under_way).unwrap_or(1));
    let (asks, answers) = (times("      ask() from A to B;\n"), times("      answer() from B to A;\n"));
    format!(
        "module rounds;\nglobal protocol Rounds(role A, role B) {{\n  rec Next {{\n    choice at A {{\n{asks}{answers}      continue \
         Next;\n    }} or {{\n      stop() from A to B;\n    }}\n  }}\n}}\n"
    )
}

/// How often memory and disk usage are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Nodes that send nothing for this long are considered stuck.
const SILENCE_TIMEOUT: Duration = Duration::from_mins(5);

#[derive(Serialize)]
struct Report {
    rows: Vec<Row>,
    /// The same requests and responses over plain gRPC, if `--apart` is set.
    plain: Vec<Plain>,
    /// Median microseconds of an echo of 100 bytes over a Unix socket.
    echo_us: u64,
    /// Median microseconds of a synced write of 4 KiB.
    sync_us: u64,
}

/// Plain gRPC calls from one process to another.
#[derive(Serialize)]
struct Plain {
    bytes: usize,
    under_way: u64,
    rounds_per_second: f64,
    median_us: u64,
    p99_us: u64,
}

#[derive(Serialize)]
struct Row {
    retention: Retention,
    bytes: usize,
    /// The number of requests sent before waiting for their responses.
    under_way: u64,
    rounds: u64,
    seconds: f64,
    rounds_per_second: f64,
    /// The median time from the first request of a batch to its last response.
    median_us: u64,
    p99_us: u64,
    recoveries: u32,
    /// The milliseconds from detecting a crash until the session runs again: the medians of the first and last tenth of the recoveries.
    first_recoveries_ms: Option<u64>,
    last_recoveries_ms: Option<u64>,
    /// The memory of this process, which is the agent, in MiB: after a tenth of the run, at the end, and at its peak.
    memory_mib: [u64; 3],
    /// The total memory of the nodes, at the same three points.
    nodes_mib: [u64; 3],
    /// The total size of all data directories, at the same three points.
    disk_mib: [u64; 3],
}

/// Measures every combination that was asked for.
pub(super) fn run(args: &BenchMessages, scratch: &Scratch, global: &Global, output: &Output) -> Result<ExitCode> {
    let mut rows = Vec::new();
    let mut plain = Vec::new();
    for (&bytes, &under_way) in
        args.bytes.iter().flat_map(|bytes| args.under_way.iter().map(move |count| (bytes, count)))
    {
        for &retention in &args.retention {
            say(&format!("{} rounds of {bytes} bytes, {}, {under_way} in flight", args.rounds, retention.word()));
            rows.push(block_on_agent(measure(args, &Case { retention, bytes, under_way }, scratch, global))?);
        }
        if args.apart {
            plain.push(block_on(scratch.unless_interrupted(without(args.rounds, bytes, under_way)))?);
        }
    }
    let report = Report { rows, plain, echo_us: floors::echo()?, sync_us: floors::sync(scratch.path())? };
    output.value(&report, text)?;
    Ok(ExitCode::SUCCESS)
}

async fn without(rounds: u64, bytes: usize, under_way: u64) -> Result<Plain> {
    let plain::Timings { seconds, calls } = plain::measure(rounds, bytes, under_way).await?;
    #[allow(clippy::cast_precision_loss, reason = "a rate for people")]
    let rounds_per_second = rounds as f64 / seconds;
    let (median_us, p99_us) = (calls.value_at_quantile(0.5), calls.value_at_quantile(0.99));
    Ok(Plain { bytes, under_way, rounds_per_second, median_us, p99_us })
}

/// What one row measures.
struct Case {
    retention: Retention,
    bytes: usize,
    under_way: u64,
}

impl Case {
    fn deployment(&self, args: &BenchMessages, program: &Path, times: &Path) -> String {
        let Case { retention, bytes, under_way } = self;
        let retention = retention.word();
        let (rounds, crash_every, program, times) = (args.rounds, args.crash_every, program.display(), times.display());
        let part = format!(
            "command = [\"{program}\", \"bench\", \"player\", \"--rounds\", \"{rounds}\", \"--bytes\", \"{bytes}\", \
             \"--crash-every\", \"{crash_every}\", \"--under-way\", \"{under_way}\", \"--times\", \"{times}\"]\n\
             recovery = \"checkpoint\"\nfresh_at_borders = true\n"
        );
        let place = |agent: &str| if args.apart { format!("agent = \"{agent}\"\n") } else { String::new() };
        format!(
            "protocol = \"rounds.scr\"\nretention = \"{retention}\"\nmax_restarts = 1000\nwindow = \"1s\"\n\
             [roles.A]\n{part}{}[roles.B]\n{part}{}",
            place("local"),
            place(SECOND_AGENT)
        )
    }
}

async fn measure(args: &BenchMessages, case: &Case, scratch: &Scratch, global: &Global) -> Result<Row> {
    let folder = tempfile::tempdir_in(scratch.path())?;
    let (times, rounds) = (folder.path().join("times"), args.rounds);
    std::fs::write(folder.path().join("rounds.scr"), protocol(case.under_way))?;
    std::fs::write(folder.path().join("rounds.toml"), case.deployment(args, &std::env::current_exe()?, &times))?;
    let prepared = prepare(&folder.path().join("rounds.toml"), &[])?;
    let site_folder = folder.path().join("site");
    std::fs::create_dir(&site_folder)?;
    let config = SiteConfig::new(site_folder.clone(), &global.log);
    let (told, _faults) = tokio::sync::mpsc::unbounded_channel();
    let site = LocalSite::start(config, told).await?;
    let played = async {
        let client = site.client()?.with_timeout(global.timeout);
        let _second = if args.apart { Some(Neighbour::start(&site, folder.path(), &client).await?) } else { None };
        let session = random_session();
        prepared.start(&client, &session).await?;
        watch(&client, &session, &site_folder).await
    };
    let played = scratch.unless_interrupted(Box::pin(played)).await;
    site.stop().await;
    let (curve, shown) = played?;
    let (median_us, p99_us) = rounds_of(&std::fs::read_to_string(&times)?)?;
    if let Some(out) = &args.out {
        let Case { retention, bytes, under_way } = case;
        let retention = retention.word();
        let title = format!("{rounds} rounds of {bytes} bytes, {retention}, {under_way} in flight");
        write_files(out, &format!("{retention}-{bytes}-{under_way}"), &title, &curve)?;
    }
    // Use the cluster's timestamps, because the last sample is up to half a second late.
    let started_at_ms = shown.summary.as_ref().context("the session status has no summary")?.started_at_ms;
    let seconds = Duration::from_millis(shown.ended_at_ms.saturating_sub(started_at_ms).max(1)).as_secs_f64();
    #[allow(clippy::cast_precision_loss, reason = "a rate for people")]
    let rounds_per_second = rounds as f64 / seconds;
    Ok(Row {
        retention: case.retention,
        bytes: case.bytes,
        under_way: case.under_way,
        rounds,
        seconds,
        rounds_per_second,
        median_us,
        p99_us,
        recoveries: shown.summary.as_ref().map_or(0, |summary| summary.recoveries),
        first_recoveries_ms: curve.recoveries().map(|[first, _]| first),
        last_recoveries_ms: curve.recoveries().map(|[_, last]| last),
        memory_mib: curve.spread(|look| look.agent_mib),
        nodes_mib: curve.spread(|look| look.nodes_mib),
        disk_mib: curve.spread(|look| look.disk_mib),
    })
}

/// Samples memory and disk usage until the session has ended.
async fn watch(client: &Client, session: &str, folder: &Path) -> Result<(Curve, v1::Session)> {
    let mut curve = Curve::new(SAMPLE_INTERVAL);
    let mut answered = Instant::now();
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let shown = match client.get_session(session, true).await {
            Ok(shown) => shown,
            // One failed poll on a busy machine must not abort hours of measurement.
            Err(error) if answered.elapsed() < SILENCE_TIMEOUT => {
                tracing::warn!(%error, "cannot get the session's status");
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        answered = Instant::now();
        curve.look(&shown, folder)?;
        let summary = shown.summary.as_ref().context("the session status has no summary")?;
        ensure!(summary.phase() != v1::SessionPhase::Paused, "the session is paused: {}", summary.reason);
        if shown.ended_at_ms > 0 {
            ensure!(summary.reason.is_empty(), "the session ended: {}", summary.reason);
            return Ok((curve, shown));
        }
    }
}

/// Writes a row's samples as CSV and as a chart, and its recovery times as CSV.
fn write_files(out: &Path, name: &str, title: &str, curve: &Curve) -> Result<()> {
    std::fs::create_dir_all(out).with_context(|| format!("cannot create the directory {}", out.display()))?;
    let files = [("csv", curve.to_csv()), ("recoveries.csv", curve.recoveries_to_csv()), ("svg", curve.to_svg(title))];
    for (end, text) in files {
        let path = out.join(format!("{name}.{end}"));
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// The median and 99th percentile of the round times that role A recorded.
fn rounds_of(times: &str) -> Result<(u64, u64)> {
    let mut rounds = Histogram::<u64>::new(3)?;
    for line in times.lines() {
        let (micros, count) =
            line.split_once(' ').with_context(|| format!("invalid line in the timing file: {line}"))?;
        rounds.record_n(micros.parse()?, count.parse()?)?;
    }
    ensure!(!rounds.is_empty(), "nothing was measured");
    Ok((rounds.value_at_quantile(0.5), rounds.value_at_quantile(0.99)))
}

fn text(report: &Report) -> String {
    let heading = [
        "RETENTION",
        "BYTES",
        "IN FLIGHT",
        "ROUNDS",
        "ROUNDS/S",
        "MEDIAN",
        "P99",
        "RECOVERIES",
        "FIRST",
        "LAST",
        "AGENT",
        "NODES",
        "DISK",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    let time = |recovery: Option<u64>| recovery.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"));
    let us = |us: u64| format!("{us} µs");
    let sizes = |[early, last, most]: [u64; 3]| format!("{early} → {last} MiB, peak {most}");
    rows.extend(report.rows.iter().map(|row| {
        vec![
            row.retention.word().to_owned(),
            row.bytes.to_string(),
            row.under_way.to_string(),
            row.rounds.to_string(),
            format!("{:.0}", row.rounds_per_second),
            us(row.median_us),
            us(row.p99_us),
            row.recoveries.to_string(),
            time(row.first_recoveries_ms),
            time(row.last_recoveries_ms),
            sizes(row.memory_mib),
            sizes(row.nodes_mib),
            sizes(row.disk_mib),
        ]
    }));
    rows.extend(report.plain.iter().map(|plain| {
        let known = ["plain gRPC".to_owned(), plain.bytes.to_string(), plain.under_way.to_string(), String::new()];
        let times = [format!("{:.0}", plain.rounds_per_second), us(plain.median_us), us(plain.p99_us)];
        known.into_iter().chain(times).chain([(); 5].map(|()| String::new())).collect()
    }));
    let floors = format!("lower bounds: socket echo {} µs, synced write {} µs\n", report.echo_us, report.sync_us);
    columns(&rows) + &floors
}
