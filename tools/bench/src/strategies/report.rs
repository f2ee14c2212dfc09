//! Aggregates the runs into tables, a CSV file with every run, and a chart for each workload.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result};
use clap::ValueEnum;
use rekindle_console::terminal::output::columns;
use serde::Serialize;

use super::lines::Comparison;
use super::rollbacks::{self, Pair, Redone, Rollbacks, Saving, interval_text};
use super::workload::{Kind, Workload};
use super::{ALL_FOR_ONE, APP_STRATEGIES, Outcome, RESTART_ALL, Run, erlang, pipes};
use crate::plot::{Chart, Line};

/// The two strategies whose gain is reported.
const PROTOCOL: &str = APP_STRATEGIES[0].0;
const START_OVER: &str = APP_STRATEGIES[1].0;

#[derive(Serialize)]
pub(super) struct Report {
    seed: u64,
    length: u16,
    rollbacks: Vec<Rollbacks>,
    rows: Vec<Row>,
    undisturbed: Vec<CrashFreeTimes>,
    gains: Vec<Gain>,
    lines: Vec<Comparison>,
}

/// The aggregate of all runs with the same configuration.
#[derive(Clone, Debug, Serialize)]
struct Row {
    system: &'static str,
    workload: Kind,
    unit_ms: u64,
    strategy: String,
    crashes: usize,
    runs: usize,
    deadlocks: usize,
    violations: usize,
    /// The median duration of the completed runs; `None` if none completed.
    median_ms: Option<f64>,
    /// The interquartile range of those durations.
    spread_ms: Option<f64>,
    restarted: f64,
    redone: f64,
    bytes_again: f64,
}

/// Median time breakdown of runs without crashes.
#[derive(Serialize)]
struct CrashFreeTimes {
    workload: Kind,
    unit_ms: u64,
    /// The duration of the work on the critical path, without any overhead.
    work_ms: f64,
    /// The same workers on plain pipes.
    pipes_ms: Option<f64>,
    session_ms: Option<f64>,
}

/// The time saved compared with restarting all roles, as a fraction of that baseline.
#[derive(Serialize)]
struct Gain {
    workload: Kind,
    unit_ms: u64,
    crashes: usize,
    /// Compared with restarting all from the last common checkpoint.
    protocol_over_restart_all: Option<f64>,
    /// This and the following figures compare with a restart from the start.
    protocol: Option<f64>,
    workers_start_over: Option<f64>,
    /// The upper bound on the gain, if crashes, starts and stops cost nothing.
    at_most: Option<f64>,
}

impl Report {
    pub(super) fn new(seed: u64, length: u16, pairs: &[Pair], runs: &[Run], lines: Vec<Comparison>) -> Self {
        let rows = rows(runs);
        let settings: BTreeSet<(Kind, u64)> = rows.iter().map(|row| (row.workload, row.unit_ms)).collect();
        let undisturbed = |&(workload, unit_ms): &(Kind, u64)| {
            let of = |strategy: &str| {
                let meant = |row: &&Row| (row.workload, row.unit_ms, row.crashes) == (workload, unit_ms, 0);
                rows.iter().filter(meant).find(|row| row.strategy == strategy)?.median_ms
            };
            let work_ms = work_ms(workload, length, unit_ms);
            CrashFreeTimes { workload, unit_ms, work_ms, pipes_ms: of(ALL_FOR_ONE), session_ms: of(PROTOCOL) }
        };
        let undisturbed: Vec<_> = settings.iter().map(undisturbed).filter(|it| it.session_ms.is_some()).collect();
        let gains = settings.iter().filter_map(|setting| gain(*setting, length, &rows)).collect();
        Report { seed, length, rollbacks: rollbacks::aggregate(pairs), rows, undisturbed, gains, lines }
    }

    pub(super) fn text(&self) -> String {
        let rollbacks = (!self.rollbacks.is_empty()).then(|| rollbacks_text(&self.rollbacks));
        let times = (!self.rows.is_empty()).then(|| self.times_text());
        rollbacks.into_iter().chain(times).collect::<Vec<_>>().join("\n")
    }

    fn times_text(&self) -> String {
        let ms = |time: Option<f64>| time.map_or_else(|| "-".to_owned(), |time| format!("{time:.0} ms"));
        let percent =
            |share: Option<f64>| share.map_or_else(|| "-".to_owned(), |share| format!("{:.0} %", share * 100.0));
        let unit = |unit_ms: u64| format!("{unit_ms} ms");
        let rows = self.rows.iter().map(|row| {
            vec![
                name(row.workload),
                unit(row.unit_ms),
                row.crashes.to_string(),
                row.system.to_owned(),
                row.strategy.clone(),
                ms(row.median_ms),
                ms(row.spread_ms),
                format!("{} of {}", row.deadlocks, row.runs),
                format!("{} of {}", row.violations, row.runs),
                format!("{:.1}", row.restarted),
                format!("{:.1}", row.redone),
                format!("{:.1} kB", row.bytes_again / 1_000.0),
            ]
        });
        let mut text = table(
            "WORKLOAD|UNIT|CRASHES|SYSTEM|STRATEGY|MEDIAN|SPREAD|DEADLOCKS|VIOLATIONS|RESTARTED|REDONE|SENT AGAIN",
            rows,
        );
        if !self.undisturbed.is_empty() {
            text.push_str("\nWithout crashes: the longest chain of work alone, the same workers on plain pipes, and a session\n\n");
            let rows = self.undisturbed.iter().map(|it| {
                let times = [Some(it.work_ms), it.pipes_ms, it.session_ms].map(ms);
                [name(it.workload), unit(it.unit_ms)].into_iter().chain(times).collect()
            });
            text.push_str(&table("WORKLOAD|UNIT|WORK ALONE|PLAIN PIPES|SESSION", rows));
        }
        if !self.gains.is_empty() {
            text.push_str(
                "\nTime saved compared with restart-all from the last common checkpoint (one checkpoint per event)\n\n",
            );
            let rows = self.gains.iter().map(|it| {
                vec![name(it.workload), unit(it.unit_ms), it.crashes.to_string(), percent(it.protocol_over_restart_all)]
            });
            text.push_str(&table("WORKLOAD|UNIT|CRASHES|PROTOCOL", rows));
            text.push_str(
                "\nTime saved compared with all-for-one on pipes, without checkpoints; AT MOST assumes no crash or session overhead\n\n",
            );
            let rows = self.gains.iter().map(|it| {
                let shares = [it.protocol, it.workers_start_over, it.at_most].map(percent);
                [name(it.workload), unit(it.unit_ms), it.crashes.to_string()].into_iter().chain(shares).collect()
            });
            text.push_str(&table("WORKLOAD|UNIT|CRASHES|PROTOCOL|WORKERS START OVER|AT MOST", rows));
        }
        if !self.lines.is_empty() {
            text.push_str("\nRecovery lines of an app and of `protocol plan` for the same crash of a worker\n\n");
            text.push_str(&lines_text(&self.lines));
        }
        text
    }

    /// Writes every run as CSV, the tables as text, and a chart for each workload.
    pub(super) fn write(&self, out: &Path, runs: &[Run]) -> Result<()> {
        save(out, "strategies.csv", &csv(runs))?;
        save(out, "strategies.txt", &self.text())?;
        let kinds: BTreeSet<Kind> = self.rows.iter().map(|row| row.workload).collect();
        for kind in kinds {
            save(out, &format!("{}.svg", name(kind)), &self.plot(kind))?;
        }
        Ok(())
    }

    /// A chart of time against the number of crashes or, if several work units were measured, against the unit.
    fn plot(&self, kind: Kind) -> String {
        let rows: Vec<&Row> = self.rows.iter().filter(|row| row.workload == kind).collect();
        let units: BTreeSet<u64> = rows.iter().map(|row| row.unit_ms).collect();
        if units.len() > 1 { self.over_units(kind) } else { over_crashes(kind, self.length, &rows) }
    }

    /// A chart of time relative to all-for-one, at the highest number of crashes.
    fn over_units(&self, kind: Kind) -> String {
        let line = |label: &str, is_dashed: bool, share: fn(&Gain) -> Option<f64>| {
            let gains = self.gains.iter().filter(|gain| gain.workload == kind);
            let point = |gain: &Gain| Some((as_figure(gain.unit_ms), 100.0 * (1.0 - share(gain)?)));
            Line { label: label.to_owned(), is_dashed, points: gains.filter_map(point).collect() }
        };
        let lines = vec![
            line(PROTOCOL, false, |gain| gain.protocol),
            line(START_OVER, false, |gain| gain.workers_start_over),
            line(RESTART_ALL, false, |gain| {
                Some(1.0 - (1.0 - gain.protocol?) / (1.0 - gain.protocol_over_restart_all?))
            }),
            line(ALL_FOR_ONE, false, |_| Some(0.0)),
            line("work alone", true, |gain| gain.at_most),
        ];
        let title = format!("{}: time relative to all-for-one", name(kind));
        chart(&title, "unit of work (ms)", "%", lines)
    }
}

pub(super) fn save(out: &Path, name: &str, text: &str) -> Result<()> {
    std::fs::create_dir_all(out).with_context(|| format!("cannot create the directory {}", out.display()))?;
    let path = out.join(name);
    std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn rollbacks_text(rollbacks: &[Rollbacks]) -> String {
    let redone = |Redone { mean, min, max }: &Redone| format!("{mean:.0} ({min} to {max})");
    let saved = |Saving { share, standard_error }: &Saving| {
        let error = standard_error.map_or_default(|error| format!(" ± {:.0}", error * 100.0));
        format!("{:.0}{error} %", share * 100.0)
    };
    let rows = rollbacks.iter().map(|it| {
        vec![
            name(it.workload),
            format!("{} ms", it.unit_ms),
            it.crashes.to_string(),
            it.runs.to_string(),
            it.events.to_string(),
            interval_text(it.checkpoint_every),
            redone(&it.protocol),
            redone(&it.restart_all),
            it.saved.as_ref().map_or_else(|| "-".to_owned(), saved),
        ]
    });
    let table = table("WORKLOAD|UNIT|CRASHES|RUNS|EVENTS|CHECKPOINTS|PROTOCOL|RESTART-ALL|SAVED", rows);
    format!("Events that an app redoes: mean (range), and the saving with its standard error\n\n{table}")
}

fn lines_text(lines: &[Comparison]) -> String {
    let rows = lines.iter().map(|it| {
        let counts = [it.crash_points, it.with_dependants, it.with_unaffected, it.differences.len()];
        std::iter::once(name(it.workload)).chain(counts.map(|count| count.to_string())).collect()
    });
    let mut text = table("WORKLOAD|CRASH POINTS|WITH DEPENDANTS|WITH UNAFFECTED ROLES|DIFFERENT", rows);
    for it in lines {
        for difference in &it.differences {
            let _ = writeln!(text, "{}: {}", name(it.workload), difference.text());
        }
    }
    text
}

/// A line for each strategy, and one for the work alone.
fn over_crashes(kind: Kind, length: u16, rows: &[&Row]) -> String {
    let mut lines: BTreeMap<(&str, Option<usize>), Line> = BTreeMap::new();
    for row in rows {
        let Some(median) = row.median_ms else { continue };
        let is_dashed = row.system != "rekindle";
        let of = if is_dashed { format!("{}: ", row.system) } else { String::new() };
        let new = || Line { label: of + &row.strategy, is_dashed, points: Vec::new() };
        let line = lines.entry((row.system, place(&row.strategy))).or_insert_with(new);
        line.points.push((as_figure(row.crashes as u64), median));
    }
    let mut lines: Vec<Line> = lines.into_values().collect();
    let ends = rows.first().into_iter().chain(rows.last());
    let points = ends.map(|row| (as_figure(row.crashes as u64), work_ms(kind, length, row.unit_ms))).collect();
    lines.push(Line { label: "work alone".to_owned(), is_dashed: true, points });
    chart(&name(kind), "crashes", "ms", lines)
}

fn chart(title: &str, across: &str, unit: &str, lines: Vec<Line>) -> String {
    let mut ticks: Vec<f64> = lines.iter().flat_map(|line| &line.points).map(|(across, _)| *across).collect();
    ticks.sort_by(f64::total_cmp);
    ticks.dedup();
    Chart { title, across, unit, ticks, lines }.to_svg()
}

fn rows(runs: &[Run]) -> Vec<Row> {
    let mut groups: BTreeMap<(Kind, u64, usize, Option<usize>), Vec<&Run>> = BTreeMap::new();
    for run in runs {
        groups.entry((run.workload, run.unit_ms, run.crashes, place(&run.strategy))).or_default().push(run);
    }
    let row = |group: Vec<&Run>| {
        let first = group[0];
        let ended = |outcome: Outcome| group.iter().filter(move |run| run.outcome == outcome);
        let at = |part| quantile(ended(Outcome::Done).map(|run| run.ms).collect(), part);
        let mean =
            |of: fn(&Run) -> u64| as_figure(group.iter().map(|run| of(run)).sum()) / as_figure(group.len() as u64);
        Row {
            system: first.system,
            workload: first.workload,
            unit_ms: first.unit_ms,
            strategy: first.strategy.clone(),
            crashes: first.crashes,
            runs: group.len(),
            deadlocks: ended(Outcome::Deadlock).count(),
            violations: ended(Outcome::Violation).count(),
            median_ms: at(0.5),
            spread_ms: at(0.75).zip(at(0.25)).map(|(high, low)| high - low),
            restarted: mean(|run| run.restarted),
            redone: mean(|run| run.redone),
            bytes_again: mean(|run| run.bytes_again),
        }
    };
    groups.into_values().map(row).collect()
}

/// The gain at the highest number of crashes; `None` if there were no crashes, or no all-for-one run completed.
fn gain((workload, unit_ms): (Kind, u64), length: u16, rows: &[Row]) -> Option<Gain> {
    let rows = || rows.iter().filter(|row| (row.workload, row.unit_ms) == (workload, unit_ms));
    let crashes = rows().map(|row| row.crashes).max().filter(|crashes| *crashes > 0)?;
    let median = |strategy: &str| {
        rows().find(|row| row.crashes == crashes && row.strategy == strategy).and_then(|row| row.median_ms)
    };
    let all = median(ALL_FOR_ONE)?;
    let less = |time: f64| 1.0 - time / all;
    let over_restart_all = |strategy: &str| Some(1.0 - median(strategy)? / median(RESTART_ALL)?);
    Some(Gain {
        workload,
        unit_ms,
        crashes,
        protocol_over_restart_all: over_restart_all(PROTOCOL),
        protocol: median(PROTOCOL).map(less),
        workers_start_over: median(START_OVER).map(less),
        at_most: Some(less(work_ms(workload, length, unit_ms))),
    })
}

/// The duration of the work on the critical path.
fn work_ms(workload: Kind, length: u16, unit_ms: u64) -> f64 {
    as_figure(unit_ms * u64::from(Workload::new(workload).repeated(length).units()))
}

/// The sort order of a strategy in tables and charts.
fn place(strategy: &str) -> Option<usize> {
    APP_STRATEGIES
        .iter()
        .map(|(name, ..)| *name)
        .chain(pipes::Strategy::ALL.map(pipes::Strategy::name))
        .chain(erlang::STRATEGIES)
        .position(|name| name == strategy)
}

/// The nearest-rank quantile.
fn quantile(mut values: Vec<f64>, part: f64) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let last = as_figure(values.len().checked_sub(1)? as u64);
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a place in the list")]
    let place = (last * part).round() as usize;
    values.get(place).copied()
}

#[expect(clippy::cast_precision_loss, reason = "counts of what happened in a run")]
pub(super) fn as_figure(count: u64) -> f64 {
    count as f64
}

pub(super) fn table(heading: &str, rows: impl Iterator<Item = Vec<String>>) -> String {
    let heading = heading.split('|').map(str::to_owned).collect();
    columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>())
}

pub(super) fn name(kind: Kind) -> String {
    kind.to_possible_value().map_or_default(|value| value.get_name().to_owned())
}

pub(super) fn csv(runs: &[Run]) -> String {
    let mut csv =
        "system,workload,unit_ms,strategy,crashes,hit,run,outcome,ms,restarted,redone,bytes_again\n".to_owned();
    for it in runs {
        let Run { system, unit_ms, crashes, hit, run, ms, restarted, redone, bytes_again, .. } = it;
        let (kind, strategy) = (name(it.workload), it.strategy.replace(',', ";"));
        let outcome = it.outcome.word();
        let _ = writeln!(
            csv,
            "{system},{kind},{unit_ms},{strategy},{crashes},{hit},{run},{outcome},{ms:.1},{restarted},{redone},{bytes_again}"
        );
    }
    csv
}
