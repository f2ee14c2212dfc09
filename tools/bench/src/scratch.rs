//! A benchmark's temporary directory and signal handling.
//!
//! Invariant: an interrupted benchmark leaves no processes or files behind, unless it is interrupted twice.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rekindle_console::runtime::Interrupts;
use rekindle_console::runtime::signalled;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::sleep;

/// Signals within this time count as one: some programs signal a process, and then its group.
const SIGNAL_DEBOUNCE: Duration = Duration::from_secs(1);

/// The temporary directory and the interrupt state of a benchmark.
pub(super) struct Scratch {
    folder: TempDir,
    signal: watch::Receiver<Option<i32>>,
    /// The runtime that waits for signals. It is separate, because a benchmark uses several runtimes in sequence, and at times none.
    _listening: Runtime,
}

impl Scratch {
    /// Runs a benchmark. If a signal interrupted it, the exit status is 128 plus the signal number.
    pub(super) fn with(measure: impl FnOnce(&Scratch) -> Result<ExitCode>) -> Result<ExitCode> {
        let listening = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut interrupts = listening.block_on(async { Interrupts::new() })?;
        let (tell, signal) = watch::channel(None);
        listening.spawn(async move {
            tell.send_replace(Some(interrupts.next().await));
            sleep(SIGNAL_DEBOUNCE).await;
            if let Ok(mut again) = Interrupts::new() {
                rekindle_os::exit(u8::try_from(128 + again.next().await).unwrap_or(u8::MAX));
            }
        });
        let folder = rekindle_files::temporary_directory("rekindle-bench-")?;
        let scratch = Scratch { folder, signal, _listening: listening };
        let outcome = measure(&scratch);
        // The signal takes precedence over an error: a terminal signals child processes too, and their exit may be noticed first.
        let signal = *scratch.signal.borrow();
        signal.map_or(outcome, |signal| Ok(signalled(signal)))
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Fails if a signal has been received.
    pub(super) fn go_on(&self) -> Result<()> {
        ensure!(self.signal.borrow().is_none(), "interrupted");
        Ok(())
    }

    /// Runs `work`, but drops it and fails when a signal arrives.
    pub(super) async fn unless_interrupted<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut signal = self.signal.clone();
        tokio::select! {
            outcome = work => outcome,
            _ = signal.wait_for(Option::is_some) => bail!("interrupted"),
        }
    }
}
