//! Writes to the machine's disk throughout a run, beside the cluster, to detect stalls of the disk itself.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::checkers::stalls::Stalls;
use crate::history::nanos;

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest write latency that counts as a stall. Shorter waits are normal for any disk.
const MIN_STALL_NS: u64 = 1_000_000_000;

/// Records when the machine's disk accepts no writes.
#[derive(Debug)]
pub(super) struct DiskStallMonitor {
    begin: Instant,
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<MonitorState>>,
}

#[derive(Debug, Default)]
struct MonitorState {
    stalls: Vec<(u64, u64)>,
    /// When the write in progress began.
    since: Option<u64>,
    failure: Option<io::Error>,
}

impl DiskStallMonitor {
    /// Writes in this directory, which is on the disk that all nodes share. Times count from `begin`.
    pub(super) fn start(folder: &Path, begin: Instant) -> Result<Self> {
        let file = File::create(folder.join("witness")).context("the harness cannot write to the disk")?;
        let (stop, seen) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(MonitorState::default())));
        let (stopped, shared) = (Arc::clone(&stop), Arc::clone(&seen));
        let write = move || {
            while !stopped.load(Ordering::Relaxed) {
                let since = nanos(begin);
                lock(&shared).since = Some(since);
                let written = file.write_all_at(b"x", 0).and_then(|()| file.sync_all());
                let now = nanos(begin);
                let mut seen = lock(&shared);
                seen.since = None;
                if now - since >= MIN_STALL_NS {
                    seen.stalls.push((since, now));
                }
                if let Err(error) = written {
                    seen.failure = Some(error);
                    return;
                }
                drop(seen);
                thread::sleep(PROBE_INTERVAL);
            }
        };
        thread::Builder::new()
            .name("witness".to_owned())
            .spawn(write)
            .context("cannot start the thread that monitors the disk")?;
        Ok(DiskStallMonitor { begin, stop, seen })
    }

    /// The stalls so far, including a write that is stalled now.
    pub(super) fn stalls(&self) -> Result<Stalls> {
        let now = nanos(self.begin);
        let seen = lock(&self.seen);
        if let Some(error) = &seen.failure {
            anyhow::bail!("the harness cannot write to the machine's disk: {error}");
        }
        let under_way = seen.since.filter(|since| now - since >= MIN_STALL_NS).map(|since| (since, now));
        Ok(Stalls(seen.stalls.iter().copied().chain(under_way).collect()))
    }

    /// The time since `from`, excluding disk stalls.
    pub(super) fn elapsed(&self, from: Instant) -> Result<Duration> {
        let (passed, now) = (from.elapsed(), nanos(self.begin));
        let from = now.saturating_sub(u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX));
        Ok(passed.saturating_sub(Duration::from_nanos(self.stalls()?.within(from, now))))
    }
}

impl Drop for DiskStallMonitor {
    fn drop(&mut self) {
        // Do not join the thread, which may be blocked on the disk.
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn lock(seen: &Mutex<MonitorState>) -> MutexGuard<'_, MonitorState> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}
