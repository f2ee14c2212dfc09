//! The search for a deployment file's worker: it is killed after each of its events, and must behave as without the crash.
//!
//! The session first runs unchanged, and the messages of the other roles are recorded. Later runs have only the tested worker; the
//! others are replayed from the recording. One run without a crash finds the values that differ anyway, which are not compared. Then
//! the worker is killed after one event, after two, and so on.
//!
//! These runs need real processes on an embedded cluster. The simulated one has to know when a role is blocked, which only an SDK can tell.

mod deviations;
mod sessions;
pub mod stand_in;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rekindle_console::terminal::stderr_log::say;
use rekindle_model::printable;
use serde::Serialize;

use self::deviations::FieldPaths;
pub use self::sessions::Harness;
use self::sessions::{End, ReplayResult};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How many crash points are listed for one finding.
const MAX_LISTED_POINTS: usize = 8;

/// The options of a crash test.
pub struct Options<'a> {
    /// The deployment file.
    pub file: &'a Path,
    /// Environment variables for every worker.
    pub env: &'a [(String, String)],
    /// The sizes of role families.
    pub sizes: HashMap<String, u32>,
    /// The event counts after which the worker is killed. If empty, it is killed after every event.
    pub at: &'a [u64],
    /// Maximum number of the role's events to run.
    pub events: u64,
    /// A directory for the recordings.
    pub directory: PathBuf,
}

/// Tests the worker of one role.
pub async fn run(harness: &Harness<'_>, role: &str) -> Result<Report> {
    let recording = harness.record(role).await?;
    let (at, last) = (harness.options.at, recording.events);
    if let Some(at) = at.iter().find(|at| **at > last) {
        bail!("--at {at}: {role} has done only {last} events when the session ends");
    }
    let wanted: Vec<u64> = if at.is_empty() { (1..=last).collect() } else { at.to_vec() };
    let unsteady = harness.repeat(&recording).await?;
    let mut report = Report::new(role, last, &unsteady);
    let mut news = Instant::now();
    for (done, events) in wanted.iter().enumerate() {
        if news.elapsed() >= PROGRESS_INTERVAL {
            say(&format!("{role} was killed after {done} of {} events so far", wanted.len()));
            news = Instant::now();
        }
        report.take(*events, &harness.play(&recording, Some(*events)).await?, &unsteady);
    }
    Ok(report)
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
        self.killed += u64::from(played.has_crashed);
        self.recoveries += played.recoveries;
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
    use super::deviations::Difference;
    use super::*;

    fn played(end: End, differences: Vec<Difference>) -> ReplayResult {
        ReplayResult { end, differences, recoveries: 1, has_crashed: true }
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
