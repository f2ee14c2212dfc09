//! Detects CPU overload.
//!
//! On an overloaded host a healthy process can be silent for seconds, so timeouts that destroy work are stretched by [`Load::slowdown`].

use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// From this many runnable tasks per CPU on, a host is overloaded. A fully used host has one or two, and bursts of parallel work reach eight.
const OVERLOAD_THRESHOLD: u32 = 12;
/// Bounds how long a real failure of an overloaded host goes unnoticed.
const MAX_SLOWDOWN: u32 = 10;
/// Time constant of the average. The kernel's own averages take a minute to react, which is longer than any lease.
const SMOOTHING_PERIOD: Duration = Duration::from_secs(2);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Limits the weight of one sample after a long gap.
const MAX_WEIGHT: f64 = 0.4;

/// Runnable tasks per CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Load(pub u32);

impl Load {
    /// This host's load, averaged over the last two seconds. It is zero where `/proc/loadavg` cannot be read.
    pub fn current() -> Self {
        static METER: LazyLock<Mutex<LoadMeter>> = LazyLock::new(Mutex::default);
        METER.lock().unwrap_or_else(PoisonError::into_inner).measure()
    }

    /// Whether processes wait much longer for a CPU than they run.
    pub fn is_overload(self) -> bool {
        self.0 >= OVERLOAD_THRESHOLD
    }

    /// The factor by which to stretch a timeout: 1 without overload, 2 where that begins, and at most 10.
    pub fn slowdown(self) -> u32 {
        if self.is_overload() { (2 + (self.0 - OVERLOAD_THRESHOLD) / 2).min(MAX_SLOWDOWN) } else { 1 }
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} runnable tasks per CPU", self.0)
    }
}

/// A moving average of this host's load.
#[derive(Debug)]
struct LoadMeter {
    cpus: f64,
    average: f64,
    sampled: Option<Instant>,
    /// Stays open, because opening it costs more than reading it.
    loadavg: Option<File>,
}

impl Default for LoadMeter {
    fn default() -> Self {
        // The run queue length covers the whole host, so count all of its CPUs, regardless of this process's affinity.
        let stat = crate::read_proc("/proc/stat").unwrap_or_default();
        let cpus = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu ")).count();
        LoadMeter {
            cpus: u32::try_from(cpus.max(1)).map_or(f64::MAX, f64::from),
            average: 0.0,
            sampled: None,
            loadavg: None,
        }
    }
}

impl LoadMeter {
    /// Takes a sample if one is due, and returns the average.
    fn measure(&mut self) -> Load {
        let elapsed = self.sampled.map_or(SMOOTHING_PERIOD, |sampled| sampled.elapsed());
        if elapsed >= SAMPLE_INTERVAL {
            self.sampled = Some(Instant::now());
            let runnable = self.sample().unwrap_or(0);
            self.add(runnable, elapsed);
        }
        self.average()
    }

    fn sample(&mut self) -> Option<u32> {
        let file = self.loadavg.take().or_else(|| File::open("/proc/loadavg").ok())?;
        let mut text = [0; 128];
        let length = file.read_at(&mut text, 0).ok()?;
        self.loadavg = Some(file);
        runnable(str::from_utf8(&text[..length]).ok()?)
    }

    fn add(&mut self, runnable: u32, elapsed: Duration) {
        let weight = elapsed.div_duration_f64(SMOOTHING_PERIOD).min(MAX_WEIGHT);
        self.average += (f64::from(runnable) / self.cpus - self.average) * weight;
    }

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an average of `u32` values")]
    fn average(&self) -> Load {
        Load(self.average.round() as u32)
    }
}

/// The fourth field of `/proc/loadavg` is `RUNNABLE/TOTAL`.
fn runnable(loadavg: &str) -> Option<u32> {
    loadavg.split(' ').nth(3)?.split_once('/')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_open_file_yields_further_samples() {
        let mut meter = LoadMeter::default();
        assert!((0..3).all(|_| meter.sample().is_some()));
    }

    #[test]
    fn sustained_overload_counts_within_a_lease_and_a_spike_does_not() {
        let mut meter = LoadMeter { cpus: 2.0, average: 1.0, sampled: None, loadavg: None };
        let busy = runnable("0.52 0.58 0.59 41/467 1234\n").expect("a count");
        let mut after = |samples, runnable| {
            (0..samples).for_each(|_| meter.add(runnable, Duration::from_millis(200)));
            meter.average().slowdown()
        };
        assert_eq!(after(1, busy), 1);
        assert!(after(10, busy) >= 2);
        assert_eq!(after(100, 1_000), MAX_SLOWDOWN);
        assert_eq!(after(100, 4), 1);
    }
}
