//! A simulated machine: a runtime that is polled when it has work, and its own clocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use tokio::runtime::{Builder, Runtime};

use super::violation::broken;

/// The wall clock of the machine that is running. On the clients' machine, this is true time.
pub(super) fn wall_clock_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX)
}

/// Virtual time since the start of the simulation. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Time(Arc<AtomicU64>);

impl Time {
    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }

    pub(super) fn set(&self, now: Duration) {
        self.0.store(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

/// A machine's clock offsets and drift.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    /// Uptime at the start of the simulation. Programs may compute instants from before they started.
    pub(super) boot: Duration,
    /// Drift, in parts per million.
    pub(super) fast: u64,
    /// Unix time at the start of the simulation.
    pub(super) wall: Duration,
}

impl Clocks {
    fn passed(&self, now: Duration) -> Duration {
        let nanos = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(nanos + nanos / 1_000_000 * self.fast)
    }

    fn set(&self, now: Duration) {
        let passed = self.passed(now);
        rekindle_virtual::set_clocks(self.boot + passed, self.wall + passed);
    }
}

pub(super) struct Machine {
    time: Time,
    pub(super) clocks: Clocks,
    runtime: Option<Runtime>,
    /// When its next timer fires.
    wakes_at: Option<Duration>,
    /// A paused machine is not polled.
    pub(super) paused: bool,
}

impl Machine {
    pub(super) fn new(time: Time, clocks: Clocks) -> Self {
        Machine { time, clocks, runtime: None, wakes_at: None, paused: false }
    }

    /// Starts a program. Any previous one must have been [stopped](Machine::stop).
    pub(super) fn start(&mut self, program: impl Future<Output = ()> + Send + 'static) {
        self.clocks.set(self.time.now());
        let runtime = match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => broken("assert", format!("cannot create a runtime: {error}")),
        };
        runtime.spawn(program);
        (self.runtime, self.paused) = (Some(runtime), false);
        self.wakes_at = Some(self.time.now());
    }

    /// Spawns a task alongside the program.
    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = &self.runtime {
            runtime.spawn(task);
            self.wakes_at = Some(self.time.now());
        }
    }

    /// Kills the program.
    pub(super) fn stop(&mut self) {
        self.clocks.set(self.time.now());
        self.runtime = None;
    }

    pub(super) fn runs(&self) -> bool {
        self.runtime.is_some()
    }

    /// Whether it has a program and is not paused.
    pub(super) fn can_run(&self) -> bool {
        self.runs() && !self.paused
    }

    /// When it next needs to be polled, if ever.
    pub(super) fn next(&self) -> Option<Duration> {
        self.wakes_at.filter(|_| self.can_run())
    }

    /// Runs its tasks until all are idle.
    pub(super) fn let_run(&mut self) {
        let Some(runtime) = &self.runtime else { return };
        let now = self.time.now();
        self.clocks.set(now);
        let wait = runtime.block_on(rekindle_virtual::idle());
        self.wakes_at = wait.map(|wait| now + wait);
    }
}
