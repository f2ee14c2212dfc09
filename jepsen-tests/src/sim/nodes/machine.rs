//! A machine: a runtime that is let run when there is something to do for it, and clocks of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::super::invariants::broken;

/// The time of the whole world since it began. Clones share it.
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

/// What the clocks of a machine show.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    /// When the world began. Programs may ask what was some time before they began.
    pub(super) boot: Duration,
    /// By how many millionths they are too fast.
    pub(super) fast: u64,
    /// The wall clock when the world began, since 1970.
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
    /// When it goes on by itself.
    wakes_at: Option<Duration>,
    /// It is left alone.
    pub(super) paused: bool,
}

impl Machine {
    pub(super) fn new(time: Time, clocks: Clocks) -> Self {
        Machine { time, clocks, runtime: None, wakes_at: None, paused: false }
    }

    /// Runs a program on it; one that ran before must have been [stopped](Machine::stop).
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

    /// Runs something beside the program.
    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = &self.runtime {
            runtime.spawn(task);
            self.wakes_at = Some(self.time.now());
        }
    }

    /// The program ends without a word.
    pub(super) fn stop(&mut self) {
        self.clocks.set(self.time.now());
        self.runtime = None;
    }

    pub(super) fn runs(&self) -> bool {
        self.runtime.is_some()
    }

    /// Whether it can do anything at all.
    pub(super) fn can_run(&self) -> bool {
        self.runs() && !self.paused
    }

    /// When it goes on by itself, if it does.
    pub(super) fn next(&self) -> Option<Duration> {
        self.wakes_at.filter(|_| self.can_run())
    }

    /// Does what there is to do.
    pub(super) fn let_run(&mut self) {
        let Some(runtime) = &self.runtime else { return };
        let now = self.time.now();
        self.clocks.set(now);
        let wait = runtime.block_on(rekindle_virtual::idle());
        self.wakes_at = wait.map(|wait| now + wait);
    }
}
