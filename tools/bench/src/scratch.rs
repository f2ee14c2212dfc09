//! The folder of a measurement, and the signals that break one off.
//!
//! Invariant: a measurement that is interrupted leaves neither processes nor files, unless it is interrupted twice.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rekindle_client::runtime::Interrupts;
use rekindle_client::runtime::signalled;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::sleep;

/// Signals within this time count as one: some programs signal a process, and then its group.
const SIGNAL_DEBOUNCE: Duration = Duration::from_secs(1);

/// What a measurement is given.
pub(super) struct Scratch {
    folder: TempDir,
    signal: watch::Receiver<Option<i32>>,
    /// Waits for signals: a measurement has several runtimes, one after the other, and at times none.
    _listening: Runtime,
}

impl Scratch {
    /// Measures, and ends as a shell expects it of an interrupted program, if it was.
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
        let folder = tempfile::Builder::new().prefix("rekindle-bench-").tempdir()?;
        let scratch = Scratch { folder, signal, _listening: listening };
        let outcome = measure(&scratch);
        // A terminal tells the nodes too, and their end may be met first.
        let signal = *scratch.signal.borrow();
        signal.map_or(outcome, |signal| Ok(signalled(signal)))
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Fails once there was a signal.
    pub(super) fn go_on(&self) -> Result<()> {
        ensure!(self.signal.borrow().is_none(), "interrupted");
        Ok(())
    }

    /// Drops the work at a signal, and fails.
    pub(super) async fn unless_interrupted<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut signal = self.signal.clone();
        tokio::select! {
            outcome = work => outcome,
            _ = signal.wait_for(Option::is_some) => bail!("interrupted"),
        }
    }
}
