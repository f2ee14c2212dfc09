//! The results as a table, as CSV and as a chart.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use rekindle_console::terminal::output::columns;
use serde::Serialize;

use super::{Case, CaseResult, LeaderLoss, Operation, SHARED_CONNECTIONS, System};
use crate::plot::{Chart, Line};

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) rows: Vec<Row>,
    /// The number of Rekindle elections while the rows were measured, during which no node was killed.
    pub(super) elections: u64,
    pub(super) gaps: Vec<Gap>,
    /// The time of a synced write without any cluster.
    pub(super) sync_us: u64,
}

#[derive(Serialize)]
pub(super) struct Row {
    what: Operation,
    clients: usize,
    connections: usize,
    system: System,
    per_second: f64,
    median_us: u64,
    p99_us: u64,
    p999_us: u64,
    failed: u64,
    /// The CPU time of all nodes per request, in microseconds.
    cpu_us: f64,
    /// The log entries per fsync on the leader, if known.
    per_sync: Option<f64>,
}

/// The time for which writes were unavailable after the loss of a leader.
#[derive(Serialize)]
pub(super) struct Gap {
    system: System,
    loss: LeaderLoss,
    kills: usize,
    median_ms: f64,
    max_ms: f64,
}

impl Row {
    fn per_sync(&self) -> String {
        self.per_sync.map_or_default(|entries| format!("{entries:.1}"))
    }

    pub(super) fn new(case: Case, system: System, measured: &CaseResult) -> Result<Self> {
        let times = &measured.times;
        ensure!(!times.is_empty(), "{} with {} clients: no request succeeded", name(case.what), case.clients);
        Ok(Row {
            what: case.what,
            clients: case.clients,
            connections: if case.own { case.clients } else { SHARED_CONNECTIONS },
            system,
            per_second: as_figure(times.len()) / measured.seconds,
            median_us: times.value_at_quantile(0.5),
            p99_us: times.value_at_quantile(0.99),
            p999_us: times.value_at_quantile(0.999),
            failed: measured.failed,
            cpu_us: as_figure(measured.busy_ms * 1_000) / as_figure(times.len()),
            per_sync: (case.what != Operation::Read && measured.syncs > 0)
                .then(|| as_figure(times.len()) / as_figure(measured.syncs)),
        })
    }
}

pub(super) fn gaps_of(gaps: &[((System, LeaderLoss), Duration)]) -> Vec<Gap> {
    let of = |(system, loss)| {
        let mut times: Vec<f64> =
            gaps.iter().filter(|(of, _)| *of == (system, loss)).map(|(_, gap)| gap.as_secs_f64() * 1_000.0).collect();
        times.sort_by(f64::total_cmp);
        Some(Gap { system, loss, kills: times.len(), median_ms: *times.get(times.len() / 2)?, max_ms: *times.last()? })
    };
    [
        (System::Rekindle, LeaderLoss::Killed),
        (System::Etcd, LeaderLoss::Killed),
        (System::Rekindle, LeaderLoss::HandedOver),
    ]
    .into_iter()
    .filter_map(of)
    .collect()
}

#[expect(clippy::cast_precision_loss, reason = "counts of what happened in seconds")]
fn as_figure(count: u64) -> f64 {
    count as f64
}

pub(super) fn name(what: Operation) -> String {
    what.to_possible_value().map_or_default(|value| value.get_name().to_owned())
}

fn of(system: System) -> &'static str {
    match system {
        System::Rekindle => "rekindle",
        System::Etcd => "etcd",
    }
}

impl Report {
    /// A row's throughput relative to etcd's in the same case.
    fn ratio(&self, row: &Row) -> Option<f64> {
        let is_its = |other: &&Row| {
            let same = (other.what, other.clients, other.connections) == (row.what, row.clients, row.connections);
            other.system == System::Etcd && row.system != System::Etcd && same
        };
        Some(row.per_second / self.rows.iter().find(is_its)?.per_second)
    }
}

pub(super) fn text(report: &Report) -> String {
    let heading = [
        "WHAT",
        "CLIENTS",
        "CONNECTIONS",
        "SYSTEM",
        "PER SECOND",
        "TO ETCD",
        "MEDIAN",
        "P99",
        "P99.9",
        "FAILED",
        "CPU",
        "PER SYNC",
    ];
    let ms = |us: u64| format!("{}.{:02} ms", us / 1_000, us % 1_000 / 10);
    let rows = report.rows.iter().map(|row| {
        let ratio = report.ratio(row).map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.1}"));
        let places = [name(row.what), row.clients.to_string(), row.connections.to_string(), of(row.system).to_owned()];
        let times = [row.median_us, row.p99_us, row.p999_us].map(ms);
        let first = places.into_iter().chain([format!("{:.0}", row.per_second), ratio]);
        first.chain(times).chain([row.failed.to_string(), format!("{:.0} us", row.cpu_us), row.per_sync()]).collect()
    });
    let mut text = columns(&std::iter::once(heading.map(str::to_owned).to_vec()).chain(rows).collect::<Vec<_>>());
    let _ = writeln!(text, "rekindle: elections under this load: {}", report.elections);
    for Gap { system, loss, kills, median_ms, max_ms } in &report.gaps {
        let (system, how) =
            (of(*system), if *loss == LeaderLoss::Killed { "was killed" } else { "was asked to transfer leadership" });
        let _ = writeln!(
            text,
            "{system}: the next write after the leader {how} took {median_ms:.0} ms (median of {kills}, at most {max_ms:.0} ms)"
        );
    }
    let _ = writeln!(text, "floor: a synced write of 4 KiB takes {} us", report.sync_us);
    text + "every write is synced on two of three disks before it is answered; every read is confirmed by two of three nodes\n"
}

/// Writes the rows as CSV, the whole report as text, and a chart.
pub(super) fn write_files(out: &Path, report: &Report) -> Result<()> {
    std::fs::create_dir_all(out).with_context(|| format!("cannot create the directory {}", out.display()))?;
    let write = |name: &str, text: &str| {
        let path = out.join(name);
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    };
    let mut csv =
        "what,clients,connections,system,per_second,median_us,p99_us,p999_us,failed,cpu_us,per_sync\n".to_owned();
    for row in &report.rows {
        let Row { what, clients, connections, system, per_second, median_us, p99_us, p999_us, failed, cpu_us, .. } =
            row;
        let (what, system, per_sync) = (name(*what), of(*system), row.per_sync());
        let _ = writeln!(
            csv,
            "{what},{clients},{connections},{system},{per_second:.0},{median_us},{p99_us},{p999_us},{failed},{cpu_us:.0},{per_sync}"
        );
    }
    write("cluster.csv", &csv)?;
    write("cluster.txt", &text(report))?;
    write("cluster.svg", &plot(report))
}

/// A chart of requests per second against the number of clients.
fn plot(report: &Report) -> String {
    let mut lines: Vec<Line> = Vec::new();
    let shared = report.rows.iter().filter(|row| row.connections == SHARED_CONNECTIONS.min(row.clients));
    for row in shared {
        let label = format!("{}: {}", of(row.system), name(row.what));
        let point = (as_figure(row.clients as u64), row.per_second);
        match lines.iter_mut().find(|line| line.label == label) {
            Some(line) => line.points.push(point),
            None => lines.push(Line { label, is_dashed: row.system == System::Etcd, points: vec![point] }),
        }
    }
    let mut ticks: Vec<f64> = lines.iter().flat_map(|line| &line.points).map(|(clients, _)| *clients).collect();
    ticks.sort_by(f64::total_cmp);
    ticks.dedup();
    Chart { title: "writes and reads", across: "clients", unit: "per second", ticks, lines }.to_svg()
}
