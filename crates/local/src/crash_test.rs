//! The crash test of a deployment file's worker: it is killed after each of its events, and must behave as without the crash.
//!
//! The session first runs unchanged, and the messages of the other roles are recorded. Later runs have only the tested worker; the
//! others are replayed from the recording. One run without a crash finds the values that differ anyway, which are not compared. Then
//! the worker is killed after one event, after two, and so on.

mod compare;
mod recording;
mod sessions;
pub mod stand_in;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rekindle_agent::CrashAt;
use rekindle_console::runtime::Interrupts;
use rekindle_console::start::known_role;
use rekindle_console::terminal::stderr_log::say;
use rekindle_rpc::Client;
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::printable;
use serde::Serialize;
use tokio::sync::mpsc;

use self::compare::FieldPaths;
use self::sessions::{End, Harness, ReplayResult};
use crate::{LocalSite, SiteConfig, workers};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How many crash points are listed for one finding.
const MAX_LISTED_POINTS: usize = 8;

/// The options of a crash test.
pub struct Options {
    /// The deployment file.
    pub file: PathBuf,
    pub role: String,
    /// Environment variables for every worker.
    pub env: Vec<(String, String)>,
    /// The sizes of role families.
    pub sizes: BTreeMap<String, u16>,
    /// The event counts after which the worker is killed. If empty, it is killed after every event.
    pub at: Vec<u64>,
    /// Maximum number of the role's events to run.
    pub events: u64,
    /// The log filter of the nodes.
    pub log: String,
    /// Timeout of each request to the embedded cluster.
    pub timeout: Duration,
}

/// A result that breaks with the signal number if a signal interrupted the work.
type Interruptible<T> = Result<ControlFlow<i32, T>>;

/// Runs the test on embedded clusters whose data is in `folder`.
pub async fn run(args: &Options, folder: &Path, interrupts: &mut Interrupts) -> Interruptible<Report> {
    let cast = Harness::new(args, folder)?;
    known_role(cast.image(), "--role", &args.role)?;
    let record = async |client: &Client| cast.record(client, args.events).await;
    let first = SiteConfig::new(folder.join("first"), &args.log);
    let script = match on_site(first, args.timeout, interrupts, record).await? {
        ControlFlow::Continue(script) => script,
        ControlFlow::Break(signal) => return Ok(ControlFlow::Break(signal)),
    };
    let last = script.events;
    let wanted: Vec<u64> = if args.at.is_empty() { (1..=last).collect() } else { args.at.clone() };
    if let Some(at) = wanted.iter().find(|at| **at > last) {
        bail!("--at {at}: {} has done only {last} events when the session ends", args.role);
    }
    let crash =
        |events: &u64| CrashAt { session: Some(SessionId(session(*events))), role: args.role.clone(), events: *events };
    let crashes = wanted.iter().map(crash).collect();
    // Discard worker logs, which would repeat in every run.
    let then =
        SiteConfig { worker_logs: workers::silence(), crashes, ..SiteConfig::new(folder.join("then"), &args.log) };
    on_site(then, args.timeout, interrupts, async |client| {
        let unsteady = cast.repeat(client, &script).await?;
        let mut report = Report::new(&args.role, last, &unsteady);
        let mut news = Instant::now();
        for (done, events) in wanted.iter().enumerate() {
            if news.elapsed() >= PROGRESS_INTERVAL {
                say(&format!("killed after {done} of {} events so far", wanted.len()));
                news = Instant::now();
            }
            report.take(*events, &cast.play(client, &session(*events), &script).await?, &unsteady);
        }
        Ok(report)
    })
    .await
}

/// The name of the session in which the worker is killed after `events` events.
fn session(events: u64) -> String {
    format!("killed-after-{events}")
}

/// Starts an embedded cluster, runs `work` against it, and stops the cluster.
async fn on_site<T>(
    config: SiteConfig,
    timeout: Duration,
    interrupts: &mut Interrupts,
    work: impl AsyncFnOnce(&Client) -> Result<T>,
) -> Interruptible<T> {
    // Individual crashes are not reported.
    let (told, _) = mpsc::unbounded_channel();
    let site = LocalSite::start(config, told).await?;
    let outcome = match site.client().map(|client| client.with_timeout(timeout)) {
        Ok(client) => tokio::select! {
            biased;
            signal = interrupts.next() => Ok(ControlFlow::Break(signal)),
            done = work(&client) => done.map(ControlFlow::Continue),
        },
        Err(error) => Err(error.into()),
    };
    site.stop().await;
    outcome
}

#[derive(Debug, Serialize)]
pub struct Report {
    role: String,
    /// The number of events that the role performs without a crash.
    events: u64,
    /// The number of times that the worker was killed.
    killed: u64,
    /// The total number of recoveries that those kills caused.
    recoveries: u64,
    /// The fields (label and path) that differ between runs even without a crash.
    unsteady: Vec<String>,
    findings: Vec<Finding>,
}

/// A deviation from the behaviour without a crash.
#[derive(Debug, Serialize)]
struct Finding {
    /// The events after which the worker was killed.
    killed_after: Vec<u64>,
    what: String,
}

impl Report {
    /// Whether the worker behaved after every crash as it does without one.
    pub fn passed(&self) -> bool {
        self.findings.is_empty()
    }

    fn new(role: &str, events: u64, unsteady: &FieldPaths) -> Self {
        let unsteady = unsteady.iter().map(|(label, path)| format!("`{}`{}", printable::printable(label), path));
        Report {
            role: role.to_owned(),
            events,
            killed: 0,
            recoveries: 0,
            unsteady: unsteady.collect(),
            findings: vec![],
        }
    }

    /// Records the result of one run. Only its first deviation is reported, because later ones may be consequences of it.
    fn take(&mut self, after: u64, played: &ReplayResult, unsteady: &FieldPaths) {
        self.killed += 1;
        self.recoveries += u64::from(played.recoveries);
        let counts = |place: &Option<(String, String)>| place.as_ref().is_none_or(|place| !unsteady.contains(place));
        let difference = played.differences.iter().find(|difference| counts(&difference.place));
        let what = match (difference, &played.end) {
            (Some(difference), _) => difference.text.clone(),
            (None, End::Stopped(why) | End::Silent(why)) => why.clone(),
            (None, End::Completed | End::Enough) => return,
        };
        match self.findings.iter_mut().find(|finding| finding.what == what) {
            Some(finding) => finding.killed_after.push(after),
            None => self.findings.push(Finding { killed_after: vec![after], what }),
        }
    }
}

/// The report as text.
pub fn text(report: &Report) -> String {
    let Report { role, events, killed, recoveries, .. } = report;
    let mut lines = vec![format!(
        "{role} has {events} events; it was killed after {killed} of them, which took {recoveries} recoveries"
    )];
    if !report.unsteady.is_empty() {
        lines.push(format!("differs between runs, so not compared: {}", report.unsteady.join(", ")));
    }
    lines.extend(report.findings.iter().map(|finding| {
        let mut after: Vec<String> = finding.killed_after.iter().take(MAX_LISTED_POINTS).map(u64::to_string).collect();
        if finding.killed_after.len() > MAX_LISTED_POINTS {
            after.push(format!("{} more", finding.killed_after.len() - MAX_LISTED_POINTS));
        }
        format!("killed after event {}: {}", after.join(", "), finding.what)
    }));
    if report.findings.is_empty() {
        lines.push("after every crash it behaved as without the crash".to_owned());
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::compare::Difference;
    use super::*;

    fn played(end: End, differences: Vec<Difference>) -> ReplayResult {
        ReplayResult { end, differences, recoveries: 1 }
    }

    #[test]
    fn identical_findings_are_reported_once() {
        let place = |path: &str| Some(("price".to_owned(), path.to_owned()));
        let unsteady = FieldPaths::from([("price".to_owned(), ".time".to_owned())]);
        let mut report = Report::new("B", 4, &unsteady);
        let wrong = Difference { place: place(".total"), text: "its message 1 to A differs".into() };
        let time = Difference { place: place(".time"), text: "the time is another one".into() };
        report.take(1, &played(End::Completed, vec![time.clone()]), &unsteady);
        report.take(2, &played(End::Completed, vec![time.clone(), wrong.clone()]), &unsteady);
        report.take(3, &played(End::Silent("A waits".into()), vec![wrong]), &unsteady);
        report.take(4, &played(End::Stopped("it is paused".into()), vec![time]), &unsteady);
        assert_eq!(
            text(&report),
            "B has 4 events; it was killed after 4 of them, which took 4 recoveries\n\
             differs between runs, so not compared: `price`.time\n\
             killed after event 2, 3: its message 1 to A differs\n\
             killed after event 4: it is paused\n"
        );
    }
}
