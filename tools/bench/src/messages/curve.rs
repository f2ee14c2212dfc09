//! A session's memory usage, disk usage and recovery times while it runs.
//!
//! The number of samples is bounded: beyond [`MAX_SAMPLES`], every other sample is dropped and the sampling interval doubles.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rekindle_keeper::process_tree::Process;
use rekindle_proto::v1;

use crate::plot::{Chart, Line, rounded_up};

const MAX_SAMPLES: usize = 240;

/// Resource usage at one moment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Sample {
    seconds: f64,
    /// The highest event count of any role, according to the log.
    events: u64,
    /// In MiB: the memory of this process (the agent), the total memory of the nodes, and the size of all data directories.
    pub(super) agent_mib: u64,
    pub(super) nodes_mib: u64,
    pub(super) disk_mib: u64,
}

pub(super) struct Curve {
    begin: Instant,
    looks: Vec<Sample>,
    /// The minimum interval between retained samples.
    every: Duration,
    /// The milliseconds from detecting a crash until the session runs again, by recovery number. They are collected here because the
    /// session keeps only its latest recoveries.
    recoveries: BTreeMap<u32, u64>,
}

impl Curve {
    /// An empty curve whose time starts now.
    pub(super) fn new(every: Duration) -> Self {
        Curve { begin: Instant::now(), looks: Vec::new(), every, recoveries: BTreeMap::new() }
    }

    /// Records new recoveries, and takes a sample if one is due. `folder` contains all data directories.
    pub(super) fn look(&mut self, session: &v1::Session, folder: &Path) -> Result<()> {
        let took = |recovery: &v1::Recovery| {
            Some((recovery.number, recovery.resumed_ms?.saturating_sub(recovery.detected_ms?)))
        };
        self.recoveries.extend(session.recoveries.iter().filter_map(took));
        let seconds = self.begin.elapsed().as_secs_f64();
        if self.looks.last().is_none_or(|last| seconds - last.seconds >= self.every.as_secs_f64()) {
            self.looks.push(Sample {
                seconds,
                events: session.roles.iter().map(|role| role.proven_position).max().unwrap_or_default(),
                agent_mib: memory("self")? >> 20,
                nodes_mib: nodes().sum::<u64>() >> 20,
                disk_mib: size(folder) >> 20,
            });
        }
        if self.looks.len() > MAX_SAMPLES {
            let mut number = 0..;
            self.looks.retain(|_| number.next().is_some_and(|number: usize| number.is_multiple_of(2)));
            self.every *= 2;
        }
        Ok(())
    }

    /// A value after a tenth of the run, at the end, and at its peak.
    pub(super) fn spread(&self, of: impl Fn(&Sample) -> u64) -> [u64; 3] {
        let at = |index: usize| self.looks.get(index).map(&of).unwrap_or_default();
        let most = self.looks.iter().map(&of).max().unwrap_or_default();
        [at(self.looks.len() / 10), at(self.looks.len().saturating_sub(1)), most]
    }

    /// Median milliseconds of the first and of the last tenth of the recoveries.
    pub(super) fn recoveries(&self) -> Option<[u64; 2]> {
        let times: Vec<u64> = self.recoveries.values().copied().collect();
        let part = times.len().div_ceil(10);
        let median = |times: &[u64]| {
            let mut times = times.to_vec();
            times.sort_unstable();
            times.get(times.len() / 2).copied()
        };
        Some([median(&times[..part])?, median(&times[times.len() - part..])?])
    }

    /// One CSV row per sample.
    pub(super) fn to_csv(&self) -> String {
        let mut csv = "seconds,events,agent_mib,nodes_mib,disk_mib\n".to_owned();
        for Sample { seconds, events, agent_mib, nodes_mib, disk_mib } in &self.looks {
            let _ = writeln!(csv, "{seconds:.1},{events},{agent_mib},{nodes_mib},{disk_mib}");
        }
        csv
    }

    /// One CSV row per recovery.
    pub(super) fn recoveries_to_csv(&self) -> String {
        let mut csv = "recovery,ms\n".to_owned();
        for (number, ms) in &self.recoveries {
            let _ = writeln!(csv, "{number},{ms}");
        }
        csv
    }

    /// A chart of memory and disk usage over time, in minutes.
    pub(super) fn to_svg(&self, title: &str) -> String {
        let line = |label: &str, of: fn(&Sample) -> u64| {
            let value = |look| f64::from(u32::try_from(of(look)).unwrap_or(u32::MAX));
            let points = self.looks.iter().map(|look| (look.seconds / 60.0, value(look))).collect();
            Line { label: label.to_owned(), is_dashed: false, points }
        };
        let lines = vec![
            line("agent memory", |look| look.agent_mib),
            line("node memory (3 nodes)", |look| look.nodes_mib),
            line("total disk usage", |look| look.disk_mib),
        ];
        let minutes = self.looks.last().map_or(0.0, |last| last.seconds / 60.0);
        let step = rounded_up((minutes / 6.0).max(0.1));
        let ticks = (0..=6).map(|tick| f64::from(tick) * step).filter(|tick| *tick <= minutes).collect();
        Chart { title, across: "minutes", unit: "MiB", ticks, lines }.to_svg()
    }
}

/// Bytes of memory of each node that this process has started.
fn nodes() -> impl Iterator<Item = u64> {
    let me = std::process::id();
    let is_node = |process: &Process| {
        let command = std::fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
        command.split(|byte| *byte == 0).nth(1) == Some(b"node")
    };
    let children = Process::all().filter(move |process| u32::try_from(process.parent) == Ok(me));
    // Skip a node that has just exited.
    children.filter(is_node).filter_map(|node| memory(&node.pid.to_string()).ok())
}

/// Bytes of memory of a process.
fn memory(process: &str) -> Result<u64> {
    let status = rekindle_os::read_proc(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
    Ok(kib << 10)
}

/// The total size of the files below a directory, in bytes. Files that are deleted during the scan are skipped.
fn size(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { size(&entry.path()) } else { metadata.len() })
    });
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recovery(number: u32, ms: u64) -> v1::Recovery {
        v1::Recovery { number, detected_ms: Some(100), resumed_ms: Some(100 + ms), ..Default::default() }
    }

    #[test]
    fn a_long_curve_keeps_its_ends_and_every_recovery() {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("data"), vec![0; 3 << 20]).expect("written");
        let mut curve = Curve::new(Duration::ZERO);
        for number in 1..=1_000 {
            // Simulate a session that keeps only its last two recoveries.
            let recoveries = [number, number + 1].map(|number| recovery(number, u64::from(number))).to_vec();
            curve.look(&v1::Session { recoveries, ..Default::default() }, folder.path()).expect("looked at");
        }
        assert!(curve.looks.len() <= MAX_SAMPLES && curve.looks.len() > MAX_SAMPLES / 4, "{}", curve.looks.len());
        assert_eq!(curve.spread(|look| look.disk_mib), [3, 3, 3]);
        assert_eq!(curve.recoveries(), Some([51, 951]));
        assert_eq!(curve.recoveries_to_csv().lines().count(), 1_002);
        assert!(curve.to_csv().lines().nth(1).is_some_and(|line| line.ends_with(",0,3")), "{}", curve.to_csv());
    }
}
