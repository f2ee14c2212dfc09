//! `rekindle test`: a worker is killed after each of its events, and should go on as if nothing had happened.
//!
//! The session runs once as it is, and what the other roles say and hear is written down. Then it runs again and again with the
//! worker in question alone; the others are played from what was written down. The first time nothing happens to the worker:
//! what it does not repeat even then does not count later. After that it is killed after one event, after two, and so on.

mod compare;
mod rehearsal;
mod script;
pub(crate) mod stand_in;

use std::ops::ControlFlow;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rekindle_agent::CrashAt;
use rekindle_client::apps::describe::Language;
use rekindle_client::exit;
use rekindle_client::runtime::signalled;
use rekindle_client::terminal::output::Output;
use rekindle_client::terminal::stderr_log::say;
use rekindle_local::workers;
use rekindle_local::{LocalSite, SiteConfig};
use rekindle_proto::client::Client;
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::printable;
use serde::Serialize;
use tokio::sync::mpsc;

use self::compare::Places;
use self::rehearsal::{Cast, End, Played};
use super::run::known_role;
use super::{Interrupts, apps, block_on};
use crate::args::Global;
use crate::args::test::Test;

/// How often a long test says where it is.
const NEWS: Duration = Duration::from_secs(5);
/// Events after which the same is wrong, as far as they are listed.
const LISTED: usize = 8;

/// Tests the worker of one role.
pub(crate) fn run(args: &Test, global: &Global, output: &Output) -> Result<ExitCode> {
    match Language::of(&args.file) {
        Some(Language::Python) => return apps::python::test(args, output),
        Some(Language::Node | Language::Executable) => {
            return Err(exit::usage(
                "`test` takes a Python app or a deployment file\nhint: `rekindle run` runs this app",
            ));
        }
        None => {}
    }
    if args.role.is_none() {
        return Err(exit::usage("--role is required for a deployment file"));
    }
    if args.input.is_some() || !args.signal.is_empty() {
        return Err(exit::usage("--input and --signal apply to app files (.py), not to deployment files"));
    }
    if !args.app.is_empty() {
        return Err(exit::usage("--app applies to app files (.py), not to deployment files"));
    }
    block_on(async {
        let folder = tempfile::Builder::new().prefix("rekindle-test-").tempdir()?;
        let mut interrupts = Interrupts::new()?;
        let report = match test(args, global, folder.path(), &mut interrupts).await? {
            ControlFlow::Continue(report) => report,
            ControlFlow::Break(signal) => return Ok(signalled(signal)),
        };
        output.value(&report, text)?;
        Ok(if report.findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
}

/// Breaks off with the number of a signal.
type Steps<T> = Result<ControlFlow<i32, T>>;

async fn test(args: &Test, global: &Global, folder: &Path, interrupts: &mut Interrupts) -> Steps<Report> {
    let cast = Cast::new(args, folder)?;
    known_role(cast.image(), "--role", args.role())?;
    let record = async |client: &Client| cast.record(client, args.events).await;
    let first = SiteConfig::new(folder.join("first"), &global.log);
    let script = match on_site(first, global, interrupts, record).await? {
        ControlFlow::Continue(script) => script,
        ControlFlow::Break(signal) => return Ok(ControlFlow::Break(signal)),
    };
    let last = script.events;
    let wanted: Vec<u64> = if args.at.is_empty() { (1..=last).collect() } else { args.at.clone() };
    if let Some(at) = wanted.iter().find(|at| **at > last) {
        bail!("--at {at}: {} has done only {last} events when the session ends", args.role());
    }
    let crash = |events: &u64| CrashAt {
        session: Some(SessionId(session(*events))),
        role: args.role().to_owned(),
        events: *events,
    };
    let crashes = wanted.iter().map(crash).collect();
    // They say the same each time.
    let then = SiteConfig { words: workers::silence(), crashes, ..SiteConfig::new(folder.join("then"), &global.log) };
    on_site(then, global, interrupts, async |client| {
        let unsteady = cast.repeat(client, &script).await?;
        let mut report = Report::new(args.role(), last, &unsteady);
        let mut news = Instant::now();
        for (done, events) in wanted.iter().enumerate() {
            if news.elapsed() >= NEWS {
                say(&format!("killed after {done} of {} events so far", wanted.len()));
                news = Instant::now();
            }
            report.take(*events, &cast.play(client, &session(*events), &script).await?, &unsteady);
        }
        Ok(report)
    })
    .await
}

/// The session in which the worker is killed after so many events.
fn session(events: u64) -> String {
    format!("killed-after-{events}")
}

/// Does something on an installation of its own, which is gone afterwards.
async fn on_site<T>(
    config: SiteConfig,
    global: &Global,
    interrupts: &mut Interrupts,
    work: impl AsyncFnOnce(&Client) -> Result<T>,
) -> Steps<T> {
    let patience = global.timeout.max(super::run::OWN_CLUSTER);
    // Nobody needs to be told of each crash.
    let (told, _) = mpsc::unbounded_channel();
    let site = LocalSite::start(config, told).await?;
    let outcome = match site.client().map(|client| client.with_timeout(patience)) {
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
struct Report {
    role: String,
    /// That it does if nothing happens to it.
    events: u64,
    /// How often it was killed.
    killed: u64,
    /// That followed from it.
    recoveries: u64,
    /// What it does not say twice even if nothing happens to it: label and path.
    unsteady: Vec<String>,
    findings: Vec<Finding>,
}

/// Something that went otherwise than without a crash.
#[derive(Debug, Serialize)]
struct Finding {
    /// The events after which the worker was killed.
    killed_after: Vec<u64>,
    what: String,
}

impl Report {
    fn new(role: &str, events: u64, unsteady: &Places) -> Self {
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

    /// Only the first thing counts: others may follow from it.
    fn take(&mut self, after: u64, played: &Played, unsteady: &Places) {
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

fn text(report: &Report) -> String {
    let Report { role, events, killed, recoveries, .. } = report;
    let mut lines = vec![format!(
        "{role} does {events} events; it was killed after {killed} of them, which took {recoveries} recoveries"
    )];
    if !report.unsteady.is_empty() {
        lines.push(format!("never the same twice, so not compared: {}", report.unsteady.join(", ")));
    }
    lines.extend(report.findings.iter().map(|finding| {
        let mut after: Vec<String> = finding.killed_after.iter().take(LISTED).map(u64::to_string).collect();
        if finding.killed_after.len() > LISTED {
            after.push(format!("{} more", finding.killed_after.len() - LISTED));
        }
        format!("killed after event {}: {}", after.join(", "), finding.what)
    }));
    if report.findings.is_empty() {
        lines.push("each time it went on as if nothing had happened".to_owned());
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::compare::Difference;
    use super::*;

    fn played(end: End, differences: Vec<Difference>) -> Played {
        Played { end, differences, recoveries: 1 }
    }

    #[test]
    fn what_is_wrong_after_several_events_is_told_once() {
        let place = |path: &str| Some(("price".to_owned(), path.to_owned()));
        let unsteady = Places::from([("price".to_owned(), ".time".to_owned())]);
        let mut report = Report::new("B", 4, &unsteady);
        let wrong = Difference { place: place(".total"), text: "its message 1 to A differs".into() };
        let time = Difference { place: place(".time"), text: "the time is another one".into() };
        report.take(1, &played(End::Completed, vec![time.clone()]), &unsteady);
        report.take(2, &played(End::Completed, vec![time.clone(), wrong.clone()]), &unsteady);
        report.take(3, &played(End::Silent("A waits".into()), vec![wrong]), &unsteady);
        report.take(4, &played(End::Stopped("it is paused".into()), vec![time]), &unsteady);
        assert_eq!(
            text(&report),
            "B does 4 events; it was killed after 4 of them, which took 4 recoveries\n\
             never the same twice, so not compared: `price`.time\n\
             killed after event 2, 3: its message 1 to A differs\n\
             killed after event 4: it is paused\n"
        );
    }
}
