//! `rekindle-bench strategies`: the cost of crashes under each restart strategy.
//!
//! Every strategy runs the same workloads with the same seeded crashes: as an app on a cluster of three nodes and one agent, as processes
//! on [`pipes`], and, if Erlang is installed, under Erlang supervisors. A run that stops making progress counts as stuck.
//! The leading comparison is that of [`rollbacks`]. With `--paper`, [`paper`] selects the runs and presents them.

mod app;
pub(crate) mod args;
mod erlang;
mod lines;
mod paper;
mod part;
mod pipes;
mod report;
mod rollbacks;
mod site;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rekindle_console::apps::random_id;
use rekindle_console::runtime::block_on_agent;
use rekindle_console::terminal::output::Output;
use rekindle_console::terminal::stderr_log::say;
use rekindle_local::{LocalSite, SiteConfig};
use rekindle_rpc::Client;
use serde::Serialize;

use self::app::RoleCode;
pub(super) use self::app::host as host_roles;
use self::args::BenchStrategies;
use self::lines::Comparison;
pub(super) use self::part::run as play_part;
use self::part::{Crash, Plan};
use self::report::Report;
use self::rollbacks::Pair;
use self::site::WebServer;
pub(crate) use self::workload::Kind;
use self::workload::Workload;
use crate::options::Global;
use crate::scratch::Scratch;

/// A run in Erlang that is idle for this long, plus the longest work, is stuck.
const STUCK_TIMEOUT: Duration = Duration::from_millis(600);
/// The timeout instead of `STUCK_TIMEOUT` for runs that cannot deadlock; it allows for a busy machine.
const LONG_STUCK_TIMEOUT: Duration = Duration::from_secs(60);
/// The directory, next to a run's marks file, that has one file for each crash that has happened.
const CRASHES_DIRECTORY: &str = "spent";
/// The apps to compare, whose roles are nondeterministic: a name, the checkpoint interval, and whether a crash restarts all roles.
const APP_STRATEGIES: [(&str, Option<usize>, bool); 3] =
    [("protocol", Some(1), false), ("protocol, workers start over", None, false), (RESTART_ALL, Some(1), true)];
/// The baseline: workers save a checkpoint after every event, and all restart from the last common one.
const RESTART_ALL: &str = "restart-all from checkpoint";
/// The baseline for workers that save nothing.
const ALL_FOR_ONE: &str = pipes::Strategy::AllForOne.name();

/// One run.
#[derive(Clone, Debug, Serialize)]
struct Run {
    system: &'static str,
    workload: Kind,
    unit_ms: u64,
    strategy: String,
    /// The number of planned crashes, which is the same for every strategy.
    crashes: usize,
    /// The number of crashes that happened. A run that gets stuck does not reach the remaining ones.
    hit: u64,
    run: usize,
    outcome: Outcome,
    ms: f64,
    /// The number of process starts beyond each role's first.
    restarted: u64,
    /// Events that were done again.
    redone: u64,
    /// The payload bytes that were sent again.
    bytes_again: u64,
}

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Done,
    /// The run stopped making progress.
    Deadlock,
    /// A role got a message that the protocol does not allow there.
    Violation,
}

impl Outcome {
    fn word(self) -> &'static str {
        match self {
            Outcome::Done => "done",
            Outcome::Deadlock => "deadlock",
            Outcome::Violation => "violation",
        }
    }
}

/// The totals from a run's marks file, to which its workers append a letter for each start, send and receive.
struct Counts {
    starts: u64,
    sent: u64,
    received: u64,
    /// The recorded steps that ran to their end.
    worked: u64,
    hit: u64,
}

/// The files that the workers of one run share.
struct RunFiles {
    plan: PathBuf,
    marks: PathBuf,
}

/// Measures everything that was asked for.
pub(super) fn run(args: &BenchStrategies, scratch: &Scratch, global: &Global, output: &Output) -> Result<ExitCode> {
    let kinds = if args.workload.is_empty() { Kind::value_variants() } else { &args.workload };
    let crashes = if args.crashes.is_empty() { (0..=8).collect() } else { args.crashes.clone() };
    let site = WebServer::start()?;
    if args.paper {
        paper::run(&paper::Experiment { args, kinds, crashes: &crashes, site: &site, scratch, global }, output)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut cases = Vec::new();
    for kind in kinds {
        for unit_ms in &args.unit {
            for count in &crashes {
                cases.extend(
                    (0..usize::from(args.runs)).map(|run| Case::new(args, *kind, *unit_ms, *count, run, &site)),
                );
            }
        }
    }
    let with_crashes: Vec<Case> = cases.iter().filter(|case| !case.crashes.is_empty()).cloned().collect();
    if args.only_rollbacks {
        ensure!(!with_crashes.is_empty(), "--only-rollbacks needs a crash\nhint: use --crashes 4");
        let (pairs, ..) = play_all(&with_crashes, &[], &[], scratch, global)?;
        let report = Report::new(args.seed, args.length, &pairs, &[], Vec::new());
        publish(&report, &pairs, &[], args, output)?;
        return Ok(ExitCode::SUCCESS);
    }
    let line_cases = kinds.iter().flat_map(|kind| lines::cases(*kind, args.lines, args.seed, site.port));
    let line_cases: Vec<Case> = line_cases.collect();
    // Run Erlang concurrently: both systems mostly wait, and this way they see the same machine conditions.
    let in_erlang = erlang::ErlangRun::start(&cases, &erlang::STRATEGIES, scratch.path())?;
    let (pairs, mut runs, lines) = play_all(&with_crashes, &cases, &line_cases, scratch, global)?;
    match in_erlang {
        Some(playing) => runs.extend(playing.finish(scratch)?),
        None => say("skipping Erlang: `erlc` is not installed"),
    }
    let lines_are_equal = lines.iter().all(|comparison| comparison.differences.is_empty());
    let report = Report::new(args.seed, args.length, &pairs, &runs, lines);
    publish(&report, &pairs, &runs, args, output)?;
    ensure!(lines_are_equal, "an app did not roll back to the recovery line of `protocol plan`");
    Ok(ExitCode::SUCCESS)
}

fn publish(report: &Report, pairs: &[Pair], runs: &[Run], args: &BenchStrategies, output: &Output) -> Result<()> {
    if let Some(out) = &args.out {
        let paired = pairs.iter().flat_map(|pair| [&pair.protocol, &pair.restart_all]);
        let all: Vec<Run> = runs.iter().chain(paired).cloned().collect();
        report.write(out, &all)?;
    }
    output.value(report, Report::text)?;
    Ok(())
}

/// One workload with its crashes.
#[derive(Clone)]
struct Case {
    kind: Kind,
    workload: Workload,
    crashes: Vec<Crash>,
    /// This field and the next are documented on [`Plan`].
    checkpoint_every: Option<usize>,
    settled_marks: Option<u64>,
    /// Whether an app answers a crash by restarting all its roles.
    restarts_all: bool,
    /// Whether an app's workers outlive its sessions, as they do by default. Otherwise each start of a role starts a process.
    keeps_workers: bool,
    /// The code of an app's roles.
    code: RoleCode,
    run: usize,
    unit_ms: u64,
    /// The port of the crawler's web server.
    site: u16,
}

impl Case {
    /// Each crash hits a random role at a random moment of a crash-free run. It is tied to a step instead of to wall-clock time, so that
    /// every strategy gets the same crashes, and all of them.
    fn new(args: &BenchStrategies, kind: Kind, unit_ms: u64, count: usize, run: usize, site: &WebServer) -> Self {
        let workload = Workload::new(kind).repeated(args.length);
        let numbers = [args.seed, kind as u64, count as u64, run as u64];
        let mut chance = StdRng::seed_from_u64(numbers.iter().fold(0, |sum, number| sum * 1_000_003 + number));
        let mut crashes = Vec::new();
        while crashes.len() < count {
            let role = chance.random_range(0..workload.roles.len());
            let moment = f64::from(workload.units()) * chance.random_range(0.05..0.95);
            // A role that has finished by then cannot crash.
            if let Some((step, units)) = workload.step_at(role, moment) {
                let after = Duration::from_millis(unit_ms).mul_f64(units);
                crashes.push(Crash { role: workload.roles[role].clone(), step, after });
            }
        }
        Case {
            kind,
            workload,
            crashes,
            checkpoint_every: Some(1),
            restarts_all: false,
            settled_marks: None,
            keeps_workers: false,
            code: RoleCode::Nondeterministic,
            run,
            unit_ms,
            site: site.port,
        }
    }

    /// A case without work, in which a role crashes before a step, once the other roles are blocked or have finished.
    fn settled(kind: Kind, (role, step): (usize, usize), checkpoint_every: Option<usize>, site: u16) -> Self {
        let workload = Workload::new(kind);
        let events: usize = workload.events_without(role, step).into_iter().sum();
        Case {
            kind,
            crashes: vec![Crash { role: workload.roles[role].clone(), step, after: Duration::ZERO }],
            checkpoint_every,
            restarts_all: false,
            settled_marks: Some((workload.roles.len() + events) as u64),
            keeps_workers: false,
            code: RoleCode::Nondeterministic,
            workload,
            run: 0,
            unit_ms: 0,
            site,
        }
    }

    /// The `strategy` of its app.
    fn strategy(&self) -> &'static str {
        if self.restarts_all { ALL_FOR_ONE } else { "protocol" }
    }

    fn unit(&self) -> Duration {
        Duration::from_millis(self.unit_ms)
    }

    /// How long a run may be idle before it counts as stuck. `can_miss` is set for strategies that restart only some roles from the start,
    /// which may then wait forever for messages that are not sent again.
    fn patience(&self, can_miss: bool) -> Duration {
        let longest = if can_miss && !self.crashes.is_empty() { STUCK_TIMEOUT } else { LONG_STUCK_TIMEOUT };
        longest + self.unit() * 10
    }

    /// Writes the plan for the workers, and an empty marks file.
    fn plan(&self, folder: &Path) -> Result<RunFiles> {
        // A directory for each run: the workers of a cancelled run may still be alive.
        let folder = folder.join(random_id());
        let (plan, marks, spent) = (folder.join("plan"), folder.join("marks"), folder.join(CRASHES_DIRECTORY));
        std::fs::create_dir_all(&spent)?;
        std::fs::write(&marks, "")?;
        let known = Plan {
            steps: self.workload.steps(),
            unit: self.unit(),
            downloaders: self.workload.downloaders.clone(),
            site: self.site,
            crashes: self.crashes.clone(),
            checkpoint_every: self.checkpoint_every,
            settled_marks: self.settled_marks,
            marks: marks.clone(),
            spent,
        };
        std::fs::write(&plan, serde_json::to_vec(&known)?)?;
        Ok(RunFiles { plan, marks })
    }

    fn result(&self, system: &'static str, strategy: &str, (outcome, ms): (Outcome, f64), counts: &Counts) -> Run {
        let messages = self.workload.events() / 2;
        Run {
            system,
            workload: self.kind,
            unit_ms: self.unit_ms,
            strategy: strategy.to_owned(),
            crashes: self.crashes.len(),
            hit: counts.hit,
            run: self.run,
            outcome,
            ms,
            restarted: counts.starts.saturating_sub(self.workload.roles.len() as u64),
            redone: (counts.sent + counts.received).saturating_sub(self.workload.events()),
            bytes_again: counts.sent.saturating_sub(messages) * part::PAYLOAD_BYTES as u64,
        }
    }
}

impl Counts {
    fn read(marks: &Path) -> Result<Self> {
        let hit = std::fs::read_dir(marks.with_file_name(CRASHES_DIRECTORY))?.count() as u64;
        let marks = std::fs::read_to_string(marks)?;
        let count = |mark: char| marks.matches(mark).count() as u64;
        ensure!(count('w') == 0, "a worker received a message that was never sent");
        Ok(Counts { starts: count('s'), sent: count('m'), received: count('r'), worked: count('k'), hit })
    }

    /// A run that has ended must have had all its messages and crashes.
    fn check_complete(&self, case: &Case, strategy: &str) -> Result<()> {
        let Counts { sent, received, hit, .. } = *self;
        ensure!(
            sent.min(received) >= case.workload.events() / 2 && hit == case.crashes.len() as u64,
            "{:?} ended under `{strategy}` with messages or crashes missing: {sent} messages sent, {received} received, {hit} crashes",
            case.kind
        );
        Ok(())
    }
}

/// Does the work on a new cluster of three nodes and one agent.
fn on_a_cluster<T>(
    folder: &Path,
    scratch: &Scratch,
    global: &Global,
    work: impl AsyncFnOnce(&Client) -> Result<T>,
) -> Result<T> {
    block_on_agent(async {
        let site = LocalSite::start(SiteConfig::new(folder.join("site"), &global.log)).await?;
        let played = async {
            let client = site.client()?.with_timeout(global.timeout.max(Duration::from_secs(60)));
            work(&client).await
        };
        let played = scratch.unless_interrupted(Box::pin(played)).await;
        site.stop().await;
        played
    })
}

fn play_all(
    rollback_cases: &[Case],
    cases: &[Case],
    line_cases: &[Case],
    scratch: &Scratch,
    global: &Global,
) -> Result<(Vec<Pair>, Vec<Run>, Vec<Comparison>)> {
    let folder = scratch.path();
    on_a_cluster(folder, scratch, global, async |client| {
        let mut runs = Vec::new();
        for (number, case) in cases.iter().enumerate() {
            for (name, checkpoint_every, restarts_all) in APP_STRATEGIES {
                let case = Case { checkpoint_every, restarts_all, ..case.clone() };
                let deployed = app::deploy(client, &case, folder).await?;
                let run = app::play(client, &case, &deployed, &case.plan(folder)?).await?;
                runs.push(Run { strategy: name.to_owned(), ..run });
            }
            for strategy in pipes::Strategy::ALL {
                runs.push(pipes::play(case, strategy, &case.plan(folder)?).await?);
            }
            if number % 10 == 9 {
                say(&format!("{} of {} cases", number + 1, cases.len()));
            }
        }
        let mut pairs = Vec::new();
        for (number, case) in rollback_cases.iter().enumerate() {
            pairs.extend(rollbacks::play(client, case, folder).await?);
            if number % 10 == 9 {
                say(&format!("rollbacks: {} of {} cases", number + 1, rollback_cases.len()));
            }
        }
        Ok((pairs, runs, lines::compare(client, line_cases, folder).await?))
    })
}

fn as_ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}
