//! `--paper`: the experiments of "Let It Recover", in the order of its talk.
//!
//! Apps keep their workers between sessions, as Erlang keeps its virtual machine, so neither start is timed. The strategies without
//! the recovery line run on [`pipes`].

mod cells;
mod charts;
mod example;
mod findings;
mod picture;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use rekindle_console::apps::random_id;
use rekindle_console::terminal::output::Output;
use rekindle_console::terminal::stderr_log::say;
use rekindle_rpc::Client;
use serde::Serialize;

use self::cells::{Cell, Contender};
use self::example::Example;
use self::findings::Soundness;
use super::args::BenchStrategies;
use super::erlang::{self, ErlangRun};
use super::pipes::{self, Strategy};
use super::report::{csv, save};
use super::site::WebServer;
use super::workload::Kind;
use super::{Case, Counts, Outcome, Run, app, as_ms, on_a_cluster};
use crate::options::Global;
use crate::scratch::Scratch;

/// From this unit of work on, runs mostly sleep, so the contenders run at once. Below it, they would compete for the CPU.
const CONCURRENT_UNIT_MS: u64 = 50;
/// The time in which an agent loads the spare worker of an app that has just started.
const SPARE_DELAY: Duration = Duration::from_millis(1_300);
/// The time in which it replaces the Python workers that the previous run has killed, so that each run begins at rest.
const RELOAD_DELAY: Duration = Duration::from_millis(700);
const BUILD: &str = if cfg!(debug_assertions) { "debug" } else { "optimised" };

pub(super) struct Experiment<'a> {
    pub(super) args: &'a BenchStrategies,
    pub(super) kinds: &'a [Kind],
    pub(super) crashes: &'a [usize],
    pub(super) site: &'a WebServer,
    pub(super) scratch: &'a Scratch,
    pub(super) global: &'a Global,
}

#[derive(Serialize)]
struct Paper {
    build: &'static str,
    example: Example,
    cells: Vec<Cell>,
    soundness: Soundness,
}

pub(super) fn run(experiment: &Experiment, output: &Output) -> Result<()> {
    let Experiment { args, site, scratch, global, .. } = experiment;
    let example = Example::run(site.port, &experiment.directory()?, scratch, global)?;
    let introduction = example.text();
    if output.is_text() {
        output.line(&introduction)?;
    }
    let mut runs = Vec::new();
    for unit_ms in &args.unit {
        say(&format!("measuring with {unit_ms} ms per unit of work"));
        runs.extend(experiment.measure(*unit_ms)?);
    }
    let paper = Paper { build: BUILD, example, cells: cells::aggregate(&runs)?, soundness: Soundness::of(&runs) };
    let results = format!("{}\n{}", charts::text(&paper.cells), findings::text(&paper.cells, &paper.soundness));
    if let Some(out) = &args.out {
        save(out, "paper.svg", &picture::svg(&paper.cells))?;
        save(out, "paper.csv", &csv(&runs))?;
        save(out, "paper.txt", &format!("{introduction}\n{results}"))?;
    }
    output.value(&paper, |_| results)
}

impl Experiment<'_> {
    /// A directory for one cluster.
    fn directory(&self) -> Result<PathBuf> {
        let directory = self.scratch.path().join(random_id());
        std::fs::create_dir(&directory)?;
        Ok(directory)
    }

    /// The cases of a workload are adjacent. Runs differ only in their crashes, so there is one without any.
    fn cases(&self, unit_ms: u64) -> Vec<Case> {
        let mut counts: Vec<usize> = self.crashes.iter().copied().chain([0]).collect();
        counts.sort_unstable();
        counts.dedup();
        let mut cases = Vec::new();
        for kind in self.kinds {
            for count in counts.iter().take(if *kind == Kind::Crawler { usize::MAX } else { 2 }) {
                let runs = if *count == 0 { 1 } else { usize::from(self.args.runs) };
                cases.extend((0..runs).map(|run| Case::new(self.args, *kind, unit_ms, *count, run, self.site)));
            }
        }
        cases
    }

    fn measure(&self, unit_ms: u64) -> Result<Vec<Run>> {
        let (cases, directory) = (self.cases(unit_ms), self.directory()?);
        let is_concurrent = unit_ms >= CONCURRENT_UNIT_MS && !self.args.in_turn;
        let has_python = Command::new("python3").arg("--version").output().is_ok_and(|it| it.status.success());
        let apps = Contender::APPS.into_iter().filter(|it| has_python || *it != Contender::PythonSteps);
        let mut lanes: Vec<Lane> = apps.map(Lane::App).chain([Lane::Pipes(Strategy::AllForOne)]).collect();
        // This strategy is not timed, because it rarely finishes.
        lanes.extend((self.args.unit.last() == Some(&unit_ms)).then_some(Lane::Pipes(Strategy::OneForOne)));

        let mut runs: Vec<Run> = cases.iter().map(limit).collect();
        let mut in_erlang = ErlangRun::start(&cases, &[erlang::ONE_FOR_ALL], &directory)?;
        if let Some(alone) = in_erlang.take_if(|_| !is_concurrent) {
            runs.extend(alone.finish(self.scratch)?);
        }
        runs.extend(on_a_cluster(&directory, self.scratch, self.global, async |client| {
            let played = stream::iter(&lanes).map(|lane| lane.play(client, &cases, &directory));
            played.buffer_unordered(if is_concurrent { lanes.len() } else { 1 }).try_concat().await
        })?);
        if let Some(beside) = in_erlang {
            runs.extend(beside.finish(self.scratch)?);
        }
        Ok(runs)
    }
}

/// The run that a case would have if a crash cost only the time that its step had taken, and nothing else took any time.
fn limit(case: &Case) -> Run {
    let lost = |role: &str, step| {
        case.crashes.iter().filter(|crash| crash.role == role && crash.step == step).map(|crash| crash.after).sum()
    };
    let counts = Counts { starts: 0, sent: 0, received: 0, worked: 0, hit: case.crashes.len() as u64 };
    let ms = as_ms(case.workload.least_time(case.unit(), lost));
    case.result("model", Contender::Limit.strategy(), (Outcome::Done, ms), &counts)
}

/// A way to recover, under which all cases run in sequence.
enum Lane {
    App(Contender),
    Pipes(Strategy),
}

impl Lane {
    async fn play(&self, client: &Client, cases: &[Case], directory: &Path) -> Result<Vec<Run>> {
        let strategy = match self {
            Lane::App(contender) => return play_apps(client, cases, *contender, directory).await,
            Lane::Pipes(strategy) => *strategy,
        };
        let mut runs = Vec::new();
        for case in cases.iter().filter(|case| strategy != Strategy::OneForOne || !case.crashes.is_empty()) {
            runs.push(pipes::play(case, strategy, &case.plan(directory)?).await?);
        }
        Ok(runs)
    }
}

async fn play_apps(client: &Client, cases: &[Case], contender: Contender, directory: &Path) -> Result<Vec<Run>> {
    let (checkpoint_every, code) = (contender.checkpoint_every(), contender.code());
    let as_app = |case: &Case| Case { checkpoint_every, code, keeps_workers: true, ..case.clone() };
    let mut apps = Vec::new();
    for cases in cases.chunk_by(|one, other| one.kind == other.kind) {
        let warm_up = Case { crashes: Vec::new(), unit_ms: 0, ..as_app(&cases[0]) };
        let deployed = app::deploy(client, &warm_up, directory).await?;
        app::play(client, &warm_up, &deployed, &warm_up.plan(directory)?).await?;
        apps.push((deployed, cases));
    }
    tokio::time::sleep(SPARE_DELAY).await;
    let mut runs = Vec::new();
    for (deployed, cases) in apps {
        for case in cases.iter().map(as_app) {
            if contender == Contender::PythonSteps {
                tokio::time::sleep(RELOAD_DELAY).await;
            }
            let run = app::play(client, &case, &deployed, &case.plan(directory)?).await?;
            runs.push(Run { strategy: contender.strategy().to_owned(), ..run });
        }
    }
    Ok(runs)
}
