//! `rekindle bench recovery`: the time from a worker's crash to the first event of its replacement.

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use hdrhistogram::Histogram;
use rekindle_console::runtime::block_on_agent;
use rekindle_console::start::{prepare, random_session};
use rekindle_console::terminal::output::{Output, columns};
use rekindle_local::{LocalSite, SiteConfig};
use rekindle_proto::v1::Recovery;
use rekindle_rpc::Client;
use serde::Serialize;

use crate::options::Global;
use crate::scratch::Scratch;

const PROTOCOL: &str = "module ball;
global protocol Ball(role A, role B) {
  rec Again {
    ping() from A to B;
    pong() from B to A;
    continue Again;
  }
}
";

/// Events of one incarnation before it crashes.
const CRASH_EVERY: u64 = 40;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(2);
const STARTS_MEASURED: usize = 20;

/// Measures `crashes` recoveries and prints the distribution of each part.
pub(super) fn run(crashes: u32, scratch: &Scratch, global: &Global, output: &Output) -> Result<ExitCode> {
    let times = scratch.path().join("times");
    let own_start = own_start(scratch.path())?;
    block_on_agent(measure(crashes, scratch, &times, global))?;
    let report = Report::new(&std::fs::read_to_string(&times)?, &own_start)?;
    output.value(&report, text)?;
    Ok(ExitCode::SUCCESS)
}

/// How long the worker takes from being spawned to its first instruction, without Rekindle.
fn own_start(folder: &Path) -> Result<Histogram<u64>> {
    let times = folder.join("own-start");
    let mut starts = histogram()?;
    for _ in 0..STARTS_MEASURED {
        let begin = Instant::now();
        let status = Command::new(std::env::current_exe()?)
            .args(["bench", "worker", "--crash-every", "0", "--times"])
            .arg(&times)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()?;
        // Without input the worker exits immediately, so its run time is its startup time.
        ensure!(!status.success(), "the worker should have failed on empty input, but it succeeded");
        starts.record(micros(begin.elapsed()))?;
    }
    Ok(starts)
}

async fn measure(crashes: u32, scratch: &Scratch, times: &Path, global: &Global) -> Result<()> {
    let folder = scratch.path();
    let deployment = format!(
        "protocol = \"ball.scr\"\nmax_restarts = 1000\nwindow = \"1s\"\n\
         [roles.A]\ncommand = [\"{program}\", \"bench\", \"worker\", \"--crash-every\", \"0\", \"--times\", \"/dev/null\"]\n\
         recovery = \"stateless\"\n\
         [roles.B]\ncommand = [\"{program}\", \"bench\", \"worker\", \"--crash-every\", \"{CRASH_EVERY}\", \"--times\", \"{times}\"]\n\
         recovery = \"stateless\"\n",
        program = std::env::current_exe()?.display(),
        times = times.display(),
    );
    std::fs::write(folder.join("ball.scr"), PROTOCOL)?;
    std::fs::write(folder.join("ball.toml"), deployment)?;
    let prepared = prepare(&folder.join("ball.toml"), &[])?;
    let config = SiteConfig::new(folder.to_owned(), &global.log);
    let (told, _faults) = tokio::sync::mpsc::unbounded_channel();
    let site = LocalSite::start(config, told).await?;
    let played = async {
        let client = site.client()?.with_timeout(global.timeout);
        let session = random_session();
        prepared.start(&client, &session).await?;
        enough(&client, &session, crashes).await
    };
    let outcome = scratch.unless_interrupted(Box::pin(played)).await;
    site.stop().await;
    outcome
}

/// Waits until `crashes` recoveries have completed.
async fn enough(client: &Client, session: &str, crashes: u32) -> Result<()> {
    let mut last = (0, Instant::now());
    loop {
        let shown = client.get_session(session, true).await?;
        let summary = shown.summary.context("the session status has no summary")?;
        if !summary.reason.is_empty() {
            bail!("the session ended: {}", summary.reason);
        }
        let resumed = shown.recoveries.iter().filter(|recovery: &&Recovery| recovery.resumed_ms.is_some()).count();
        if summary.recoveries > crashes {
            return Ok(());
        }
        if last.0 != summary.recoveries {
            last = (summary.recoveries, Instant::now());
        } else if last.1.elapsed() > RECOVERY_TIMEOUT * 10 {
            bail!("recovery {} timed out; {resumed} recoveries finished", summary.recoveries);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[derive(Serialize)]
struct Report {
    crashes: u64,
    /// The total time from the old process's crash to the new process's first event.
    crash_to_first_event: Percentiles,
    /// The time from the old process's crash to the new process's start.
    crash_to_start: Percentiles,
    /// The time to spawn the same worker without Rekindle and let it exit immediately.
    own_start: Percentiles,
}

/// Microseconds.
#[derive(Serialize)]
struct Percentiles {
    median_us: u64,
    p90_us: u64,
    p99_us: u64,
    max_us: u64,
}

impl Percentiles {
    fn new(histogram: &Histogram<u64>) -> Self {
        Percentiles {
            median_us: histogram.value_at_quantile(0.5),
            p90_us: histogram.value_at_quantile(0.9),
            p99_us: histogram.value_at_quantile(0.99),
            max_us: histogram.max(),
        }
    }
}

fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 600_000_000, 3)?)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl Report {
    /// Builds the report from the timestamps that the workers wrote: crash, start, event, crash, …
    fn new(times: &str, own_start: &Histogram<u64>) -> Result<Self> {
        let (mut to_start, mut to_event) = (histogram()?, histogram()?);
        let mut crash = None;
        for line in times.lines() {
            let (what, at) =
                line.split_once(' ').with_context(|| format!("invalid line in the timing file: {line}"))?;
            let at: u64 = at.parse()?;
            match (what, crash) {
                ("crash", _) => crash = Some(at),
                ("start", Some(from)) => to_start.record(at.saturating_sub(from).max(1))?,
                ("event", Some(from)) => {
                    to_event.record(at.saturating_sub(from).max(1))?;
                    crash = None;
                }
                _ => {}
            }
        }
        ensure!(!to_event.is_empty(), "no recovery was measured");
        Ok(Report {
            crashes: to_event.len(),
            crash_to_first_event: Percentiles::new(&to_event),
            crash_to_start: Percentiles::new(&to_start),
            own_start: Percentiles::new(own_start),
        })
    }
}

fn text(report: &Report) -> String {
    let ms = |us: u64| format!("{}.{:01} ms", us / 1000, us % 1000 / 100);
    let row = |name: &str, spread: &Percentiles| {
        let mut row = vec![name.to_owned()];
        row.extend([spread.median_us, spread.p90_us, spread.p99_us, spread.max_us].map(ms));
        row
    };
    let rows = [
        vec![format!("{} CRASHES", report.crashes), "MEDIAN".into(), "P90".into(), "P99".into(), "MAX".into()],
        row("crash to first event", &report.crash_to_first_event),
        row("crash to worker start", &report.crash_to_start),
        row("worker startup alone", &report.own_start),
    ];
    columns(&rows)
}
